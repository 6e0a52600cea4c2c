package main

import (
	"cmp"
	"fmt"
	"strings"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// tokenCmd groups the commands for API tokens.
type tokenCmd struct {
	Add    tokenAddCmd    `cmd:"" help:"Create a token for a billing system, and print it."`
	List   tokenListCmd   `cmd:"" help:"List the tokens."`
	Remove tokenRemoveCmd `cmd:"" help:"Remove a token, so that no node accepts it."`
}

type tokenAddCmd struct {
	configFlag
	jsonFlag
	Name   string          `arg:"" help:"Name of the token in the audit log."`
	Scope  []string        `required:"" help:"What it allows: read, accounts (add, change, close), reset (password links), erase (close --now)." placeholder:"SCOPE"`
	Domain []string        `help:"Give out addresses only in this domain. Default: provider.domain, accounts.alias_domains, and for an existing account the domain of its main address." placeholder:"DOMAIN"`
	TTL    config.Duration `help:"How long it is valid, such as 365d. Default: until it is removed." positive:"" placeholder:"DURATION"`
}

func (c *tokenAddCmd) Run(e *env, a adminClient) error {
	r, err := a.AddAPIToken(e.ctx, &adminpb.APITokenRequest{
		Name:       c.Name,
		Scopes:     c.Scope,
		Domains:    c.Domain,
		TtlSeconds: c.TTL.CountSeconds(),
	})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	_, err = fmt.Fprintln(e.stdout, r.Token)
	return err
}

type tokenListCmd struct {
	configFlag
	jsonFlag
}

func (c *tokenListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListAPITokens(e.ctx, &adminpb.ListAPITokensRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	var rows [][]string
	for _, t := range r.Tokens {
		rows = append(rows, []string{
			t.Name, strings.Join(t.Scopes, ","), t.Created,
			cmp.Or(t.Expires, "never"), cmp.Or(strings.Join(t.Domains, ","), "-"),
		})
	}
	return printTable(e.stdout, []string{"NAME", "SCOPE", "CREATED", "EXPIRES", "DOMAINS"}, rows)
}

type tokenRemoveCmd struct {
	configFlag
	jsonFlag
	Name string `arg:"" help:"Name of the token."`
}

func (c *tokenRemoveCmd) Run(e *env, a adminClient) error {
	r, err := a.RevokeAPIToken(e.ctx, &adminpb.APITokenRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return c.printRemoval(e, r, r.Revoked, fmt.Sprintf("there is no token named %q; see altmail token list", c.Name))
}
