package delivery

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/message/notice"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// keepAfterFailure keeps the message, and notifies the user once a day.
func (f *Filter) keepAfterFailure(d *decision) (*commit.Outcome, error) {
	o := &commit.Outcome{Copies: []commit.Copy{{Mailbox: f.Mailbox, Keywords: []string{FailedKeyword}}}}
	once := commit.Mark{Key: "error", For: 24 * time.Hour}
	notified, err := d.Remembered(once.Key)
	if err != nil {
		return nil, err
	}
	if notified {
		return o, nil
	}
	to := d.account.Address()
	text := fmt.Sprintf(`Your mail filter (the Sieve script %q) failed on a message:

    %v

The message was kept with the keyword %s, and none of the script's
actions was carried out. The same happens to other messages on which the
script fails. You get this notice at most once a day.`, d.name, d.fault, FailedKeyword)
	raw := notice.Compose(f.Runner.cfg.Brand.ReadProvider(), address.FindDomain(to), "<"+to+">",
		"Your mail filter failed", text, f.Message.Now)
	m, err := ingest.Message(raw)
	if err != nil {
		return nil, err
	}
	o.Effects = []commit.Effect{{Once: once, Copy: &commit.Copy{Message: &m}}}
	return o, nil
}

var flagBits = map[string]mailstore.Flags{
	`\Seen`: mailstore.FlagSeen, `\Answered`: mailstore.FlagAnswered, `\Flagged`: mailstore.FlagFlagged,
	`\Deleted`: mailstore.FlagDeleted, `\Draft`: mailstore.FlagDraft,
}

func copyOf(s *sieve.Store, m *commit.Message) commit.Copy {
	c := commit.Copy{Mailbox: s.Mailbox, Create: s.Create, Use: uses[strings.ToLower(s.Use)], Message: m}
	for _, flag := range s.Flags {
		c.Flags |= flagBits[flag]
		if flagBits[flag] == 0 && lookup.CheckKeyword(flag) == nil {
			c.Keywords = append(c.Keywords, flag)
		}
	}
	return c
}

// convertOutcome turns the outcome of a script into the copies and effects to commit.
func (f *Filter) convertOutcome(ctx context.Context, run *commit.FilterRun, out *sieve.Outcome) (*commit.Outcome, error) {
	o := &commit.Outcome{}
	for _, c := range out.Checks {
		o.Checks = append(o.Checks, commit.Check{Mark: commit.Mark(c.Mark), Seen: c.Seen})
	}
	if err := f.addCopies(o, run, out.Stores); err != nil {
		return nil, err
	}
	if err := f.addRedirects(ctx, o, run.Account, out); err != nil {
		return nil, err
	}
	if err := f.addAutomaticMails(o, run.Account, out); err != nil {
		return nil, err
	}
	return o, nil
}

// addCopies adds a copy for each store. Stores with the same edited header share one message.
func (f *Filter) addCopies(o *commit.Outcome, run *commit.FilterRun, stores []sieve.Store) error {
	edited := map[string]*commit.Message{}
	for i := range stores {
		s := &stores[i]
		if s.Header != nil && edited[string(s.Header)] == nil {
			body := f.Message.Raw[f.Message.HeaderLen:]
			if err := run.Reserve(len(s.Header) + len(body)); err != nil {
				return err
			}
			m, err := ingest.Message(slices.Concat(s.Header, body))
			if err != nil {
				return err
			}
			edited[string(s.Header)] = &m
		}
		o.Copies = append(o.Copies, copyOf(s, edited[string(s.Header)]))
	}
	return nil
}

// addRedirects adds an effect for each redirect. o must already have its copies.
func (f *Filter) addRedirects(ctx context.Context, o *commit.Outcome, a *lookup.Account, out *sieve.Outcome) error {
	mark, err := a.LoopMark(f.Address)
	if err != nil {
		return err
	}
	sole := len(o.Copies) == 0 && !f.isStored
	if sole {
		mark += soleParameter
	}
	for _, r := range out.Redirects {
		e, err := f.redirectEnvelope(ctx, a, r.To, f.loopField(out, mark))
		if err != nil {
			return err
		}
		e.Sole = sole
		send := f.Runner.cfg.Queue.Outgoing(a.ID(), e)
		send.Note = "redirect"
		if r.Computed {
			send.Cause = commit.CauseComputed
		}
		o.Effects = append(o.Effects, commit.Effect{Once: commit.Mark(r.Once), Send: send})
	}
	return nil
}

