package userpage

import (
	"altmail.se/altmail/frontend/sieve/userscript"
)

// maxSuggested bounds the bytes of the folder names that the form suggests.
const maxSuggested = 1000

// ruleRow is a rule as the page lists it.
type ruleRow struct {
	userscript.Rule
	Number   int
	Obstacle string
}

type ruleList struct {
	userscript.Rules
	Rows       []ruleRow
	Folders    []string
	MayForward bool
}

func (q *request) readRules() (d ruleList, err error) {
	d.Rules, err = userscript.ReadRules(q.User.Account)
	if err != nil {
		return d, err
	}
	allowed, err := q.User.Account.ReadAllowance()
	if err != nil {
		return d, err
	}
	d.MayForward = allowed.Forwarding && allowed.Redirects
	for i, rule := range d.List {
		d.Rows = append(d.Rows, ruleRow{rule, i + 1, d.ExplainObstacle(i, allowed)})
	}
	return d, nil
}

func loadRules(q *request) (any, error) {
	d, err := q.readRules()
	if err != nil {
		return nil, err
	}
	boxes, _, err := q.User.Account.Mailboxes()
	if err != nil {
		return nil, err
	}
	size := 0
	for _, box := range boxes {
		size += len(box.Name)
		if size > maxSuggested {
			break
		}
		d.Folders = append(d.Folders, box.Name)
	}
	return d, nil
}

func addRule(q *request) error {
	rule := userscript.Rule{
		Field:   q.readField("field"),
		Text:    q.readField("text"),
		Folder:  q.readField("folder"),
		Flag:    q.r.PostForm.Has("flag"),
		Read:    q.r.PostForm.Has("read"),
		Forward: q.readField("forward"),
	}
	i, err := userscript.AddRule(q.ctx, q.Provision.Commit, q.User.Account, rule)
	if err != nil {
		return err
	}
	d, err := q.readRules()
	switch {
	case err != nil:
		return err
	case !d.On:
		q.Warning = "The filter is in the list, but your filters are off."
	case i < len(d.Rows) && d.Rows[i].Obstacle != "":
		q.Warning = "The filter is in the list, but does not work. " + d.Rows[i].Obstacle
	case rule.Forward != "":
		return q.warnIfHeld()
	}
	return nil
}

func removeRule(q *request) error {
	return userscript.RemoveRule(q.ctx, q.Provision.Commit, q.User.Account, q.readField("rule"))
}

func raiseRule(q *request) error {
	return userscript.RaiseRule(q.ctx, q.Provision.Commit, q.User.Account, q.readField("rule"))
}

func enableRules(q *request) error {
	return userscript.EnableRules(q.ctx, q.Provision.Commit, q.User.Account)
}
