package main

import (
	"bufio"
	"cmp"
	"encoding/json"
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
	PasswordFile string `help:"File with the postmaster's password on its first line. Default: a new one is printed." placeholder:"FILE"`
	configFlag
	jsonFlag
}

func (c *setupCmd) Run(e *env) (err error) {
	s := &setup.Setup{Options: c.Options, Path: c.Config, Packaged: c.Config == defaultConfig, Progress: e.stderr}
	if f, ok := e.stdin.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		s.Ask = newQuestioner(e)
	}
	if c.PasswordFile != "" {
		if s.Password, err = readPassword(e, c.PasswordFile); err != nil {
			return err
		}
	}
	s.Enroll = func() error { _, _, err := initCluster(e, c.Config, 1); return err }
	if c.Join {
		if s.Token, err = c.readToken(e, s.Ask); err != nil {
			return err
		}
		s.Enroll = func() error { _, _, err := joinCluster(e, c.Config, s.Token); return err }
	} else if c.TokenFile != "" {
		return exit.Errorf(exit.Usage, "--token-file is for a further host: add --join")
	}
	result, err := s.Run(e.ctx)
	if result == nil {
		return err
	}
	// After a failure, the result may still have the only copy of the postmaster's password.
	var zone strings.Builder
	if result.Domain != "" && err == nil {
		err = c.printZone(e, &zone, result.Domain)
	}
	if c.JSON {
		enc := json.NewEncoder(e.stdout)
		enc.SetIndent("", "  ")
		return cmp.Or(err, enc.Encode(struct {
			*setup.Result
			Zone string `json:"zone"`
		}{result, zone.String()}))
	}
	c.printResult(e, result, zone.String())
	return err
}

func (c *setupCmd) printZone(e *env, w io.Writer, domain string) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := callAdmin(e.ctx, a.DomainRecords, &adminpb.DomainRequest{Domain: domain})
	if err != nil {
		return err
	}
	printNotes(e, r.Notes)
	return printZone(w, r)
}

func (c *setupCmd) printResult(e *env, r *setup.Result, zone string) {
	if zone != "" {
		fmt.Fprintf(e.stdout, "\n%s", zone)
	}
	if r.Password != "" {
		fmt.Fprintf(e.stdout, "\nThe password of %s, which is shown only now: %s\n", r.Postmaster, r.Password)
	}
	if len(r.Join) > 0 {
		fmt.Fprintf(e.stdout, "\nWithin an hour, run one of these on each further host:\n\n%s\n", strings.Join(r.Join, "\n\n"))
	}
	if zone != "" {
		fmt.Fprintf(e.stdout, "\nWhen all hosts have joined, publish the zone; altmail domain dns %s prints it again.\n"+
			"Certificates follow by themselves, and altmail cluster status names what is missing.\n", r.Domain)
	}
}

// readToken returns nil if the input is empty.
func (c *setupCmd) readToken(e *env, ask func(question, preset string) (string, error)) (*pki.Token, error) {
	var text string
	var err error
	if ask != nil && c.TokenFile == "" {
		text, err = ask("The token, from altmail cluster token on a running node", "")
	} else {
		text, err = readToken(e, cmp.Or(c.TokenFile, "-"))
	}
	if err != nil || strings.TrimSpace(text) == "" {
		return nil, err
	}
	tok, err := pki.ParseToken(text)
	if err != nil {
		return nil, exit.Errorf(exit.Data, "%w; copy the whole token, or print a new one on a running node: altmail cluster token", err)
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
