//go:build e2e

package clients

import (
	"errors"
	"slices"
	"strings"

	"github.com/chromedp/chromedp"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// tabTo presses Tab until the link or button with a text, or the field with a name, has the focus.
func (b *chromium) tabTo(name string) {
	b.s.Helper()
	for range 60 {
		testkit.NoError(b.s, chromedp.Do(b.ctx, chromedp.KeyEvent("\t")))
		focused, err := chromedp.Run(b.ctx, chromedp.Evaluate[string](`(e => e.name || e.text || e.value || "")(document.activeElement)`))
		testkit.NoError(b.s, err)
		if focused == name {
			return
		}
	}
	b.s.Fatalf("the keyboard does not reach %q", name)
}

// sendByKeyboard follows a link, and sends the form behind it. fields are names and keys in turn.
func (b *chromium) sendByKeyboard(link string, fields ...string) {
	b.s.Helper()
	b.tabTo(link)
	b.load(link, chromedp.KeyEvent("\r"))
	for pair := range slices.Chunk(fields, 2) {
		b.tabTo(pair[0])
		testkit.NoError(b.s, chromedp.Do(b.ctx, chromedp.KeyEvent(pair[1])))
	}
	b.load(link+" sent", chromedp.KeyEvent("\r"))
}

// settleByKeyboard begins at the overview, proposes a recovery address and makes a filter.
func (b *chromium) settleByKeyboard(a lab.Account) {
	b.sendByKeyboard("Secure your account", "recovery", "me@example.net", "password", a.Password)
	b.expectText("me@example.net is not confirmed")
	b.sendByKeyboard("Filters", "field", "su", "text", "welcome", "folder", "Friends", "flag", " ", "password", a.Password)
	b.expectText("The subject contains welcome", "move to Friends, flag")
	_, err := faults.Deliver(b.s.h.Nodes[1].SMTP, a.Address, []byte(welcome))
	testkit.NoError(b.s, err)
	b.s.awaitMail(a, "Friends", "Subject: welcome")
}

// awaitMail waits until a mailbox has a message with a text.
func (s *seat) awaitMail(a lab.Account, mailbox, text string) {
	s.Helper()
	testkit.NoError(s, s.h.Wait(s.ctx, func() (bool, error) {
		reader, err := faults.Dial(s.h.Nodes[0], a)
		if err != nil {
			return false, err
		}
		_, all, err := faults.List(reader, mailbox)
		found := slices.ContainsFunc(all, func(m faults.Seen) bool { return strings.Contains(string(m.Raw), text) })
		return found, errors.Join(err, reader.Close())
	}))
}
