package queue

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/message/notice"
	"altmail.se/altmail/frontend/queue/dsn"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// event is an action with the NOTIFY keyword that asks for it (RFC 3461 section 4.1).
type event struct {
	action  dsn.Action
	keyword string
}

var (
	failed  = event{dsn.Failed, "FAILURE"}
	delayed = event{dsn.Delayed, "DELAY"}
	relayed = event{dsn.Relayed, "SUCCESS"}
)

// isRequested reports whether a recipient's NOTIFY parameter asks for the event. Without that
// parameter, the sender hears of failures and delays.
func (ev event) isRequested(notify []string) bool {
	if len(notify) == 0 {
		return ev != relayed
	}
	return slices.Contains(notify, ev.keyword)
}

// senderNotice collects the recipients that an entry's account must hear about. The notice goes straight
// into that account's INBOX, never to another server, because no bounce goes to the sender of
// incoming mail (P11).
type senderNotice struct {
	host     string
	provider brand.Provider
	entry    *lookup.Entry
	until    time.Time
	to       []dsn.Recipient
	// failure describes a failed redirect of which the account has no copy.
	failure string
}

// addRecipient includes a recipient, unless the sender has declined such notices.
func (n *senderNotice) addRecipient(i int, ev event, r *smtpclient.Result) {
	to := &n.entry.To[i]
	if n.entry.Sole && ev == failed {
		n.failure = "<" + to.Address + ">; status=" + r.Code
	}
	if n.entry.From == "" || !ev.isRequested(to.Notify) {
		return
	}
	n.to = append(n.to, dsn.Recipient{
		Address:    to.Address,
		Original:   to.Original,
		Action:     ev.action,
		Code:       r.Code,
		Remote:     r.Remote,
		Reply:      r.Reply,
		FromRemote: r.FromRemote,
		Cause:      r.Cause,
	})
}

// buildMessage returns the notice, or nil if it has no recipients.
func (n *senderNotice) buildMessage(ctx context.Context) (*commit.Message, error) {
	if n.failure != "" {
		return n.returnRedirected(ctx)
	}
	if len(n.to) == 0 {
		return nil, nil
	}
	e := n.entry
	zone, err := e.Owner.FindTimeZone()
	if err != nil {
		return nil, fmt.Errorf("find the user's time zone: %w", err)
	}
	report := dsn.Report{
		Host:       n.host,
		Provider:   n.provider,
		To:         e.From,
		QueueID:    e.ID.QueueID(),
		EnvID:      e.EnvID,
		Recipients: n.to,
		Arrived:    time.UnixMilli(int64(e.Created)).In(zone),
		Now:        time.Now(),
		Until:      n.until.In(zone),
	}
	if e.Forwarded != "" {
		report.To = e.Forwarded
		report.Forwarded = true
	}
	report.Domain = address.FindDomain(report.To)
	// A message that cannot be read is reported without its text.
	if text, err := readStart(ctx, e, dsn.MaxOriginal); err == nil {
		report.Original = text
		report.Full = e.Ret == "FULL" && int64(len(text)) == e.Size+int64(len(e.Prefix))
	}
	m, err := ingest.Message(dsn.Compose(report))
	if err != nil {
		return nil, fmt.Errorf("index the notice: %w", err)
	}
	return &m, nil
}

// readStart returns the first size bytes of an entry's message, or all of a shorter one.
func readStart(ctx context.Context, e *lookup.Entry, size int64) ([]byte, error) {
	body, err := e.Open(ctx)
	if err != nil {
		return nil, err
	}
	raw, readErr := body.AppendRange(nil, 0, size)
	if err := errors.Join(readErr, body.Close()); err != nil {
		return nil, err
	}
	return raw, nil
}

