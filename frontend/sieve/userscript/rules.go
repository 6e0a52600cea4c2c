package userscript

// This file keeps the rules of the filter form. Up to three scripts run, and each includes the next:
// the vacation reply, the rules, and the user's own script.

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// rulesScript names the script of the rules. If the user has a script of that name, a number follows. Frozen.
const rulesScript = "altmail-rules"

var rulesNames = regexp.MustCompile(`^` + rulesScript + `(-\d+)?$`)

var errNoRule = mailstore.NewError(mailstore.ErrBadName, "there is no such filter; it may have been removed")

// Rules are an account's rules. The first one that matches a message applies.
type Rules struct {
	List []Rule `json:"rules"`
	// Script names the user's own script, which gets the messages that no rule matches, or is "".
	Script string `json:"script"`
	On     bool   `json:"-"`
	// Name is that of the rules' script, or "" if there is none.
	Name string `json:"-"`

	vacation Vacation
}

// ReadRules returns an account's rules. A script that the user has changed or renamed has none.
func ReadRules(a *lookup.Account) (Rules, error) {
	v, err := ReadVacation(a)
	if err != nil {
		return Rules{}, err
	}
	scripts, err := ListScripts(a)
	if err != nil {
		return Rules{}, err
	}
	var s Rules
	for _, script := range scripts {
		if !rulesNames.MatchString(script.Name) || (s.Name != "" && script.Name != v.Script) {
			continue
		}
		src, err := GetScript(a, script.Name, 0)
		if err != nil {
			return Rules{}, err
		}
		if found, ok := parseRules(src); ok {
			s = found
			s.Name = script.Name
			s.On = script.Name == v.Script
		}
	}
	s.vacation = v
	if !s.On {
		s.Script = v.Script
	}
	return s, nil
}

// ExplainObstacle returns a sentence that says why the rule at an index does not do all that it says, or "".
func (s Rules) ExplainObstacle(i int, allowed lookup.Allowance) string {
	rule := s.List[i]
	if first := slices.IndexFunc(s.List[:i], func(r Rule) bool { return r.coversRule(rule) }); first >= 0 {
		return fmt.Sprintf("It never applies, because filter %d takes its mail first.", first+1)
	}
	if rule.Forward != "" && !allowed.Redirects {
		return "It forwards nothing, because the account's plan or state does not allow that."
	}
	return ""
}

// AddRule appends a rule unless it is there, creates its folder, and returns its index. The first
// rule turns the rules on. A later one does not, because the others may be a thief's.
func AddRule(ctx context.Context, w *commit.Writer, a *lookup.Account, rule Rule) (int, error) {
	rule, err := cleanRule(a, rule)
	if err != nil {
		return 0, err
	}
	index := 0
	err = holdLease(ctx, w, a, func(ctx context.Context, s Rules) error {
		if !slices.Contains(s.List, rule) {
			s.List = append(s.List, rule)
		}
		if err := s.checkLimits(); err != nil {
			return err
		}
		if err := createFolder(ctx, w, a, rule.Folder); err != nil {
			return err
		}
		index = slices.Index(s.List, rule)
		return s.storeRules(ctx, w, a, s.On || len(s.List) == 1)
	})
	return index, err
}

// cleanRule checks a new rule, and gives its text, its folder and its target their usual forms.
func cleanRule(a *lookup.Account, rule Rule) (_ Rule, err error) {
	if err := rule.checkFields(); err != nil {
		return Rule{}, err
	}
	if err := a.CheckWritable(); err != nil {
		return Rule{}, err
	}
	if rule.Field != "subject" {
		rule.Text, err = cleanAddressText(rule.Text)
		if err != nil {
			return Rule{}, err
		}
		rule.ASCII = encodeDomain(rule.Text)
	}
	if rule.Folder != "" {
		rule.Folder, err = cleanFolder(a, rule.Folder)
		if err != nil {
			return Rule{}, err
		}
	}
	if rule.Forward == "" {
		return rule, nil
	}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return Rule{}, err
	}
	if !allowed.Forwarding || !allowed.Redirects {
		return Rule{}, mailstore.NewError(mailstore.ErrNotPermitted, "the plan does not include forwarding by a filter")
	}
	rule.Forward, err = address.ParseTyped(rule.Forward)
	if err != nil {
		return Rule{}, err
	}
	return rule, nil
}

