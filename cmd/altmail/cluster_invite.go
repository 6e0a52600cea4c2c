package main

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// clusterInviteCmd groups the commands for invites. An invite's token lets one node join.
type clusterInviteCmd struct {
	Add    clusterInviteAddCmd    `cmd:"" default:"withargs" help:"Print a token with which one new node can join. The word add can be left out."`
	List   clusterInviteListCmd   `cmd:"" help:"List the invites that have not expired."`
	Remove clusterInviteRemoveCmd `cmd:"" help:"Remove an invite, so that no node accepts its token."`
}

type clusterInviteAddCmd struct {
	configFlag
	jsonFlag
	TTL config.Duration `help:"How long it can be used: 1s to 7d. Default: ${default}." default:"1h" placeholder:"DURATION"`
}

func (c *clusterInviteAddCmd) checkUsage() error {
	if ttl := time.Duration(c.TTL); ttl < time.Second || ttl > member.MaxTokenTime {
		return exit.Errorf(exit.Usage, "--ttl: a token can be used for 1s to 7d")
	}
	return nil
}

func (c *clusterInviteAddCmd) Run(e *env, a adminClient) error {
	r, err := a.CreateToken(e.ctx, &adminpb.CreateTokenRequest{TtlSeconds: c.TTL.CountSeconds()})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	fmt.Fprintln(e.stdout, r.Token)
	fmt.Fprintf(e.stderr,
		"Good for one node until %s. On the new host, altmail setup --join asks for it. Its id is %s.\n",
		time.Unix(r.Expires, 0).Format(time.RFC3339), r.Id)
	return nil
}

type clusterInviteListCmd struct {
	configFlag
	jsonFlag
}

func (c *clusterInviteListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListJoinTokens(e.ctx, &adminpb.ListJoinTokensRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	var rows [][]string
	for _, t := range r.Tokens {
		state := "unused"
		if t.Used {
			state = "used by " + cmp.Or(t.Node, "a host that is no member")
		}
		rows = append(rows, []string{t.Id, t.Expires, state})
	}
	return printTable(e.stdout, []string{"ID", "EXPIRES", "STATE"}, rows)
}

type clusterInviteRemoveCmd struct {
	configFlag
	jsonFlag
	ID string `arg:"" help:"Id of the invite, from altmail cluster invite list."`
}

func (c *clusterInviteRemoveCmd) checkUsage() error {
	if strings.HasPrefix(c.ID, "altmail-join-") { // the audit log must not get the secret
		return exit.Errorf(exit.Usage, "give the token's id and not the token; see altmail cluster invite list")
	}
	return nil
}

func (c *clusterInviteRemoveCmd) Run(e *env, a adminClient) error {
	r, err := a.RevokeJoinToken(e.ctx, &adminpb.RevokeJoinTokenRequest{Id: c.ID})
	if err != nil {
		return err
	}
	return c.printRemoval(e, r, r.Revoked, "there is no token with the id "+c.ID+"; see altmail cluster invite list")
}