// Bounce returns an entry to its sender on the operator's order. host names this node in
// the notice. It returns mailstore.ErrConflict while an attempt has a permit, and
// lookup.ErrNoEntry if the entry is finished.
func (r *Runner) Bounce(ctx context.Context, e *lookup.Entry) (err error) {
	result := smtpclient.Result{
		Status: smtpclient.Failed,
		Code:   "5.0.0",
		Reply:  "the operator of the sending server stopped the delivery",
	}
	n := senderNotice{host: r.config().Host, provider: r.config().Brand.ReadProvider(), entry: e}
	f := &commit.Finished{}
	for _, i := range pendingRecipients(e) {
		n.addRecipient(i, failed, &result)
		f.Results = append(f.Results, commit.RecipientResult{
			Index:  i,
			Status: mailstore.Failed,
			Reply:  mailstore.Reply{Code: result.Code, Text: result.Reply},
			Note:   result.Reply,
		})
	}
	f.Notice, err = n.buildMessage(ctx)
	if err != nil {
		return err
	}
	_, err = r.config().Commit.Finish(ctx, commit.NewOp(), e, f)
	return err
}

// alert is a mail that informs a user of a hold.
type alert struct{ subject, text string }

// alerts holds the alert for each hold. An alert without a hold is
// about forwarding.
var alerts = map[mailstore.Hold]alert{
	mailstore.NotHeld: {"Forwarding of your mail has stopped", `An address that your mail is forwarded to does not exist or is disabled, so
nothing more is sent there. Your mail still arrives in this mailbox.

Ask your provider to correct the forwarding address or to resume forwarding.`},
	mailstore.HoldSpam: {"A message of yours is on hold", `The spam filter has stopped a message that your account just sent. It is kept,
but it is not sent until your provider releases it.

If you have not just sent a message, change your password now.`},
	mailstore.HoldLimit: {"Your outgoing mail is on hold", `Your account has reached its daily limit of recipients at other providers. Each
recipient of a message counts, and so does each new address that you forward to.
Further messages of today are kept, but they are not sent until your provider
releases them.

If you did not send this much mail, change your password now.`},
	mailstore.HoldStolen: {"Sending from your account is stopped", `Your account has written to unusually many addresses that are new, do not exist or
refuse its mail as spam. Somebody else may know your password. Your outgoing mail
is kept, but it is not sent until your provider releases it. You can still read
and receive mail.

Change your password and contact your provider.`},
}

// Alert informs the operator's log and the account's INBOX if q has an alert. A node that
// dies at this moment omits both; cluster status still reports the held mail.
func (r *Runner) Alert(ctx context.Context, id mailstore.AccountID, q commit.Queued) {
	if !q.Alert {
		return
	}
	if q.Hold == mailstore.NotHeld {
		r.config().Log.Warn("an account's forwarding to a target is switched off after repeated refusals; "+
			"altmail address forward resumes it", "account", id)
	} else {
		r.config().Log.Warn("an account's outgoing mail is held; see altmail queue list",
			"account", id, "reason", q.Hold.String(), "limit", r.nameExceeded(ctx, id))
	}
	if err := r.alertUser(ctx, commit.NewOp(), id, alerts[q.Hold]); err != nil {
		r.config().Log.Error("could not notify a user of held mail", "account", id, "err", err)
	}
}

var backlogAlert = alert{"Some of your mail was not forwarded", `Too much of your outgoing mail is still waiting to be sent, probably because an
address that you forward to takes no mail at the moment. So some new messages
were not forwarded, and they will not be forwarded later. They are in this
mailbox.

Forwarding continues by itself when the waiting mail has left. Until then, read
your mail here. You get this notice at most once a day.`}

// maxBacklogAlerts is the number of recent alerts about a backlog that a node remembers. A forgotten
// one costs a log entry, and the user gets no second notice.
const maxBacklogAlerts = 4096

// AlertBacklog is called when a target has got no copy of a message, whose size is in bytes. If the
// queue had no room for that many copies, it informs the operator's log and the account's INBOX.
// The account gets one such notice a day (UTC) from all nodes together.
func (r *Runner) AlertBacklog(ctx context.Context, id mailstore.AccountID, copies, size int) {
	if err := r.alertBacklog(ctx, id, copies, size); err != nil {
		r.config().Log.Error("could not notify a user of mail that was not forwarded", "account", id, "err", err)
	}
}