func (s Rules) checkLimits() error {
	if len(s.List) > maxRules {
		return mailstore.NewError(mailstore.ErrLimit, "an account has at most %d filters", maxRules)
	}
	targets := map[string]bool{}
	for _, r := range s.List {
		if r.Forward != "" {
			targets[r.Forward] = true
		}
	}
	if len(targets) > commit.MaxForwards {
		return mailstore.NewError(mailstore.ErrLimit, "the filters forward to at most %d addresses", commit.MaxForwards)
	}
	return nil
}

// createFolder makes sure that a folder exists, and that mail programs show it. It ignores "".
func createFolder(ctx context.Context, w *commit.Writer, a *lookup.Account, name string) error {
	if name == "" {
		return nil
	}
	_, err := w.Create(ctx, a, name, 0)
	if err != nil && !errors.Is(err, mailstore.ErrMailboxExists) {
		return fmt.Errorf("the folder cannot be created: %w", err)
	}
	return w.Subscribe(ctx, a, name, true)
}

// RemoveRule removes the rule with an ID. Its folder stays.
func RemoveRule(ctx context.Context, w *commit.Writer, a *lookup.Account, id string) error {
	return changeRule(ctx, w, a, id, func(s *Rules, i int) { s.List = slices.Delete(s.List, i, i+1) })
}

// RaiseRule moves the rule with an ID one place up, unless it is the first.
func RaiseRule(ctx context.Context, w *commit.Writer, a *lookup.Account, id string) error {
	return changeRule(ctx, w, a, id, func(s *Rules, i int) { slices.Reverse(s.List[max(i-1, 0) : i+1]) })
}

func changeRule(ctx context.Context, w *commit.Writer, a *lookup.Account, id string, edit func(s *Rules, i int)) error {
	return holdLease(ctx, w, a, func(ctx context.Context, s Rules) error {
		i := slices.IndexFunc(s.List, func(r Rule) bool { return r.ID() == id })
		if i < 0 {
			return errNoRule
		}
		edit(&s, i)
		return s.storeRules(ctx, w, a, s.On && len(s.List) > 0)
	})
}

// EnableRules lets the rules run again, after a mail program or the operator has chosen another
// script or none. The script that runs now then follows them.
func EnableRules(ctx context.Context, w *commit.Writer, a *lookup.Account) error {
	return holdLease(ctx, w, a, func(ctx context.Context, s Rules) error {
		if len(s.List) == 0 {
			return errNoRule
		}
		return s.storeRules(ctx, w, a, true)
	})
}

// storeRules writes the script of the rules, and turns it on or off.
func (s Rules) storeRules(ctx context.Context, w *commit.Writer, a *lookup.Account, on bool) error {
	running, err := walkActive(ctx, a, "")
	if err != nil {
		return err
	}
	if s.Name == "" {
		s.Name = running.chooseRulesName()
	}
	if on && !s.On && running.keys[s.Name] { // the two would include each other
		return mailstore.NewError(mailstore.ErrExists,
			"the script %q includes %q; remove that line first", s.Script, s.Name)
	}
	stored := s
	if !on && !s.On {
		stored.Script = "" // for the same reason
	}
	if _, err := PutScript(ctx, w, a, s.Name, stored.formatScript()); err != nil {
		return err
	}
	switch {
	case on == s.On:
		return nil
	case on:
		return s.vacation.chooseScript(ctx, w, a, s.Name)
	}
	err = s.vacation.chooseScript(ctx, w, a, s.Script)
	if errors.Is(err, lookup.ErrNoScript) { // the user has deleted it
		return s.vacation.chooseScript(ctx, w, a, "")
	}
	return err
}

// chooseRulesName returns a name for the rules that no script answers to.
func (w *includeWalk) chooseRulesName() string {
	name := rulesScript
	hasName := func(s lookup.Script) bool { return lookup.IncludeKey(s.Name) == name }
	for n := 2; slices.ContainsFunc(w.scripts, hasName); n++ {
		name = fmt.Sprintf("%s-%d", rulesScript, n)
	}
	return name
}

// chooseScript makes a script, or none for "", the one that runs after the rules and the vacation reply.
func (s Rules) chooseScript(ctx context.Context, w *commit.Writer, a *lookup.Account, name string) error {
	if !s.On {
		return s.vacation.chooseScript(ctx, w, a, name)
	}
	s.Script = name
	return s.storeRules(ctx, w, a, true)
}
