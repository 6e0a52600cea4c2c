package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"connectrpc.com/connect"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/maildir"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
)

// scriptCopy brings the Sieve scripts of an import or a backup into an account. It can be
// repeated. Unless it follows, it replaces neither a script nor the choice of the active one.
type scriptCopy struct {
	admin   adminClient
	account targetAccount
	suffix  string // for the name of a script that the account has with another text
	follow  bool   // replace such a script instead
	check   bool   // change nothing
	// inactive activates nothing, and gives each stored script the suffix, so that no other script
	// includes it.
	inactive bool

	here     map[string]bool // the names of the account's scripts before the run
	findings []migrate.Finding
}

func (c *scriptCopy) recordFinding(kind migrate.Kind, name, format string, args ...any) {
	c.findings = append(c.findings, migrate.Finding{
		Kind:   kind,
		Reason: fmt.Sprintf("Sieve script %q: ", name) + fmt.Sprintf(format, args...),
	})
}

// recordRefusal turns the node's refusal of one script into a finding.
func (c *scriptCopy) recordRefusal(kind migrate.Kind, name, what string, err error) error {
	e, ok := errors.AsType[*connect.Error](err)
	if ok && (e.Code() == connect.CodeInvalidArgument || e.Code() == connect.CodeFailedPrecondition) {
		c.recordFinding(kind, name, "%s: %s", what, e.Message())
		return nil
	}
	return err
}

func (c *scriptCopy) newRequest(name string) *adminpb.ScriptRequest {
	return &adminpb.ScriptRequest{Address: c.account.address, AccountId: c.account.id, Name: name}
}

func (c *scriptCopy) run(ctx context.Context, all []mailstore.Script) error {
	if len(all) == 0 {
		return nil
	}
	list, err := c.admin.ListScripts(ctx, c.newRequest(""))
	if err != nil {
		return err
	}
	c.here = map[string]bool{}
	var activeHere, activeThere string
	for _, s := range list.Scripts {
		c.here[s.Name] = true
		if s.Active {
			activeHere = s.Name
		}
	}
	usable := false
	for _, s := range all {
		same, err := c.storeScript(ctx, s)
		if err != nil {
			return err
		}
		if s.Active {
			activeThere, usable = s.Name, same
		}
	}

	// Activation comes last, because it checks the included scripts.
	ownerHasChosen := activeHere != "" || c.here[activeThere]
	mayActivate := !c.inactive && (c.follow || !ownerHasChosen)
	switch {
	case activeThere == "" || activeThere == activeHere:
	case c.check:
		c.recordFinding(migrate.Different, activeThere, "it is active only at the source")
	case !usable || !mayActivate:
		c.recordFinding(migrate.Note, activeThere,
			"it was active, but it is not activated here; see altmail sieve activate")
	default:
		if _, err := c.admin.ActivateScript(ctx, c.newRequest(activeThere)); err != nil {
			return c.recordRefusal(migrate.Different, activeThere, "it cannot be activated", err)
		}
		c.recordFinding(migrate.Note, activeThere, "it is now active")
	}
	return nil
}

// hasScript reports whether the account has a script with this name and text.
func (c *scriptCopy) hasScript(ctx context.Context, name string, text []byte) (bool, error) {
	if !c.here[name] {
		return false, nil
	}
	r, err := c.admin.GetScript(ctx, c.newRequest(name))
	if err != nil {
		return false, err
	}
	return bytes.Equal(r.Text, text), nil
}

