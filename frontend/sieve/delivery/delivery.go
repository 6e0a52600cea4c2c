// Package delivery runs an account's active Sieve script on an incoming message and
// translates the result into a commit.Outcome.
package delivery

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/maillog"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/frontend/sieve/scriptcache"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// FailedKeyword marks a message that was kept because its script failed.
const FailedKeyword = "$SieveFailed"

// maxHops is the number of Received fields above which a message is not redirected.
const maxHops = 50

// Config configures a Runner. All fields but MailLog and Fair are required.
type Config struct {
	Lookup *lookup.Reader
	// Outgoing gives an envelope the node's limits for the outbound queue.
	Outgoing func(mailstore.AccountID, mailstore.Envelope) *commit.Outgoing
	// Sign is sign.Keys.Sign.
	Sign          func(domain string, raw []byte) ([]byte, error)
	Host, Version string
	MailLog       *maillog.Log
	// Fair is charged for runs and their actions.
	Fair *fairshare.Scheduler
}

// Runner runs scripts on one node. It is safe for concurrent use.
type Runner struct {
	cfg     Config
	budgets budgets
}

// New returns a Runner.
func New(cfg Config) *Runner { return &Runner{cfg: cfg} }

// Message is what all recipients of a delivery share.
type Message struct {
	*commit.Message
	ID         string // the queue id
	From       string // the envelope sender
	Remote     net.Addr
	Now        time.Time
	Hops       int  // Received fields
	RequireTLS bool // RFC 8689
	// Forged is set if the sender's domain disowns the client. The sender gets no reply.
	Forged bool
	// Impostor is set if From names a local domain without proof. The message is not
	// redirected, because the cluster's SPF record would make it pass DMARC (P11).
	Impostor bool
	// Unsigned is set for a submitted message that got no DKIM signature, because it had
	// only local recipients. A redirect signs it.
	Unsigned bool
	// PrepareRedirect completes the envelope of a redirect (forward.Message.Prepare). It may be nil.
	PrepareRedirect func(ctx context.Context, a *lookup.Account, address string, e *mailstore.Envelope) error
}

// Filter is the commit.Filter for one recipient.
type Filter struct {
	Runner  *Runner
	Message *Message
	// To is the envelope recipient, and Address the account's address that it matched.
	To, Address string
	// Others are further envelope recipients that share this copy. The script runs for each.
	Others []string
	// Mailbox and Prefix are as in commit.Recipient. keep stores into Mailbox.
	Mailbox string
	Prefix  []byte
	Junk    bool
	// Returned is set for the bounce of a redirected message, which is not redirected.
	Returned bool
	// Forwards counts the outside addresses that the recipient's addresses forward this
	// message to. NotForwarded is set if forwarding was declined; discard then keeps it.
	Forwards     int
	NotForwarded bool
	// MayReject is set if a refusal in the dialogue concerns only this recipient.
	// Otherwise a rejected message goes to the junk mailbox, because a later bounce could
	// reach a forged sender.
	MayReject bool
	// Prepaid is the result of fairshare.Scheduler.AdmitDelivery.
	Prepaid time.Duration

	isNotice bool // see ListNoticeRedirects
}

// Rejection is the error for a message that a script has rejected.
type Rejection struct {
	Reason string // one line of printable ASCII
	Script string // the name of the active script
}

func (*Rejection) Error() string { return "rejected by the recipient's Sieve script" }

// rejectionText makes a reason fit into a reply (RFC 5429 section 2.1.1).
func rejectionText(script, reason string) *Rejection {
	reason = strings.Join(strings.Fields(reason[:min(len(reason), 400)]), " ")
	if reason == "" {
		reason = "the recipient does not accept this message"
	}
	return &Rejection{
		Script: script,
		Reason: strings.Map(func(c rune) rune {
			if c < ' ' || c > '~' {
				return '?'
			}
			return c
		}, reason),
	}
}

// decision is the result of a script. out is nil if no script is active.
type decision struct {
	*host
	version uint64
	name    string
	out     *sieve.Outcome
	fault   *sieve.Error
}

