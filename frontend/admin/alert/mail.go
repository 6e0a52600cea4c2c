package alert

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/message/notice"
)

// Mail is a message to the contact. The JSON names are frozen.
type Mail struct {
	ID      string `json:"id"`
	Date    int64  `json:"date"` // seconds since the Unix epoch
	Subject string `json:"subject"`
	Body    string `json:"body"` // lines end in LF
}

// Op returns the operation id under which the mail is queued.
func (m *Mail) Op() cluster.OpID {
	sum := sha256.Sum256([]byte(m.ID))
	return cluster.OpID(sum[:16])
}

// Format returns the message from the postmaster of a domain. Its Auto-Submitted field
// forbids automatic replies (RFC 3834 section 5).
func (m *Mail) Format(domain, to string) []byte {
	encoding := "7bit"
	if strings.ContainsFunc(m.Body, func(r rune) bool { return r > '~' }) {
		encoding = "8bit"
	}
	header := notice.Header{
		From:      "altmail <postmaster@" + domain + ">",
		To:        "<" + to + ">",
		Subject:   "[" + domain + "] " + m.Subject,
		Date:      time.Unix(m.Date, 0).UTC(),
		MessageID: m.ID + "@" + domain,
	}
	text := strings.Join([]string{
		"Content-Type: text/plain; charset=utf-8",
		"Content-Transfer-Encoding: " + encoding,
		"",
		m.Body,
	}, "\n")
	return append(header.Format(), strings.ReplaceAll(text, "\n", "\r\n")...)
}

func formatTime(at int64) string { return time.Unix(at, 0).UTC().Format("2006-01-02 15:04 UTC") }

// rank orders lines so that the subject names the cause, and not its consequences.
func rank(l line) int {
	switch {
	case l.Code == majorityLost.Code:
		return 0
	case l.Code == condition.NodeDown.Code:
		return 1
	case l.Node != "":
		return 2
	}
	return 3
}

// changes are the lines that one mail reports. A replaced line has ended, but may go on under another key.
type changes struct{ begun, resolved, replaced []line }

// formatCode returns what follows the time in the heading of a line.
func (l line) formatCode() string {
	if l.Code == "" {
		return ""
	}
	return " [" + string(l.Code) + "]"
}

// composeMail reports lines that have begun and ended; there must be at least one.
func composeMail(now time.Time, node string, c changes, remaining int) *Mail {
	var b strings.Builder
	for _, lines := range [][]line{c.begun, c.resolved, c.replaced} {
		slices.SortFunc(lines, func(a, b line) int { return cmp.Or(rank(a)-rank(b), strings.Compare(a.Text, b.Text)) })
	}
	for _, l := range c.begun {
		fmt.Fprintf(&b, "PROBLEM since %s%s:\n%s\n", formatTime(l.Began), l.formatCode(), l.Text)
		if l.Begins >= flapAt {
			fmt.Fprintf(&b,
				"This comes and goes. The next mail about it follows when it has been gone for %.0f hours.\n",
				flapGrace.Hours())
		}
		b.WriteString("\n")
	}
	for _, l := range c.resolved {
		fmt.Fprintf(&b, "RESOLVED at %s (began %s)%s:\n%s\n\n",
			formatTime(l.Ended), formatTime(l.Began), l.formatCode(), l.Text)
	}
	for _, l := range c.replaced {
		fmt.Fprintf(&b, "REPLACED after a change of version (began %s)%s:\n%s\n", formatTime(l.Began), l.formatCode(), l.Text)
		b.WriteString("If this still applies, it has an alert of its own, in this mail or another.\n\n")
	}
	fmt.Fprintf(&b,
		"Open problems and warnings, as %s sees them: %d. To list them, run: altmail cluster status\n", node, remaining)
	all, subject := c.begun, "Problem: "
	if len(all) == 0 {
		all, subject = c.resolved, "Resolved: "
	}
	if len(all) == 0 {
		all, subject = c.replaced, "Replaced: "
	}
	// The subject has room for the first clause only.
	first, _, _ := strings.Cut(all[0].Text, "\n")
	first, _, _ = strings.Cut(first, "; ")
	first, _, _ = strings.Cut(first, ", so ")
	subject += fmt.Sprintf("%.70s", first)
	if len(all) > 1 {
		subject += fmt.Sprintf(" (and %d more)", len(all)-1)
	}
	return &Mail{ID: strings.ToLower(rand.Text()), Date: now.Unix(), Subject: subject, Body: b.String()}
}
