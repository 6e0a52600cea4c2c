package provision_test

import (
	"bytes"
	"io"
	"mime/quotedprintable"
	"net/mail"
	"strings"
	"testing"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func TestNoticeNamesProvider(t *testing.T) {
	s := newShop(t)
	for _, name := range []string{`A" <evil@example.com>, "B`, strings.Repeat("郵", 33)} {
		s.Policy.Provider = provision.Provider{Name: name, TermsURL: "https://example.org/?a=" + strings.Repeat("b", 200)}
		notice, err := provision.ComposeNotice(s.Notifier, "example.org", "<"+anna+">", "Subject", "Text.\n")
		s.Is(err, nil)
		m, err := mail.ReadMessage(bytes.NewReader(notice.Raw))
		s.Is(err, nil)
		from, err := mail.ParseAddress(m.Header.Get("From"))
		s.Is(err, nil)
		if *from != (mail.Address{Name: name, Address: "postmaster@example.org"}) {
			t.Errorf("From: %v", from)
		}
		if id := m.Header.Get("Message-ID"); !strings.HasSuffix(id, "@example.org>") {
			t.Errorf("Message-ID: %s", id)
		}
		text, err := io.ReadAll(quotedprintable.NewReader(m.Body))
		s.Is(err, nil)
		if string(text) != "Text.\r\n"+s.Policy.Provider.FormatFooter() {
			t.Errorf("text: %q", text)
		}
	}
}

// A node that repeats a notice may have newer settings than the one that stored it.
func TestRepeatedNoticeWithOtherFooterIsStoredOnce(t *testing.T) {
	s := newShop(t)
	for _, name := range []string{"Old", "A new and longer name"} {
		s.Policy.Provider.Name = name
		s.Is(provision.DeliverNotice(s.Notifier, s.ctx, provision.DeriveOp("one"), s.Store.Open(s.Anna), "Subject", "Text.", true), nil)
	}
	s.ExpectStep(s.Anna, lookup.StepNone, 1)
	s.Store.Check()
}

func TestWarningIsChargedToItsAccount(t *testing.T) {
	for name, restrict := range map[string]func(*shop){
		"closed":    func(s *shop) { s.SetTerms(bo, provision.TermsChange{Step: "closed"}) },
		"suspended": func(s *shop) { s.Is(s.Commit.SuspendAccount(s.ctx, s.Bo), nil) },
		"frozen":    func(s *shop) { s.Is(s.Commit.SetSending(s.ctx, s.Bo, nil, new(true)), nil) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.Notifier.Queue = queue.New(queue.Config{Limits: commit.SendLimits{NewRecipients: 1, Entries: 1, Bytes: 1}})
			s.Is(s.Addresses.SetForward(s.ctx, bo, []string{"a@far.example", "b@other.example"}), nil)
			restrict(s)
			a := s.Store.Open(s.Bo)
			s.Is(provision.DeliverNotice(s.Notifier, s.ctx, commit.NewOp(), a, "Subject", "Text.", true), nil)
			s.Is(s.Lookup.Queue(s.ctx, lookup.QueueFilter{}, func(e *lookup.Entry) error {
				if e.Account != s.Bo || e.Hold != mailstore.NotHeld {
					t.Errorf("the entry is %+v", e.Schedule)
				}
				return nil
			}), nil)
			sending, err := a.Sending(s.Store.Now())
			if err != nil || sending.Entries != 2 || sending.New != 2 {
				t.Errorf("got %+v, %v", sending, err)
			}
		})
	}
}
