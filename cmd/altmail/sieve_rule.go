package main

import (
	"fmt"

	"altmail.se/altmail/frontend/admin/adminpb"
)

// sieveRuleCmd groups the commands for the filters that users make by the form on their page.
type sieveRuleCmd struct {
	List   sieveRuleListCmd   `cmd:"" help:"List an account's filters. The first one that matches a message applies."`
	Add    sieveRuleAddCmd    `cmd:"" help:"Add a filter after the others, and create its folder."`
	Remove sieveRuleRemoveCmd `cmd:"" help:"Remove a filter."`
	Up     sieveRuleUpCmd     `cmd:"" help:"Move a filter one place up."`
	Enable sieveRuleEnableCmd `cmd:"" help:"Let the filters run again after another script, or none, was activated."`
}

// ruleAccount has the arguments that all sieve rule commands share.
type ruleAccount struct {
	sieveAccount
	jsonFlag
}

// changeRules sends a request for the account, and prints its filters.
func (c *ruleAccount) changeRules(e *env, a adminClient, request *adminpb.ChangeFilterRulesRequest) error {
	request.Address = c.Address
	r, err := a.ChangeFilterRules(e.ctx, request)
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	if !r.On && len(r.Rules) > 0 {
		fmt.Fprintln(e.stderr, "warning: the filters are off; see altmail sieve rule enable")
	}
	var rows [][]string
	for _, rule := range r.Rules {
		rows = append(rows, []string{rule.Id, rule.Field, rule.Text, rule.Actions})
		if rule.Obstacle != "" {
			fmt.Fprintf(e.stderr, "warning: %s: %s\n", rule.Id, rule.Obstacle)
		}
	}
	return printTable(e.stdout, []string{"ID", "IF", "CONTAINS", "THEN"}, rows)
}

type sieveRuleListCmd struct{ ruleAccount }

func (c *sieveRuleListCmd) Run(e *env, a adminClient) error {
	return c.changeRules(e, a, &adminpb.ChangeFilterRulesRequest{})
}

type sieveRuleAddCmd struct {
	ruleAccount
	Field   string `arg:"" help:"Where to look: sender, recipient, subject or list."`
	Text    string `arg:"" help:"What that must contain, in any case."`
	Move    string `help:"Move the message to this folder." placeholder:"FOLDER"`
	Flag    bool   `help:"Flag the message."`
	Read    bool   `help:"Mark the message as read."`
	Forward string `help:"Forward a copy to this address." placeholder:"ADDRESS"`
}

func (c *sieveRuleAddCmd) Run(e *env, a adminClient) error {
	rule := &adminpb.FilterRule{Field: c.Field, Text: c.Text, Folder: c.Move, Flag: c.Flag, Read: c.Read, Forward: c.Forward}
	return c.changeRules(e, a, &adminpb.ChangeFilterRulesRequest{Change: &adminpb.ChangeFilterRulesRequest_Add{Add: rule}})
}

type sieveRuleRemoveCmd struct {
	ruleAccount
	ID string `arg:"" help:"The filter's id; see sieve rule list."`
}

func (c *sieveRuleRemoveCmd) Run(e *env, a adminClient) error {
	return c.changeRules(e, a, &adminpb.ChangeFilterRulesRequest{Change: &adminpb.ChangeFilterRulesRequest_Remove{Remove: c.ID}})
}

type sieveRuleUpCmd struct {
	ruleAccount
	ID string `arg:"" help:"The filter's id; see sieve rule list."`
}

func (c *sieveRuleUpCmd) Run(e *env, a adminClient) error {
	return c.changeRules(e, a, &adminpb.ChangeFilterRulesRequest{Change: &adminpb.ChangeFilterRulesRequest_Up{Up: c.ID}})
}

type sieveRuleEnableCmd struct{ ruleAccount }

func (c *sieveRuleEnableCmd) Run(e *env, a adminClient) error {
	return c.changeRules(e, a, &adminpb.ChangeFilterRulesRequest{Change: &adminpb.ChangeFilterRulesRequest_Enable{Enable: true}})
}
