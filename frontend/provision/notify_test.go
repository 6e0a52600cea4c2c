package provision

import (
	"bytes"
	"io"
	"mime/quotedprintable"
	"net/mail"
	"strings"
	"testing"
)

func TestNoticeNamesProvider(t *testing.T) {
	s := newShop(t)
	for _, name := range []string{`A" <evil@example.com>, "B`, strings.Repeat("郵", 33)} {
		s.policy.Provider = Provider{Name: name, TermsURL: "https://example.org/?a=" + strings.Repeat("b", 200)}
		notice, err := s.Notifier.composeNotice("example.org", "<"+anna+">", "Subject", "Text.\n")
		s.is(err, nil)
		m, err := mail.ReadMessage(bytes.NewReader(notice.Raw))
		s.is(err, nil)
		from, err := mail.ParseAddress(m.Header.Get("From"))
		s.is(err, nil)
		if *from != (mail.Address{Name: name, Address: "postmaster@example.org"}) {
			t.Errorf("From: %v", from)
		}
		if id := m.Header.Get("Message-ID"); !strings.HasSuffix(id, "@example.org>") {
			t.Errorf("Message-ID: %s", id)
		}
		text, err := io.ReadAll(quotedprintable.NewReader(m.Body))
		s.is(err, nil)
		if string(text) != "Text.\r\n"+s.policy.Provider.FormatFooter() {
			t.Errorf("text: %q", text)
		}
	}
}

// A node that repeats a notice may have newer settings than the one that stored it.
func TestRepeatedNoticeWithOtherFooterIsStoredOnce(t *testing.T) {
	s := newShop(t)
	for _, name := range []string{"Old", "A new and longer name"} {
		s.policy.Provider.Name = name
		s.is(s.Notifier.deliverNotice(s.ctx, deriveOp("one"), s.store.Open(s.anna), "Subject", "Text.", true), nil)
	}
	s.expectNotices(1)
	s.store.Check()
}
