package sieve_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/sieve"
)

// row is one case of testdata/conformance.jsonl. Observed holds the actions of Pigeonhole
// (P) and Cyrus (C) by version.
type row struct {
	ID, Script, Rcpt    string
	From                string `json:"envelope_from"`
	Messages, Mailboxes []string
	Included            map[string]string
	Observed            map[string][]string
}

const (
	pigeonhole = "P2.4.1"
	cyrus      = "C3.10.2"
)

// likeCyrus lists the rows in which the servers differ and altmail does what Cyrus does.
// In all other rows it does what Pigeonhole does.
var likeCyrus = map[string]string{
	"address/return-path":                           "the field holds an address",
	"actions/reject":                                "a rejection message would be backscatter; RFC 5429 section 2.1 prefers the dialogue",
	"actions/reject-and-discard":                    "as actions/reject",
	"actions/reject-null-sender":                    "as actions/reject",
	"actions/reject-and-keep":                       "RFC 5429 section 2.4 advises against delivering a rejected message",
	"match/folded-tab":                              "unfolding removes only the line end (RFC 5322 section 2.2.3)",
	"vacation/auto-submitted-no-after-deleteheader": "RFC 5230 section 4.6 allows the reply",
	"vacation/fcc":                                  "Pigeonhole lacks RFC 8580",
	"vacation/fcc-create":                           "Pigeonhole lacks RFC 8580",
	"vacation/fcc-mailbox-missing":                  "Pigeonhole lacks RFC 8580",
}

// account is a Host in memory.
type account struct {
	mailboxes []string
	scripts   map[string]string
	compiled  map[string]*sieve.Script
	memory    map[string]bool
}

func newAccount(scripts map[string]string, mailboxes ...string) *account {
	return &account{append(mailboxes, "INBOX"), scripts, map[string]*sieve.Script{}, map[string]bool{}}
}

func (a *account) Mailbox(name string) (sieve.Mailbox, error) {
	if strings.EqualFold(name, "INBOX") {
		name = "INBOX"
	}
	return sieve.Mailbox{Name: name, Exists: slices.Contains(a.mailboxes, name)}, nil
}

func (a *account) MailboxByID(id string) (string, error) {
	if name, ok := strings.CutPrefix(id, "id-"); ok && slices.Contains(a.mailboxes, name) {
		return name, nil
	}
	return "", nil
}

func (a *account) MailboxesByUse(use string) ([]string, error) {
	if slices.Contains(a.mailboxes, use[1:]) {
		return []string{use[1:]}, nil
	}
	return nil, nil
}

func (a *account) Script(name string) (s *sieve.Script, err error) {
	if src, ok := a.scripts[name]; ok && a.compiled[name] == nil {
		a.compiled[name], err = sieve.Compile([]byte(src))
	}
	return a.compiled[name], err
}

func (a *account) Remembered(key string) (bool, error) { return a.memory[key], nil }

func (a *account) Owns(address string) (bool, error) {
	return address == "user@example.org" || address == "alias@example.org", nil
}

func (a *account) FindPrivateAlias(string) (string, error) { return "", nil }

func (a *account) ChooseSender(address string) (string, error) {
	if owns, err := a.Owns(address); owns || err != nil {
		return address, err
	}
	return "user@example.org", nil
}

var now = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

func (a *account) input(from, to, text string) *sieve.Input {
	raw := "Received: by mx.example.org; " + now.Format(time.RFC1123Z) + "\n" + text
	return &sieve.Input{Host: a, Raw: []byte(strings.ReplaceAll(raw, "\n", "\r\n")), From: from, To: to, Now: now}
}

