package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/setup"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type setupCmd struct {
	setup.Options
	TokenFile    string `help:"With --join: file with the token. Default: standard input." placeholder:"FILE"`
	PasswordFile string `help:"File with the postmaster's password on its first line. Default: a new one is printed." placeholder:"FILE" excludes:"join,file-only"`
	configFlag
	jsonFlag
}

// newSetup returns a run of the setup for the node of this configuration file.
func (f configFlag) newSetup(e *env) *setup.Setup {
	s := &setup.Setup{Path: f.Config, Progress: e.stderr}
	if f.Config == defaultConfig {
		s.InImage = runsInImage()
		s.Packaged = !s.InImage
	}
	return s
}

func (c *setupCmd) Run(e *env) (err error) {
	s := c.newSetup(e)
	s.Options = c.Options
	defer func() { err = errors.Join(err, s.Close()) }()
	if f, ok := e.stdin.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		s.Ask = newQuestioner(e)
	}
	if c.PasswordFile != "" {
		s.Password, err = readPassword(e, c.PasswordFile)
		if err != nil {
			return err
		}
	}
	s.Enroll = func() error {
		_, _, err := initCluster(e, c.Config, 1)
		return err
	}
	if c.Join {
		s.Token, err = c.readToken(e, s.Ask)
		if err != nil {
			return err
		}
		s.Enroll = func() error {
			_, _, err := joinCluster(e, c.Config, s.Token)
			return err
		}
	} else if c.TokenFile != "" {
		return exit.Errorf(exit.Usage, "--token-file is for a further host: add --join")
	}

	result, err := s.Run(e.ctx)
	if result == nil {
		return err
	}
	out := &setupResult{Result: result}
	if err != nil {
		// After a failure, the result may still have the only copy of the postmaster's password.
		return c.printOutcome(e, out, err)
	}
	if result.Domain != "" {
		err = c.fetchRecords(e, out)
	}
	return c.printOutcome(e, out, err)
}

// printOutcome prints the result of a setup that ended with err. It returns err, or else the error
// of printing.
func (c *setupCmd) printOutcome(e *env, out *setupResult, err error) error {
	if !c.JSON {
		out.printText(e.stdout)
		return err
	}
	printErr := writeJSON(e.stdout, out)
	if err != nil {
		return err
	}
	return printErr
}

// setupResult is the output of setup.
type setupResult struct {
	*setup.Result
	Zone string `json:"zone"`
	// Changes is the output of domain dns --check, if DNS already sends the mail to the cluster.
	Changes string `json:"changes,omitempty"`
	correct bool   // that check has found nothing
}

func (c *setupCmd) fetchRecords(e *env, out *setupResult) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	request := &adminpb.DomainRequest{Domain: out.Domain}
	r, err := a.DomainRecords(e.ctx, request)
	if err != nil {
		return err
	}
	var zone strings.Builder
	if err := printZone(&zone, r); err != nil {
		return err
	}
	out.Zone = zone.String()
	printNotes(e, r.Notes)
	for _, gap := range r.Gaps {
		out.Warnings = append(out.Warnings, gap)
		fmt.Fprintln(e.stderr, "WARNING  "+gap)
	}
	if out.Postmaster != "" { // nothing can be published yet
		return nil
	}
	check, err := a.CheckDomainRecords(e.ctx, request)
	if err != nil {
		return nil // if DNS cannot be asked, the whole zone is the answer
	}
	for _, f := range check.Findings {
		if f.Name == out.Domain && f.Type != "TXT" {
			return nil // DNS does not send the mail to the cluster yet
		}
	}
	out.Changes = formatFindings(check)
	out.correct = len(check.Findings) == 0
	return nil
}

func (r *setupResult) printText(w io.Writer) {
	if r.Zone != "" {
		fmt.Fprintf(w, "\n%s", cmp.Or(r.Changes, r.Zone))
	}
	if r.Zone != "" && len(r.Warnings) > 0 { // the zone has scrolled them away
		fmt.Fprintf(w, "\nSetup has printed %s above the DNS records.\n", formatCount(len(r.Warnings), "warning", "warnings"))
	}
	if r.Password != "" {
		fmt.Fprintf(w, "\nThe password of %s, which is shown only now: %s\n", r.Postmaster, r.Password)
	}
	if len(r.Join) > 0 {
		fmt.Fprintf(w, "\nWithin an hour, run one of these on each further host:\n\n%s\n", strings.Join(r.Join, "\n\n"))
	}
	switch {
	case r.correct:
	case r.Changes != "":
		fmt.Fprintf(w, "\nMake the changes above in DNS; altmail domain dns --check %s prints them again.\n", r.Domain)
	case r.Zone != "":
		fmt.Fprintf(w, "\nWhen all hosts have joined, publish the zone; altmail domain dns %s prints it again.\n", r.Domain)
	default:
		return
	}
	fmt.Fprintln(w, "altmail cluster status names what is still missing.")
}

// readToken returns nil if the input is empty.
func (c *setupCmd) readToken(e *env, ask func(question, preset string) (string, error)) (*pki.Token, error) {
	var text string
	var err error
	if ask != nil && c.TokenFile == "" {
		text, err = ask("The token, from altmail cluster invite on a running node", "")
	} else {
		text, err = readToken(e, cmp.Or(c.TokenFile, "-"))
	}
	if err != nil {
		return nil, err
	}
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	tok, err := pki.ParseToken(text)
	if err != nil {
		return nil, exit.Errorf(exit.Data,
			"%w; copy the whole token, or print a new one on a running node: altmail cluster invite", err)
	}
	return tok, nil
}

// newQuestioner returns a function that asks on the terminal. An interrupt ends its wait.
func newQuestioner(e *env) func(question, preset string) (string, error) {
	in := bufio.NewScanner(e.stdin)
	return func(question, preset string) (string, error) {
		if preset != "" {
			question += " [" + preset + "]"
		}
		fmt.Fprint(e.stderr, question+": ")
		read := make(chan bool, 1)
		go func() { read <- in.Scan() }()
		select {
		case <-e.ctx.Done():
		case ok := <-read:
			if ok {
				return cmp.Or(strings.TrimSpace(in.Text()), preset), nil
			}
		}
		fmt.Fprintln(e.stderr)
		return "", exit.Errorf(exit.Usage, "no answer; run altmail setup again")
	}
}