// storeScript reports whether the account afterwards has the script under its own name.
func (c *scriptCopy) storeScript(ctx context.Context, s mailstore.Script) (same bool, err error) {
	same, err = c.hasScript(ctx, s.Name, s.Text)
	if err != nil {
		return false, err
	}
	if same {
		return true, nil
	}
	name := s.Name
	switch {
	case c.check && c.here[name]:
		c.recordFinding(migrate.Different, name, "the text differs")
		return false, nil
	case c.check:
		c.recordFinding(migrate.Missing, name, "it is not in the account")
		return false, nil
	case c.inactive, c.here[name] && !c.follow:
		name += c.suffix
		stored, err := c.hasScript(ctx, name, s.Text)
		if err != nil {
			return false, err
		}
		if stored {
			return false, nil
		}
	}
	r, err := c.admin.PutScript(ctx, &adminpb.PutScriptRequest{
		Address:     c.account.address,
		AccountId:   c.account.id,
		Name:        name,
		Text:        s.Text,
		KeepInvalid: true,
	})
	if err != nil {
		return false, c.recordRefusal(migrate.Missing, s.Name, "it cannot be stored", err)
	}
	switch {
	case name == s.Name:
		c.recordFinding(migrate.Note, name, "it is stored")
	case c.here[s.Name]:
		c.recordFinding(migrate.Note, s.Name, "the account has another text, so it is stored as %q", name)
	default:
		c.recordFinding(migrate.Note, s.Name, "it is stored as %q", name)
	}
	for _, note := range r.Notes {
		c.recordFinding(migrate.Note, name, "%s", note)
	}
	return name == s.Name, nil
}

// listScriptDirs returns the directories that may hold the source's scripts.
func (c *accountImportCmd) listScriptDirs() (dirs []string) {
	if c.Sieve != "" {
		return []string{c.Sieve}
	}
	if len(c.Include) > 0 { // only a part of the account is wanted
		return nil
	}
	if c.Maildir != "" {
		dirs = append(dirs, c.Maildir)
	}
	// These names are used in a home directory and in an export. The directory above any
	// other one may belong to other users.
	mail := cmp.Or(c.Maildir, c.Mbox)
	if name := filepath.Base(mail); name != "Maildir" && name != "mbox" {
		return dirs
	}
	if st, err := os.Stat(mail); err == nil && st.IsDir() {
		dirs = append(dirs, filepath.Dir(mail))
	}
	return dirs
}

// importScripts imports the source's scripts and adds the findings to the report.
func (c *accountImportCmd) importScripts(e *env, a adminClient, target targetAccount, report *migrate.Report) (err error) {
	to := &scriptCopy{admin: a, account: target, suffix: " (imported)", follow: c.Follow, check: c.Check}
	var all []mailstore.Script
	for _, dir := range c.listScriptDirs() {
		all, to.findings, err = maildir.ReadScripts(dir)
		if err != nil && c.Sieve != "" {
			return exit.With(exit.Data, err)
		}
		if err != nil {
			to.findings = []migrate.Finding{{Kind: migrate.Note,
				Reason: "could not look for Sieve scripts: " + err.Error()}}
		}
		if len(all)+len(to.findings) > 0 {
			break
		}
	}
	if c.Sieve != "" && len(all)+len(to.findings) == 0 {
		return exit.Errorf(exit.Data, "%s has neither sieve/*.sieve nor .dovecot.sieve", c.Sieve)
	}
	err = to.run(e.ctx, all)
	report.Findings = append(report.Findings, to.findings...)
	if !c.Check { // the report of a check lists them
		for _, f := range to.findings {
			fmt.Fprintln(e.stderr, f)
		}
	}
	return err
}

// importOnlyScripts is an import without mail.
func (c *accountImportCmd) importOnlyScripts(e *env, a adminClient, target targetAccount) error {
	report := &migrate.Report{}
	err := errors.Join(c.importScripts(e, a, target, report), c.writeManifest(report))
	if c.JSON {
		err = errors.Join(err, json.NewEncoder(e.stdout).Encode(report))
	} else if c.Check {
		for _, f := range report.Findings {
			fmt.Fprintln(e.stdout, f)
		}
	}
	if err != nil {
		return err
	}
	if !report.Clean() {
		return exit.Errorf(exit.Partly, "the account differs from the source; see above")
	}
	return nil
}

// restoreScripts restores the scripts of a whole account. They stay inactive, because a script that
// was removed since the backup may be a thief's, and would divert new mail.
func (c *restoreTarget) restoreScripts(e *env, x *restore.Extract, target targetAccount) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	to := &scriptCopy{admin: a, account: target, suffix: " (restored)", inactive: true}
	err = to.run(e.ctx, x.Scripts)
	for _, f := range to.findings {
		fmt.Fprintln(e.stderr, f)
	}
	if err != nil {
		return err
	}
	if !(&migrate.Report{Findings: to.findings}).Clean() {
		return exit.Errorf(exit.Partly, "could not restore all Sieve scripts; see above")
	}
	return nil
}
