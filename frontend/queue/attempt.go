package queue

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// These say how often in a row an entry moves to another node before it waits for its next
// retry time. A node that is blocklisted also pauses, so the entry soon meets one that is not.
const (
	maxPasses            = 2
	maxBlocklistedPasses = 8
)

// attempt is one try of an entry: Begin, one transaction, Finish.
type attempt struct {
	r       *Runner
	cfg     *Config // the client, the permit and the lease must agree on ReplyTimeout
	item    *item
	key     key
	account mailstore.AccountID
	domain  string
	dest    *destination
	probe   bool // the destination was paused before the attempt
	skipped *smtpclient.Result
	hop     *nextHop

	number    uint32
	hasPermit atomic.Bool
	entry     *lookup.Entry
	pending   []int     // indexes of the recipients of this attempt
	since     time.Time // the start of the entry's lifetime, by this node's clock
}

func (a *attempt) run(ctx context.Context) {
	r := a.r
	a.cfg = r.config()
	if a.skipped == nil && a.hop == nil && a.hasDestinationChanged(ctx) {
		return
	}
	outcome, finished, err := a.beginAndSend(ctx)

	// The connection is free, so the next attempt need not wait for this one's commit.
	r.mu.Lock()
	a.releaseSlots()
	wasTried := err == nil && a.skipped == nil
	if wasTried && ctx.Err() == nil {
		a.adaptDestination(&outcome)
	}
	r.mu.Unlock()
	r.wakeUp()
	if err != nil {
		r.endWork(a.item, 1, err)
		return
	}

	err = boundary.Run(boundary.Outbound, func() error { return a.commitOutcome(ctx, &outcome) })
	finished(err)
	r.endWork(a.item, 1, err)
}

// beginAndSend commits the start of the attempt, sends the message and writes the receipt.
// The caller passes the result of Finish to finished.
func (a *attempt) beginAndSend(ctx context.Context) (outcome smtpclient.Outcome, finished func(error), err error) {
	if err := a.commitBegin(ctx); err != nil {
		return smtpclient.Outcome{}, nil, err
	}
	// After a panic nobody knows what was sent. The attempt stays open, as after a crash,
	// and the entry is held if that repeats.
	err = boundary.Run(boundary.Outbound, func() error {
		stop := a.keepAlive(ctx)
		defer stop()
		outcome = a.send(ctx)
		finished = a.writeReceipt(&outcome)
		return nil
	})
	return outcome, finished, err
}

// hasDestinationChanged repeats the lookup, because the item may have waited for days. If the answer names
// another destination, the item moves there with that answer. Otherwise a domain could
// borrow a provider's MX name, and then stall or fail in that provider's place.
func (a *attempt) hasDestinationChanged(ctx context.Context) bool {
	r := a.r
	a.hop = r.findNextHop(ctx, a.domain)
	if a.hop.name == a.dest.name {
		return false
	}
	r.mu.Lock()
	a.releaseSlots()
	r.running--
	a.item.hop = a.hop
	r.queueAtDestination(a.item, a.hop)
	r.mu.Unlock()
	r.wakeUp()
	return true
}

// releaseSlots returns the attempt's share of its destination and account. The caller holds
// Runner.mu.
func (a *attempt) releaseSlots() {
	a.dest.active--
	a.dest.running[a.account]--
	if a.dest.running[a.account] == 0 {
		delete(a.dest.running, a.account)
	}
	a.r.active[a.account]--
	if a.r.active[a.account] == 0 {
		delete(a.r.active, a.account)
	}
}

// keepAlive renews the attempt until it has a permit or stop is called. Timeouts and large
// messages can take many times the lease, and other nodes would count that as a crash.
func (a *attempt) keepAlive(ctx context.Context) (stop func()) {
	r, lease := a.r, a.cfg.leaseDuration()
	ctx, cancel := context.WithCancel(ctx)
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(lease / 3):
			}
			err := r.config().Commit.Renew(ctx, a.key.group, a.key.id, a.number, lease)
			if errors.Is(err, mailstore.ErrConflict) || errors.Is(err, lookup.ErrNoEntry) {
				return
			}
			if err != nil {
				r.afterError(a.key, err)
			}
		}
	})
	return func() {
		cancel()
		renewing.Wait()
	}
}

// leaseDuration returns how long an attempt without a permit keeps other attempts away.
func (c *Config) leaseDuration() time.Duration { return c.ReplyTimeout / 10 }