// runActiveScript runs the active script. Apply never sees a rejection, so one is returned only
// after the node has caught up (H8). applied is set if the actions will be carried out.
func (f *Filter) runActiveScript(ctx context.Context, a *lookup.Account, current, applied bool) (d decision, err error) {
	var src []byte
	d.name, src, d.version, err = a.ActiveScript()
	if err != nil || src == nil {
		f.Runner.cfg.Fair.ChargeDelivery(a.ID(), f.Prepaid, 0, 0) // the usual cost falls
		return d, err
	}
	if f.Runner.cfg.Fair.Overdrawn(a.ID()) {
		return d, errOverdrawn
	}
	now := f.Message.Now
	d.host = &host{ctx: ctx, runner: f.Runner, account: a, now: now, current: current}
	err = f.executeScript(&d, src, f.Runner.budgets.remainingBudget(a.ID(), now))
	f.Runner.budgets.charge(a.ID(), now, d.out.Cost+d.loadCost())
	f.chargeRun(&d, applied)
	if err != nil {
		return d, err
	}
	if d.out.Rejected && !current {
		if err := a.Sync(ctx); err != nil {
			return d, err
		}
		return f.runActiveScript(ctx, a, true, applied)
	}
	return d, nil
}

// executeScript runs a script on d.host and sets d.out and d.fault.
func (f *Filter) executeScript(d *decision, src []byte, budget int) error {
	a := d.account
	d.loader = scriptcache.NewLoader(d.ctx, a.ID())
	defer d.loader.Close()
	d.out = &sieve.Outcome{}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return err
	}
	if f.isNotice {
		allowed.Redirects = allowed.PlanRedirects
	}
	mark, err := a.LoopMark(f.Address)
	if err != nil {
		return err
	}
	in := f.buildInput(d, mark, budget)
	in.NoRedirect = in.NoRedirect || !allowed.Redirects

	err = f.runForRecipients(d, src, in)
	if fault, ok := errors.AsType[*sieve.Error](err); ok {
		d.fault = fault
	} else if err != nil {
		return err
	}
	d.out.Mails = slices.DeleteFunc(d.out.Mails, func(m sieve.Mail) bool {
		return allowed.ReadOnly || (!allowed.Redirects && !m.Vacation)
	})
	f.limitCopies(d.out, cmp.Or(in.Default, lookup.Inbox))
	return nil
}

// buildInput describes the delivery to a script. mark is the account's loop mark.
func (f *Filter) buildInput(d *decision, mark string, budget int) *sieve.Input {
	m := f.Message
	cfg := &f.Runner.cfg
	loops := m.Hops > maxHops || bytes.Contains(m.header(), []byte(mark))
	// The only copy that the account has sent on may have come back.
	soleCopyReturned := bytes.Contains(m.header(), []byte(mark+soleParameter))
	in := &sieve.Input{
		Host:        d.host,
		Raw:         m.Raw,
		Prefix:      f.Prefix,
		From:        m.From,
		To:          f.To,
		Now:         m.Now,
		Junk:        f.Junk,
		NoReply:     m.Forged,
		NoRedirect:  f.Returned || m.Impostor || loops,
		Declined:    f.NotForwarded || soleCopyReturned,
		Fingerprint: sync.OnceValue(m.fingerprint),
		Budget:      budget,
		Costly:      d.loader.Reserve,
		Environment: map[string]string{
			"version": cfg.Version, "host": cfg.Host, "domain": lookup.RecipientDomain(f.Address),
		},
	}
	if client, ok := m.Remote.(*net.TCPAddr); ok {
		in.Environment["remote-ip"] = client.IP.String()
	}
	if f.Mailbox != "" {
		if box, err := d.account.Mailbox(f.Mailbox); err == nil {
			in.Default = box.Name
		} else {
			in.Default = f.Mailbox // apply decides whether it exists
		}
	}
	return in
}

// runForRecipients compiles a script, runs it for f.To and each of f.Others within one budget, and
// sets d.out. After an error, d.out still has the cost.
func (f *Filter) runForRecipients(d *decision, src []byte, in *sieve.Input) error {
	script, err := d.compile(src)
	if err != nil {
		return err
	}
	budget := in.Budget
	d.out, err = script.Run(in)
	if err != nil {
		return err
	}
	for _, to := range f.Others {
		if d.out.Cost > sieve.CheapCost { // the runs are expensive together
			if err := d.loader.Reserve(); err != nil {
				return err
			}
		}
		in.To = to
		in.Budget = max(1, budget-d.out.Cost)
		if err := script.RunAlso(in, d.out); err != nil {
			return err
		}
	}
	return nil
}