func (r *Runner) alertBacklog(ctx context.Context, id mailstore.AccountID, copies, size int) error {
	cfg := r.config()
	a, err := cfg.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	now := time.UnixMilli(int64(cfg.Lookup.Time(a.Group()))).UTC()
	sending, err := a.Sending(now)
	if err != nil {
		return err
	}
	if cfg.Limits.HasRoomToForward(sending, copies, size) {
		return nil
	}
	// All nodes derive the same operation id, which the group executes once within a day (R13).
	sum := sha256.Sum256(fmt.Appendf(nil, "backlog alert %v %s", id, now.Format(time.DateOnly)))
	op := cluster.OpID(sum[:16])
	if isKnown, _ := r.backlogAlerts.ContainsOrAdd(op, struct{}{}); isKnown {
		return nil
	}
	if err := r.alertUser(ctx, op, id, backlogAlert); err != nil {
		r.backlogAlerts.Remove(op)
		return err
	}
	cfg.Log.Warn("some of an account's mail is not forwarded, because too much waits in the queue; "+
		"see altmail queue list", "account", id)
	return nil
}

// nameExceeded returns the names of the daily limits that an account has reached, for the log.
func (r *Runner) nameExceeded(ctx context.Context, id mailstore.AccountID) string {
	a, err := r.config().Lookup.Open(ctx, id)
	if err != nil {
		return "unknown: " + err.Error()
	}
	sending, err := a.Sending(time.UnixMilli(int64(r.config().Lookup.Time(a.Group()))))
	if err != nil {
		return "unknown: " + err.Error()
	}
	return sending.Exceeded.String()
}

func (r *Runner) alertUser(ctx context.Context, op cluster.OpID, id mailstore.AccountID, what alert) error {
	a, err := r.config().Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	raw := notice.Compose(r.config().Brand.ReadProvider(), address.FindDomain(a.Address()),
		"<"+a.Address()+">", what.subject, what.text, time.Now())
	return r.deliverNotice(ctx, op, id, raw)
}

// Confirm stores the notice that a submitted message reached local recipients that had
// NOTIFY=SUCCESS (RFC 3461 section 5.2.3). A failure is only logged, because the message
// itself is delivered.
func (r *Runner) Confirm(ctx context.Context, id mailstore.AccountID, queueID string, e mailstore.Envelope, header []byte) {
	now := time.Now()
	report := dsn.Report{
		Host:     r.config().Host,
		Provider: r.config().Brand.ReadProvider(),
		Domain:   address.FindDomain(e.From),
		To:       e.From,
		QueueID:  queueID,
		EnvID:    e.EnvID,
		Arrived:  now,
		Now:      now,
		Original: header,
	}
	for _, to := range e.To {
		report.Recipients = append(report.Recipients, dsn.Recipient{
			Address:  to.Address,
			Original: to.Original,
			Action:   dsn.Delivered,
			Code:     "2.0.0",
		})
	}
	if err := r.storeConfirmation(ctx, id, report); err != nil {
		r.config().Log.Warn("could not store a delivery confirmation", "id", queueID, "err", err)
	}
}

// storeConfirmation delivers a report to an account, unless disk space is low.
func (r *Runner) storeConfirmation(ctx context.Context, id mailstore.AccountID, report dsn.Report) error {
	a, err := r.config().Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	if err := r.config().Commit.CheckReserve(ctx, a.Group(), id); err != nil {
		return err
	}
	zone, err := a.FindTimeZone()
	if err != nil {
		return fmt.Errorf("find the user's time zone: %w", err)
	}
	report.Arrived = report.Arrived.In(zone)
	return r.deliverNotice(ctx, commit.NewOp(), id, dsn.Compose(report))
}

// deliverNotice puts a notice into an account's INBOX, once for each op.
func (r *Runner) deliverNotice(ctx context.Context, op cluster.OpID, id mailstore.AccountID, raw []byte) error {
	m, err := ingest.Message(raw)
	if err != nil {
		return err
	}
	to := commit.Recipient{Account: id, Prefix: []byte("Return-Path: <>\r\n"), Note: "a notice from this server"}
	return r.config().Commit.Deliver(ctx, op, &m, []commit.Recipient{to})[0]
}