// addAutomaticMails adds an effect for each reply and notification that has a valid recipient.
func (f *Filter) addAutomaticMails(o *commit.Outcome, a *lookup.Account, out *sieve.Outcome) error {
	for i := range out.Mails {
		mail := &out.Mails[i]
		effect, err := f.signAutomatic(a, mail)
		if err != nil {
			return err
		}
		if effect.Send == nil {
			continue
		}
		if mail.Vacation {
			effect.Send.Note = "vacation reply"
		} else {
			effect.Send.Note = "notification"
			effect.Send.Prefix = f.loopField(out, "notification") // its recipients may redirect it
		}
		o.Effects = append(o.Effects, effect)
	}
	return nil
}

// buildEnvelope returns an envelope for the recipients that have a valid domain, which it
// writes in ASCII.
func buildEnvelope(from string, facts sign.Facts, to ...string) mailstore.Envelope {
	e := mailstore.Envelope{
		From:     from,
		EightBit: facts.EightBit,
		UTF8:     facts.UTF8 || !address.IsASCII(from),
	}
	for _, addr := range to {
		if address.FindDomain(addr) != "" {
			e.To = append(e.To, mailstore.Addressee{Address: address.WithCleanDomain(addr)})
		}
	}
	return e
}

// redirectEnvelope returns the envelope of a redirect. It has the return path and the loop mark of
// a forwarded address.
func (f *Filter) redirectEnvelope(
	ctx context.Context, a *lookup.Account, to string, loopField []byte,
) (e mailstore.Envelope, err error) {
	m := f.Message
	from := ""
	if m.From != "" {
		from, err = a.ReturnPath(ctx, f.Address, m.Now)
		if err != nil {
			return mailstore.Envelope{}, err
		}
	}
	facts := sign.Inspect(m.Raw)
	e = buildEnvelope(from, facts, to)
	if e.To == nil {
		e.To = []mailstore.Addressee{{Address: to}} // package commit refuses it and keeps the message
	}
	var signatures []byte
	if m.Unsigned && facts.Domain != "" && m.HeaderLen < len(m.Raw) {
		signatures, err = f.Runner.cfg.Keys.Sign(facts.Domain, m.Raw)
		if err != nil {
			return mailstore.Envelope{}, err
		}
	}
	e.Forwarded = f.To
	e.RequireTLS = m.RequireTLS
	e.Prefix = append(loopField, signatures...)
	if m.PrepareRedirect != nil {
		if err := m.PrepareRedirect(ctx, a, f.Address, &e); err != nil {
			return mailstore.Envelope{}, err
		}
	}
	return e, nil
}

// signAutomatic signs a reply or notification. Send is nil if it has no valid recipient.
func (f *Filter) signAutomatic(a *lookup.Account, mail *sieve.Mail) (commit.Effect, error) {
	effect := commit.Effect{Once: commit.Mark(mail.Once)}
	facts := sign.Inspect(mail.Raw)
	e := buildEnvelope("", facts, mail.To...)
	if e.To == nil {
		return effect, nil
	}
	signatures, err := f.Runner.cfg.Keys.Sign(address.FindDomain(mail.From), mail.Raw)
	if err != nil {
		return commit.Effect{}, err
	}
	m, err := ingest.Message(slices.Concat(signatures, mail.Raw))
	if err != nil {
		return commit.Effect{}, err
	}
	e.Automatic = true
	e.RequireTLS = f.Message.RequireTLS
	effect.Message = &m
	effect.Send = f.Runner.cfg.Queue.Outgoing(a.ID(), e)
	if mail.Vacation {
		effect.Send.Cause = commit.CauseReply
	} else if mail.Computed {
		effect.Send.Cause = commit.CauseComputed
	}
	if mail.Copy != nil {
		effect.Copy = new(copyOf(mail.Copy, &m))
	}
	return effect, nil
}
