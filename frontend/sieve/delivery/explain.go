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
	actions, err = d.describeOutcome()
	return actions, nil, err
}

// describeOutcome lists the actions of a script that ran without a fault.
func (d *decision) describeOutcome() ([]Action, error) {
	var actions []Action
	out := d.out
	if out.Rejected {
		actions = append(actions, Action{Kind: "reject", Target: out.Reason})
	} else if len(out.Stores)+len(out.Redirects) == 0 {
		actions = append(actions, Action{Kind: "discard"})
	}
	for i := range out.Stores {
		actions = append(actions, describeStore(&out.Stores[i]))
	}
	for _, redirect := range out.Redirects {
		action, _, err := d.describeSending("redirect", redirect.Once, redirect.To)
		if err != nil {
			return nil, err
		}
		actions = append(actions, action)
	}
	for _, mail := range out.Mails {
		kind := "notify"
		if mail.Vacation {
			kind = "vacation"
		}
		action, sent, err := d.describeSending(kind, mail.Once, mail.To...)
		if err != nil {
			return nil, err
		}
		actions = append(actions, action)
		if sent && mail.Copy != nil {
			actions = append(actions, describeStore(mail.Copy, "a copy of the "+kind+" message"))
		}
	}
	return actions, nil
}

func describeStore(s *sieve.Store, notes ...string) Action {
	if s.Create {
		notes = append(notes, "the mailbox is created")
	}
	if s.Header != nil {
		notes = append(notes, "with an edited header")
	}
	return Action{Kind: "store", Target: s.Mailbox, Flags: s.Flags, Notes: notes}
}

// describeSending describes an outgoing message. sent is false if the mark once holds it back.
func (d *decision) describeSending(kind string, once sieve.Mark, to ...string) (action Action, sent bool, err error) {
	action = Action{Kind: kind, Target: strings.Join(to, ", ")}
	if once.Key == "" {
		return action, true, nil
	}
	repeated, err := d.Remembered(once.Key)
	if err != nil {
		return Action{}, false, err
	}
	if repeated {
		action.Notes = []string{"not sent, because it was sent before"}
	}
	return action, !repeated, nil
}
