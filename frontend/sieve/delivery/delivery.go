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

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/frontend/sieve/scriptcache"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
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
	// Keys signs the mail that scripts send, and Queue takes it.
	Keys          *sign.Keys
	Queue         *queue.Runner
	Host, Version string
	MailLog       *maillog.Log
	// Fair is charged for runs and their actions.
	Fair *fairshare.Scheduler
	// Brand supplies the provider's name and links for the notice of a failed script.
	Brand brand.Source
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
	// Impostor is set if From names a local domain without proof. The message is not redirected,
	// because the cluster's SPF record would make it pass DMARC. Nobody may send as somebody
	// else (P11).
	Impostor bool
	// Unsigned is set for a submitted message that got no DKIM signature, because it had
	// only local recipients. A redirect signs it.
	Unsigned bool
	// Digest is the result of Digest if the message may reach an account by another way too, and
	// otherwise "". The account then stores it once.
	Digest string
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
	// Blocked is set if the user has blocked the sender. No script runs, and the message goes to
	// the junk mailbox.
	Blocked bool
	// AsMember is set if only group addresses lead to the account. It then sends no vacation reply, which
	// would show a stranger who the members are.
	AsMember bool
	// Returned is set for the bounce of a redirected message, which is not redirected.
	Returned bool
	// Forwards counts the addresses that the recipient's addresses forward this
	// message to. NotForwarded is set if forwarding was declined; discard then keeps it.
	Forwards     int
	NotForwarded bool
	// MayReject is set if a refusal in the dialogue concerns only this recipient.
	// Otherwise a rejected message goes to the junk mailbox, because a later bounce could
	// reach a forged sender.
	MayReject bool
	// Prepaid is the result of fairshare.Scheduler.AdmitDelivery.
	Prepaid time.Duration

	isNotice   bool // see ListNoticeRedirects
	isStored   bool // the account has the message already, so only the redirects of its script apply
	isPassedOn bool // the address has forwarded the message already, and kept no copy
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

// decision is the result of a script. out is nil if no script has run.
type decision struct {
	*host
	version uint64
	name    string
	out     *sieve.Outcome
	fault   *sieve.Error
}

// runActiveScript runs the active script. Apply never sees a rejection, so one is returned only
// after the node has caught up: negative answers need a read index (H8). applied is set if the
// actions will be carried out.
func (f *Filter) runActiveScript(ctx context.Context, a *lookup.Account, current, applied bool) (d decision, err error) {
	var src []byte
	d.name, src, d.version, err = a.ActiveScript()
	if err != nil || src == nil || f.Blocked {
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
	zone, err := a.FindTimeZone()
	if err != nil {
		return err
	}
	in := f.buildInput(d, mark, budget)
	in.Now = in.Now.In(zone)
	in.NoRedirect = !allowed.Redirects || !f.mayRedirect(mark)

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

// mayRedirect reports whether the message may be sent on by the account with a loop mark.
func (f *Filter) mayRedirect(mark string) bool {
	m := f.Message
	if f.Returned || m.Impostor || m.Hops > maxHops {
		return false
	}
	return !bytes.Contains(m.header(), []byte(mark))
}

// buildInput describes the delivery to a script. mark is the account's loop mark.
func (f *Filter) buildInput(d *decision, mark string, budget int) *sieve.Input {
	m := f.Message
	cfg := &f.Runner.cfg
	// The only copy that the account has sent on may have come back.
	declined := f.NotForwarded || f.isPassedOn || bytes.Contains(m.header(), []byte(mark+soleParameter))
	in := &sieve.Input{
		Host:        d.host,
		Raw:         m.Raw,
		Prefix:      f.Prefix,
		From:        m.From,
		To:          f.To,
		Now:         m.Now,
		Junk:        f.Junk,
		NoReply:     m.Forged || f.AsMember,
		Declined:    declined,
		Fingerprint: sync.OnceValue(m.fingerprint),
		Budget:      budget,
		Costly:      d.loader.Reserve,
		Environment: map[string]string{
			"version": cfg.Version, "host": cfg.Host, "domain": address.FindDomain(f.Address),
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
// node keeps the script from redirecting, because a restriction never blocks its own notice (H28).
// A script that fails redirects nowhere.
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

// decideOutcome returns the results of Run, without the marks that keep a message from being stored twice.
func (f *Filter) decideOutcome(ctx context.Context, run *commit.FilterRun) (uint64, *commit.Outcome, error) {
	d, err := f.runActiveScript(ctx, run.Account, run.Again, true)
	if err != nil {
		return d.version, nil, err
	}
	if f.isStored {
		o, err := f.decideDuplicate(ctx, run, &d)
		return d.version, o, err
	}
	if f.Blocked {
		o, err := storeAsBlocked(run.Account)
		return d.version, o, err
	}
	if d.out == nil {
		return d.version, nil, nil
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