// ListNoticeRedirects returns the addresses to which an account's active script would redirect a
// notice of the provider. It changes nothing. Neither non-payment nor the account's share of the
// node keeps the script from redirecting (H28). A script that fails redirects nowhere.
func (r *Runner) ListNoticeRedirects(
	ctx context.Context, a *lookup.Account, notice *commit.Message, now time.Time,
) ([]string, error) {
	_, src, _, err := a.ActiveScript()
	if err != nil || src == nil {
		return nil, err
	}
	f := &Filter{
		Runner:   r,
		Message:  &Message{Message: notice, Now: now},
		To:       a.Address(),
		Address:  a.Address(),
		isNotice: true,
	}
	d := decision{host: &host{ctx: ctx, runner: r, account: a, now: now}}
	err = f.executeScript(&d, src, sieve.CheapCost)
	if err != nil {
		return nil, err
	}
	var targets []string
	for _, redirect := range d.out.Redirects {
		for _, valid := range buildEnvelope("", sign.Facts{}, redirect.To).To {
			targets = append(targets, valid.Address)
		}
	}
	return targets, nil
}

// Rejects returns the rejection of the account's script, or nil. It changes nothing. If the
// script cannot run, it returns nil and leaves the error to Run.
func (f *Filter) Rejects(ctx context.Context, id mailstore.AccountID) *Rejection {
	a, err := f.Runner.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return nil
	}
	d, err := f.runActiveScript(ctx, a, false, false)
	if err != nil || d.fault != nil {
		return nil
	}
	if d.out == nil || !d.out.Rejected {
		return nil
	}
	return rejectionText(d.name, d.out.Reason)
}

// Run implements commit.Filter.
func (f *Filter) Run(ctx context.Context, run *commit.FilterRun) (uint64, *commit.Outcome, error) {
	d, err := f.runActiveScript(ctx, run.Account, run.Again, true)
	if err != nil || d.out == nil {
		return d.version, nil, err
	}
	if d.out.Rejected {
		if f.MayReject {
			return d.version, nil, rejectionText(d.name, d.out.Reason)
		}
		junk, err := d.MailboxesByUse(`\Junk`)
		if err != nil {
			return d.version, nil, err
		}
		mailbox := lookup.Inbox
		if len(junk) > 0 {
			mailbox = junk[0]
		}
		d.out.Stores = []sieve.Store{{Mailbox: mailbox}}
	}
	o, err := f.prepareOutcome(ctx, run, &d)
	if err != nil {
		return d.version, nil, err
	}
	f.logOutcome(&d)
	describeOutcome(run, &d, o)
	return d.version, o, nil
}

// prepareOutcome converts a decision. If the script has failed, or its actions cannot be prepared,
// the outcome keeps the message and d.fault says why.
func (f *Filter) prepareOutcome(ctx context.Context, run *commit.FilterRun, d *decision) (*commit.Outcome, error) {
	if d.fault != nil {
		return f.keepAfterFailure(d)
	}
	var o *commit.Outcome
	err := boundary.Run(boundary.Sieve, func() (err error) {
		o, err = f.convertOutcome(ctx, run, d.out)
		return err
	})
	switch {
	case err == nil:
		return o, nil
	case errors.Is(err, mailstore.ErrTooBig):
		d.fault = &sieve.Error{Line: 1, Text: "the message is too large for its header to be edited"}
	case errors.Is(err, cluster.ErrUnavailable):
		return nil, err
	default:
		// A retry would fail again, and give the other recipients another copy.
		d.fault = &sieve.Error{Line: 1, Text: "the server could not prepare or sign a message: " + err.Error()}
	}
	return f.keepAfterFailure(d)
}

// logOutcome explains where a message went if it was not simply stored. The text of an error may
// quote the message, so only its line is logged.
func (f *Filter) logOutcome(d *decision) {
	log := f.Runner.cfg.MailLog
	if d.out.Declined {
		log.Line("mail not forwarded", slog.String("id", f.Message.ID), log.Account(d.account.ID()),
			slog.String("reason", "a redirect is declined"))
	}
	var result string
	switch o := d.out; {
	case d.fault != nil:
		result = fmt.Sprintf("kept after an error in line %d", d.fault.Line)
	case o.Rejected:
		result = "rejected and stored as junk"
	case len(o.Redirects) > 0:
		result = "redirected"
	case len(o.Stores) == 0:
		result = "discarded"
	default:
		return
	}
	log.Line("mail filtered", slog.String("id", f.Message.ID), log.Account(d.account.ID()), slog.String("result", result))
}