// commitBegin commits the start of the attempt, and only then reads the entry.
func (a *attempt) commitBegin(ctx context.Context) (err error) {
	r, g := a.r, a.key.group
	lease := a.cfg.leaseDuration()
	// A short deadline would abandon a Begin that commits later, which counts as a crash.
	limited, cancel := context.WithTimeout(r.results, max(lease, 10*time.Second))
	defer cancel()
	// A node that stops gives Begin one more second.
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, cancel) })
	defer stop()

	var now uint64
	a.number, now, err = r.config().Commit.Begin(limited, g, a.key.id, r.config().Self, lease)
	r.mu.Lock()
	if _, loaded := r.ahead[g]; loaded && now != 0 && err != nil {
		r.ahead[g] = int64(now) - r.readClock() // this node's clock may be ahead
	}
	r.mu.Unlock()
	if err != nil {
		return err
	}
	return a.readEntry(limited, now)
}

// readEntry reads the attempt's entry. now is the state time in milliseconds.
func (a *attempt) readEntry(ctx context.Context, now uint64) (err error) {
	a.entry, err = a.r.config().Lookup.Entry(ctx, a.key.group, a.key.id)
	if err != nil {
		return err
	}
	var age time.Duration
	if since := a.entry.Since(); since < now {
		age = time.Duration(now-since) * time.Millisecond
	}
	a.since = time.Now().Add(-age)
	a.pending = pendingRecipients(a.entry)
	return nil
}