// deliver runs a script and describes its actions in the terms of the table.
func (a *account) deliver(t *testing.T, s *sieve.Script, in *sieve.Input, showHeader bool) (actions []string) {
	out, err := s.Run(in)
	if _, ok := errors.AsType[*sieve.Error](err); ok {
		out.Stores = []sieve.Store{{Mailbox: "INBOX"}}
	} else if err != nil {
		t.Fatal(err)
	}
	store := func(s sieve.Store) {
		text := "in " + string(imapwire.AppendUTF7(nil, s.Mailbox))
		if len(s.Flags) > 0 {
			text += fmt.Sprint(" ", slices.Sorted(slices.Values(s.Flags)))
		}
		if s.Header == nil {
			s.Header = in.Raw
		}
		var fields []string
		for f := range message.Fields(s.Header) {
			if slices.Contains([]string{"X-A", "X-B", "Subject"}, string(f.Name)) {
				fields = append(fields, string(bytes.TrimSpace(f.Raw)))
			}
		}
		if showHeader {
			text += " {" + strings.Join(fields, " | ") + "}"
		}
		actions = append(actions, text)
	}
	for _, s := range out.Stores {
		store(s)
	}
	for _, c := range out.Checks {
		a.memory[c.Key] = true
	}
	for _, r := range out.Redirects {
		a.memory[r.Once.Key] = true
		actions = append(actions, "redirect to "+r.To)
	}
	for _, m := range out.Mails {
		a.memory[m.Once.Key] = true
		kind := map[bool]string{true: "vacation reply", false: "notification"}[m.Vacation]
		actions = append(actions, fmt.Sprintf("%s to %s %q", kind, strings.Join(m.To, ","), message.Lookup(m.Raw, "Subject")))
		if m.Copy != nil {
			store(*m.Copy)
		}
	}
	if out.Rejected {
		actions = append(actions, "LMTP 550 5.7.1 "+out.Reason)
	}
	return actions
}

func rows(t testing.TB) (all []row) {
	data, err := os.ReadFile("testdata/conformance.jsonl")
	testkit.NoError(t, err)
	for line := range bytes.Lines(data) {
		var r row
		testkit.NoError(t, json.Unmarshal(line, &r))
		all = append(all, r)
	}
	return all
}

// normal removes what the engine does not decide: warnings, the words of an error, and
// the keyword for a failed script.
func normal(actions []string) (out []string) {
	for _, a := range actions {
		if strings.HasPrefix(a, "refused") {
			return []string{"refused"}
		}
		if a != "upload warns" {
			out = append(out, strings.TrimSuffix(a, " [$SieveFailed]"))
		}
	}
	slices.Sort(out)
	return out
}

func TestConformance(t *testing.T) {
	for _, r := range rows(t) {
		t.Run(r.ID, func(t *testing.T) {
			want := normal(r.Observed[pigeonhole])
			if likeCyrus[r.ID] != "" {
				if slices.Equal(want, normal(r.Observed[cyrus])) {
					t.Fatal("the servers agree, so the row is no deviation")
				}
				want = normal(r.Observed[cyrus])
			}
			if r.ID == "address/delivered-to" {
				want = []string{"in yes"} // scripts see the fields that the stored message has
			}
			if r.ID == "body/text-word-with-tag-inside" {
				want = []string{"in yes"} // :text is what a reader sees (RFC 5173 section 5.3)
			}
			got := []string{"refused"}
			s, err := sieve.Compile([]byte(r.Script))
			if err == nil {
				got = nil
				a := newAccount(r.Included, r.Mailboxes...)
				for _, m := range r.Messages {
					got = append(got, a.deliver(t, s, a.input(r.From, r.Rcpt, m), strings.HasPrefix(r.ID, "editheader/"))...)
				}
			}
			if got = normal(got); !slices.Equal(got, want) {
				t.Errorf("got %q (%v), want %q\n%s", got, err, want, r.Script)
			}
		})
	}
}

func FuzzScript(f *testing.F) {
	for _, r := range rows(f) {
		f.Add(r.Script, r.Messages[0])
	}
	for _, c := range cases {
		f.Add(requireAll+c.script, multipart)
	}
	f.Fuzz(func(t *testing.T, src, text string) {
		a := newAccount(map[string]string{"s": src}, "a", "yes")
		s, err := a.Script("s")
		if err != nil {
			if e, ok := errors.AsType[*sieve.Error](err); !ok || e.Line < 1 || e.Line > 1+strings.Count(src, "\n") || strings.ContainsAny(e.Text, "\r\n") {
				t.Fatalf("bad error %q", err)
			}
			return
		}
		out, err := s.Run(a.input("sender@remote.example", "user@example.org", text))
		if e, ok := errors.AsType[*sieve.Error](err); ok && strings.HasPrefix(e.Text, "internal error: ") {
			t.Fatal(err)
		}
		if out.Cost > sieve.MaxCost || len(out.Stores)+len(out.Redirects)+len(out.Mails) > sieve.MaxActions {
			t.Fatalf("over the limits: %+v", out)
		}
		for _, m := range out.Mails {
			for f := range message.Fields(m.Raw) {
				name := strings.ToLower(string(f.Name))
				if !strings.HasPrefix(name, "content-") && !slices.Contains(strings.Fields(replyFields), name) {
					t.Fatalf("injected field %q", f.Raw)
				}
			}
		}
	})
}

const replyFields = "from to subject date message-id in-reply-to references auto-submitted x-auto-response-suppress precedence importance mime-version"