// describeOutcome names the script for the trace. Like the log, it leaves out the texts of errors
// and rejections.
func describeOutcome(run *commit.FilterRun, d *decision, o *commit.Outcome) {
	script := fmt.Sprintf("by the Sieve script %q", d.name)
	switch {
	case d.fault != nil:
		run.Note = fmt.Sprintf("kept after an error in line %d of the Sieve script %q", d.fault.Line, d.name)
	case d.out.Rejected:
		run.Note = "rejected " + script + ", and kept because the reply also concerned others"
	case slices.ContainsFunc(o.Checks, func(c commit.Check) bool { return c.Seen }) && len(o.Copies) == 0:
		run.Note = "as a duplicate, " + script
	default:
		run.Note = script
	}
	if d.out.Declined {
		run.Note += "; a redirect is declined"
	}
	for _, e := range o.Effects {
		if e.Send != nil {
			e.Send.Note += " " + script
		}
	}
}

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
	from := "Mail Delivery System <postmaster@" + lookup.RecipientDomain(to) + ">"
	const fields = "Auto-Submitted: auto-generated\r\n"
	m, err := ingest.Message(sieve.Compose(from, "<"+to+">", "Your mail filter failed", fields, text, f.Message.Now))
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

func (f *Filter) convertOutcome(ctx context.Context, run *commit.FilterRun, out *sieve.Outcome) (*commit.Outcome, error) {
	o := &commit.Outcome{}
	for _, c := range out.Checks {
		o.Checks = append(o.Checks, commit.Check{Mark: commit.Mark(c.Mark), Seen: c.Seen})
	}
	edited := map[string]*commit.Message{}
	for i := range out.Stores {
		s := &out.Stores[i]
		if s.Header != nil && edited[string(s.Header)] == nil {
			body := f.Message.Raw[f.Message.HeaderLen:]
			if err := run.Reserve(len(s.Header) + len(body)); err != nil {
				return nil, err
			}
			m, err := ingest.Message(slices.Concat(s.Header, body))
			if err != nil {
				return nil, err
			}
			edited[string(s.Header)] = &m
		}
		o.Copies = append(o.Copies, copyOf(s, edited[string(s.Header)]))
	}
	mark, err := run.Account.LoopMark(f.Address)
	if err != nil {
		return nil, err
	}
	if len(o.Copies) == 0 {
		mark += soleParameter
	}
	for _, r := range out.Redirects {
		e, err := f.redirectEnvelope(ctx, run.Account, r.To, f.loopField(out, mark))
		if err != nil {
			return nil, err
		}
		e.Sole = len(o.Copies) == 0
		send := f.Runner.cfg.Outgoing(run.Account.ID(), e)
		send.Note = "redirect"
		if r.Computed {
			send.Cause = commit.CauseComputed
		}
		o.Effects = append(o.Effects, commit.Effect{Once: commit.Mark(r.Once), Send: send})
	}
	for i := range out.Mails {
		e, err := f.signAutomatic(run.Account, &out.Mails[i])
		if err != nil {
			return nil, err
		}
		if e.Send == nil {
			continue
		}
		e.Send.Note = "vacation reply"
		if !out.Mails[i].Vacation { // its recipients may redirect it
			e.Send.Note = "notification"
			e.Send.Prefix = f.loopField(out, "notification")
		}
		o.Effects = append(o.Effects, e)
	}
	return o, nil
}

// buildEnvelope returns an envelope for the recipients that have a valid domain, which it
// writes in ASCII.
func buildEnvelope(from string, facts sign.Facts, to ...string) mailstore.Envelope {
	e := mailstore.Envelope{
		From:     from,
		EightBit: facts.EightBit,
		UTF8:     facts.UTF8 || strings.ContainsFunc(from, func(c rune) bool { return c > unicode.MaxASCII }),
	}
	for _, address := range to {
		if domain := lookup.RecipientDomain(address); domain != "" {
			e.To = append(e.To, mailstore.Addressee{Address: address[:strings.LastIndexByte(address, '@')+1] + domain})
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
		signatures, err = f.Runner.cfg.Sign(facts.Domain, m.Raw)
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
	signatures, err := f.Runner.cfg.Sign(lookup.RecipientDomain(mail.From), mail.Raw)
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
	effect.Send = f.Runner.cfg.Outgoing(a.ID(), e)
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