func pendingRecipients(e *lookup.Entry) (indexes []int) {
	for i, s := range e.Status {
		if s == mailstore.Pending {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// uniformOutcome returns an outcome with one result for all recipients.
func (a *attempt) uniformOutcome(result smtpclient.Result) smtpclient.Outcome {
	return smtpclient.Outcome{Results: slices.Repeat([]smtpclient.Result{result}, len(a.pending))}
}

// passOn returns an outcome that leaves the entry to another node, because of trouble on this one.
func (a *attempt) passOn(reason string) smtpclient.Outcome {
	o := a.uniformOutcome(smtpclient.Result{Code: "4.3.0", Reply: reason})
	o.Pass = true
	return o
}

// send takes the entry to its next hop, unless the outcome is known already.
func (a *attempt) send(ctx context.Context) smtpclient.Outcome {
	local := a.skipped == nil && a.hop.name == localKey
	if a.skipped == nil && !a.confirmLocality(ctx, local) {
		return a.passOn("this node's list of local domains was not current")
	}
	if local {
		return a.sendLocal(ctx)
	}
	isOurs, err := a.cfg.Lookup.LocalDomain(a.domain)
	if err != nil {
		a.r.afterError(a.key, err)
		return a.passOn("this node could not read its list of local domains")
	}
	if isOurs && a.cfg.Local != nil {
		return a.sendSplit(ctx)
	}
	return a.sendAway(ctx)
}

// sendAway is send for recipients at another server.
func (a *attempt) sendAway(ctx context.Context) smtpclient.Outcome {
	if a.skipped != nil {
		return a.uniformOutcome(*a.skipped)
	}
	if failure := a.hop.failure; failure != nil {
		o := a.uniformOutcome(*failure)
		o.Down = failure.Status == smtpclient.Deferred
		return o
	}
	return a.sendRemote(ctx)
}

// confirmLocality reports whether a current directory agrees that the domain is local, or that it
// is not. The lookup ran before Begin had a majority, so the directory may have been far behind.
func (a *attempt) confirmLocality(ctx context.Context, local bool) bool {
	r := a.r
	if r.config().Local == nil {
		return true
	}
	if err := r.config().Lookup.Refresh(ctx, cluster.Directory); err != nil {
		r.afterError(a.key, err)
		return false
	}
	return r.isLocalDomain(a.domain) == local
}

// sendRemote sends the entry to a server outside the cluster.
func (a *attempt) sendRemote(ctx context.Context) smtpclient.Outcome {
	const unreadable = "the queued message cannot be read"
	r := a.r
	body, err := a.entry.Open(ctx)
	if err != nil {
		r.afterError(a.key, err)
		return a.passOn(unreadable)
	}
	defer func() {
		if err := body.Close(); err != nil {
			r.afterError(a.key, err)
		}
	}()

	forged, err := r.wouldVouch(a.entry, body)
	if err != nil {
		r.afterError(a.key, err)
		return a.passOn(unreadable)
	}
	if forged {
		return a.uniformOutcome(smtpclient.Result{
			Status: smtpclient.Failed,
			Code:   "5.7.1",
			Reply:  "a bounce whose From names this server's domain is not forwarded",
		})
	}
	return a.cfg.Client.Send(ctx, a.hop.dest, a.newClientMessage(body))
}

// newClientMessage returns the entry with its pending recipients as the SMTP client takes it.
func (a *attempt) newClientMessage(body *lookup.Body) *smtpclient.Message {
	e := a.entry
	m := &smtpclient.Message{
		From:          e.From,
		Size:          body.Size(),
		EightBit:      e.EightBit,
		UTF8:          e.UTF8,
		RequireTLS:    e.RequireTLS,
		TLSOptional:   e.TLSOptional || a.hop.route.TLSOptional,
		Ret:           e.Ret,
		EnvID:         e.EnvID,
		Attempt:       a.number,
		FirstTry:      a.number == 1,
		RequestPermit: a.commitPermit,
		Open: func() (io.ReadCloser, error) {
			return io.NopCloser(io.NewSectionReader(body, 0, body.Size())), nil
		},
	}
	for _, i := range a.pending {
		m.To = append(m.To, smtpclient.Recipient(e.To[i]))
	}
	applyRewrite(m, &e.Envelope, body)
	return m
}

func (a *attempt) commitPermit(ctx context.Context) error {
	r := a.r
	if err := r.config().Commit.RequestPermit(ctx, a.key.group, a.key.id, a.number, a.cfg.ReplyTimeout*3/2); err != nil {
		return err
	}
	a.hasPermit.Store(true)
	// The line explains a duplicate after a crash, so it must be written before the dot.
	r.config().MailLog.Line("mail claimed", a.logID()...)
	r.config().MailLog.FlushWithin(time.Second)
	return nil
}

func (a *attempt) logID() []slog.Attr {
	return []slog.Attr{
		slog.String("id", a.key.id.QueueID()),
		slog.String("entry", a.key.id.String()),
		slog.Int("attempt", int(a.number)),
	}
}

// commitOutcome commits the outcome together with the sender's notice.
func (a *attempt) commitOutcome(ctx context.Context, o *smtpclient.Outcome) error {
	r, e := a.r, a.entry
	age := time.Since(a.since)
	stopping := ctx.Err() != nil
	f := &commit.Finished{Attempt: a.number, Wait: r.retryAfter(age, e.Noticed)}
	switch {
	case o.Unknown: // the server may have the message, so an early retry only adds copies
	case stopping, age < r.config().Lifetime && a.mayPass(o):
		f.Pass, f.Wait = true, 0
	case o.Again:
		f.Wait = 0
	}
	waits := f.Wait > 0
	f.Delayed = waits && !e.Noticed && r.config().DelayNotice > 0 && age >= r.config().DelayNotice

	n := senderNotice{
		host:     r.config().Host,
		provider: r.config().Brand.ReadProvider(),
		entry:    e,
		until:    a.since.Add(r.config().Lifetime),
	}
	for k, i := range a.pending {
		result := &o.Results[k]
		status := mailstore.Pending
		switch {
		case result.Status == smtpclient.Delivered:
			status = mailstore.Delivered
			if !o.PassedDSN {
				n.addRecipient(i, relayed, result)
			}
		case result.Status == smtpclient.Failed, waits && age >= r.config().Lifetime:
			status = mailstore.Failed
			n.addRecipient(i, failed, result)
		case f.Delayed:
			n.addRecipient(i, delayed, result)
		}
		reply := mailstore.Reply{Code: result.Code, Remote: result.Remote, Text: result.Reply}
		f.Results = append(f.Results, commit.RecipientResult{
			Index:   i,
			Status:  status,
			Reply:   reply,
			Refused: a.isRefusal(result),
		})
	}

	// The trace and the notice parse the message. Their panics must not cost the results.
	boundary.Contain(boundary.Outbound, func() { a.describeResults(r.results, f, o) })
	err := boundary.Run(boundary.Outbound, func() (err error) {
		f.Notice, err = n.buildMessage(r.results)
		return err
	})
	if err != nil {
		// Still record the results: without them, delivered recipients get a second copy.
		r.afterError(a.key, err)
		f = withoutFailures(f, r.config().Retry[0])
	}
	return a.retryFinish(f, o)
}

// mayPass reports whether an outcome calls for another node, and the entry has passes left.
func (a *attempt) mayPass(o *smtpclient.Outcome) bool {
	if o.Blocklisted && a.entry.Passes < maxBlocklistedPasses {
		return true
	}
	return (o.Pass || o.Down) && a.entry.Passes < maxPasses
}

// isRefusal reports whether a result counts against the account that wrote the message, or
// against the target of a forwarded one.
func (a *attempt) isRefusal(r *smtpclient.Result) bool {
	switch {
	case r.Status != smtpclient.Failed:
		return false
	case a.entry.Forwarded != "", a.entry.Automatic:
		// A stranger chooses the content, which a reply to the dot may quote.
		return r.Cause == refusal.UnknownRecipient && r.Stage != refusal.Data && !strings.HasPrefix(r.Code, "5.7.")
	}
	return a.r.config().Limits.NewRecipients > 0 && (r.Cause == refusal.UnknownRecipient || r.Cause == refusal.Content)
}

// withoutFailures returns the part of f that needs no notice. The failed recipients stay
// pending, so that a later attempt reports them.
func withoutFailures(f *commit.Finished, wait time.Duration) *commit.Finished {
	out := &commit.Finished{Attempt: f.Attempt, Results: slices.Clone(f.Results), Wait: wait}
	for i := range out.Results {
		if out.Results[i].Status == mailstore.Failed {
			out.Results[i].Status = mailstore.Pending
			out.Results[i].Refused = false
		}
	}
	return out
}

// retryFinish repeats Finish until the group answers or the node stops.
func (a *attempt) retryFinish(f *commit.Finished, o *smtpclient.Outcome) error {
	r, op := a.r, commit.NewOp()
	for {
		q, err := r.config().Commit.Finish(r.results, op, a.entry, f)
		switch {
		case err == nil:
			a.logRecipients(f, o)
			r.Alert(r.results, a.entry.Account, q)
			return nil
		case isFinal(err), r.results.Err() != nil:
			if a.hasPermit.Load() { // without a permit, nothing was sent
				r.config().MailLog.Line("mail result not recorded", a.logID()...)
			}
			return err
		case f.Notice != nil && !errors.Is(err, cluster.ErrUnavailable):
			// The notice needs disk space; the results alone do not.
			r.afterError(a.key, err)
			f = withoutFailures(f, r.config().Retry[0])
			op = commit.NewOp()
		}
		select {
		case <-r.results.Done():
		case <-time.After(r.afterError(a.key, err)):
		}
	}
}

// retryAfter returns the wait until the next attempt of an entry of some age. It goes by
// age, so that attempts that were passed on or skipped do not shorten the schedule.
func (r *Runner) retryAfter(age time.Duration, noticed bool) time.Duration {
	retry := r.config().Retry
	last := retry[len(retry)-1]
	wait := last + rand.N(last)
	sum := time.Duration(0)
	for _, w := range retry[:len(retry)-1] {
		sum += w
		if age < sum {
			wait = w
			break
		}
	}
	if left := r.config().DelayNotice - age; !noticed && left > 0 {
		wait = min(wait, left)
	}
	if left := r.config().Lifetime - age; left > 0 {
		wait = min(wait, left)
	}
	return wait
}

// logEvents names the line of the mail log for each status of a recipient.
var logEvents = [...]string{
	mailstore.Pending:   "mail deferred",
	mailstore.Delivered: "mail sent",
	mailstore.Failed:    "mail bounced",
}

// logRecipients writes one line for each recipient. It omits the text of a reply, which often
// repeats the address.
func (a *attempt) logRecipients(f *commit.Finished, o *smtpclient.Outcome) {
	r := a.r
	for _, result := range f.Results {
		r.stats.results[result.Status].Add(1)
		if result.Status == mailstore.Delivered {
			r.stats.deliveryMillis.Add(uint64(time.Since(a.since).Milliseconds()))
		}
		log := r.config().MailLog
		to := a.entry.To[result.Index].Address
		attrs := append(a.logID(), log.Address("to", to), slog.String("status", result.Reply.Code))
		if o.Security != "" {
			attrs = append(attrs, slog.String("tls", o.Security))
		}
		if o.Unknown {
			attrs = append(attrs, slog.String("warning", "no reply to the final dot; the retry may be a duplicate"))
		}
		attrs = append(attrs, log.Host("relay", result.Reply.Remote))
		log.Line(logEvents[result.Status], attrs...)
	}
}
