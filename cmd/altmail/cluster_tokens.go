package main

import (
	"cmp"
	"strings"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type clusterListTokensCmd struct {
	configFlag
	jsonFlag
}

func (c *clusterListTokensCmd) Run(e *env, a adminClient) error {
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

type clusterRevokeTokenCmd struct {
	configFlag
	jsonFlag
	ID string `arg:"" help:"Id of the token, from altmail cluster list-tokens."`
}

func (c *clusterRevokeTokenCmd) checkUsage() error {
	if strings.HasPrefix(c.ID, "altmail-join-") { // the audit log must not get the secret
		return exit.Errorf(exit.Usage, "give the token's id and not the token; see altmail cluster list-tokens")
	}
	return nil
}

func (c *clusterRevokeTokenCmd) Run(e *env, a adminClient) error {
	r, err := a.RevokeJoinToken(e.ctx, &adminpb.RevokeJoinTokenRequest{Id: c.ID})
	if err != nil {
		return err
	}
	return c.printRemoval(e, r, r.Revoked, "there is no token with the id "+c.ID+"; see altmail cluster list-tokens")
}
