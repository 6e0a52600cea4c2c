package delivery

import (
	"context"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/mailstore/lookup"
)

// Action describes a part of a script's outcome to an operator.
type Action struct {
	Kind   string // store, redirect, vacation, notify, reject or discard
	Target string // a mailbox, addresses or a reason
	Flags  []string
	Notes  []string
}

// Explain returns what a script would do with a message that is not junk, and the script's
// fault if it has one. It changes nothing. The caller has taken a read index.
func (r *Runner) Explain(
	ctx context.Context, a *lookup.Account, src []byte, from, to string, raw []byte,
) (actions []Action, fault *sieve.Error, err error) {
	m, err := ingest.Message(raw)
	if err != nil {
		return nil, nil, err
	}
	f := &Filter{Runner: r, Message: &Message{Message: &m, From: from, Now: time.Now()}, To: to, Address: to}
	d := decision{host: &host{ctx: ctx, runner: r, account: a, now: f.Message.Now, synced: true}}
	if err := f.executeScript(&d, src, sieve.MaxCost); err != nil {
		return nil, nil, err
	}
	if d.fault != nil {
		return []Action{{Kind: "store", Target: lookup.Inbox, Flags: []string{FailedKeyword}}}, d.fault, nil
	}
	store := func(s *sieve.Store, notes ...string) {
		if s.Create {
			notes = append(notes, "the mailbox is created")
		}
		if s.Header != nil {
			notes = append(notes, "with an edited header")
		}
		actions = append(actions, Action{Kind: "store", Target: s.Mailbox, Flags: s.Flags, Notes: notes})
	}
	send := func(kind string, once sieve.Mark, to ...string) (sent bool, err error) {
		x := Action{Kind: kind, Target: strings.Join(to, ", ")}
		repeated := false
		if once.Key != "" {
			repeated, err = d.Remembered(once.Key)
		}
		if repeated {
			x.Notes = []string{"not sent, because it was sent before"}
		}
		actions = append(actions, x)
		return !repeated, err
	}
	o := d.out
	if o.Rejected {
		actions = append(actions, Action{Kind: "reject", Target: o.Reason})
	} else if len(o.Stores)+len(o.Redirects) == 0 {
		actions = append(actions, Action{Kind: "discard"})
	}
	for i := range o.Stores {
		store(&o.Stores[i])
	}
	for _, x := range o.Redirects {
		if _, err := send("redirect", x.Once, x.To); err != nil {
			return nil, nil, err
		}
	}
	for _, x := range o.Mails {
		kind := "notify"
		if x.Vacation {
			kind = "vacation"
		}
		sent, err := send(kind, x.Once, x.To...)
		if err != nil {
			return nil, nil, err
		}
		if sent && x.Copy != nil {
			store(x.Copy, "a copy of the "+kind+" message")
		}
	}
	return actions, nil, nil
}
