package admin

import (
	"context"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// These are the audit verbs of the commands that change rules.
const (
	addRuleVerb     = "sieve rule add"
	removeRuleVerb  = "sieve rule remove"
	raiseRuleVerb   = "sieve rule up"
	enableRulesVerb = "sieve rule enable"
)

// setRuleVerb makes the audit record name the change of a request, if it has one.
func setRuleVerb(ctx context.Context, r *adminpb.ChangeFilterRulesRequest) {
	switch {
	case r.GetAdd() != nil:
		audit.SetVerb(ctx, addRuleVerb)
	case r.GetRemove() != "":
		audit.SetVerb(ctx, removeRuleVerb)
	case r.GetUp() != "":
		audit.SetVerb(ctx, raiseRuleVerb)
	case r.GetEnable():
		audit.SetVerb(ctx, enableRulesVerb)
	}
}

// ChangeFilterRules changes or lists the rules of an account's filter form.
func (s *Server) ChangeFilterRules(ctx context.Context, r *adminpb.ChangeFilterRulesRequest) (*adminpb.FilterRules, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	setRuleVerb(ctx, r)
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	switch add := r.GetAdd(); {
	case add != nil:
		_, err = userscript.AddRule(ctx, s.c.Commit, a, userscript.Rule{
			Field:   add.Field,
			Text:    add.Text,
			Folder:  add.Folder,
			Flag:    add.Flag,
			Read:    add.Read,
			Forward: add.Forward,
		})
	case r.GetRemove() != "":
		err = userscript.RemoveRule(ctx, s.c.Commit, a, r.GetRemove())
	case r.GetUp() != "":
		err = userscript.RaiseRule(ctx, s.c.Commit, a, r.GetUp())
	case r.GetEnable():
		err = userscript.EnableRules(ctx, s.c.Commit, a)
	}
	if err != nil {
		return nil, err
	}
	return describeFilterRules(a)
}

func describeFilterRules(a *lookup.Account) (*adminpb.FilterRules, error) {
	list, err := userscript.ReadRules(a)
	if err != nil {
		return nil, err
	}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return nil, err
	}
	out := &adminpb.FilterRules{On: list.On}
	for i, r := range list.List {
		out.Rules = append(out.Rules, &adminpb.FilterRule{
			Field:    r.Field,
			Text:     r.Text,
			Folder:   r.Folder,
			Flag:     r.Flag,
			Read:     r.Read,
			Forward:  r.Forward,
			Id:       r.ID(),
			Actions:  r.DescribeActions(),
			Obstacle: list.ExplainObstacle(i, allowed),
		})
	}
	return out, nil
}
