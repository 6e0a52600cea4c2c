package delivery

import (
	"bytes"
	"slices"
	"strconv"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/sieve"
)

// maxCopies bounds the deliveries that one message causes through redirects, forwards and
// notifications. Each delivery uses one and divides the rest among the messages that it
// sends, which carry their share in an X-Loop field. Nodes therefore need no common count.
const maxCopies = 200

const (
	copiesParameter = "; copies="
	// soleParameter follows the loop mark of an account that kept no copy.
	soleParameter = "; sole"
)

// LoopField returns the X-Loop field for a message that is sent on, given the header of
// the delivered message. The new message gets one of the given number of equal shares of the
// remaining copies. LoopField returns nil if too few remain; the first hop always succeeds.
func LoopField(header []byte, mark string, shares int) []byte {
	left := maxCopies - 1
	hops := message.LookupAll(header, "X-Loop")
	for newer, field := range hops {
		allowed := maxCopies - 1
		if _, text, found := bytes.Cut(field, []byte(copiesParameter)); found {
			if n, err := strconv.ParseUint(string(bytes.TrimSpace(text)), 10, 16); err == nil {
				allowed = min(allowed, int(n))
			}
		}
		left = min(left, allowed-newer-1)
	}
	switch {
	case left < shares && len(hops) > 0:
		return nil
	case shares > 1:
		mark += copiesParameter + strconv.Itoa(max(left/shares, 1))
	}
	return []byte("X-Loop: " + mark + "\r\n")
}

func (m *Message) header() []byte { return m.Raw[:m.HeaderLen] }

// loopField is LoopField for a redirect or notification of an outcome. All of them together
// get as much as one forwarded copy.
func (f *Filter) loopField(out *sieve.Outcome, mark string) []byte {
	sent := len(out.Redirects)
	for i := range out.Mails {
		if m := &out.Mails[i]; !m.Vacation {
			sent += len(m.To)
		}
	}
	return LoopField(f.Message.header(), mark, sent*(f.Forwards+1))
}

// limitCopies declines the redirects and notifications of a message that has too few
// copies left. Like any declined redirect, they leave the message in the mailbox for keep.
func (f *Filter) limitCopies(out *sieve.Outcome, keep string) {
	if len(out.Redirects)+len(out.Mails) == 0 || f.loopField(out, "") != nil {
		return
	}
	out.Declined = out.Declined || len(out.Redirects) > 0
	if len(out.Redirects) > 0 && len(out.Stores) == 0 {
		out.Stores = []sieve.Store{{Mailbox: keep}}
	}
	out.Redirects = nil
	out.Mails = slices.DeleteFunc(out.Mails, func(m sieve.Mail) bool { return !m.Vacation })
}

// fingerprint is sieve.Input.Fingerprint.
func (m *Message) fingerprint() string {
	if m.Digest != "" {
		return m.Digest
	}
	if _, isRedirected := measureQueuePrefix(m.Message); !isRedirected {
		return "" // the account's loop mark stops a second redirect
	}
	return Digest(m.Message)
}
