// Package junk decides whether mail is accepted, treated as junk, deferred
// or refused, and trains rspamd with the mail that users sort. See docs/design/receiving.md.
package junk

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Action is the fate of a message. A higher one overrides a lower one.
type Action uint8

// These are the actions, from the lowest to the highest.
const (
	Accept Action = iota
	Junk
	Defer
	Refuse
)

func (a Action) String() string { return [...]string{"accept", "junk", "defer", "refuse"}[a] }

// Reason names the check that decided. It appears in logs, metrics and the header.
type Reason string

// These are the checks that can decide.
const (
	ByRspamd    Reason = "rspamd"
	ByMilter    Reason = "milter"
	ByFailure   Reason = "filter-failed"
	ByBlocklist Reason = "blocklist"
	ByGreylist  Reason = "greylist"
	ByDMARC     Reason = "dmarc"
	BySPF       Reason = "spf"
	ByBounce    Reason = "unmatched-bounce"
	ByUser      Reason = "blocked-sender"
)

// Outcome is an action and its reason. The zero value accepts.
type Outcome struct {
	Action Action
	Reason Reason
}

func (o *Outcome) raise(to Outcome) {
	if to.Action > o.Action {
		*o = to
	}
}

// Config configures a Judge. The zero value of a check's field switches it off.
type Config struct {
	Lookup *lookup.Reader
	Log    *slog.Logger
	Host   string // this node's name

	// Rspamd and Milters are addresses: host:port or unix:path.
	Rspamd  string
	Milters []string
	// Timeout bounds the wait for all filters and blocklists of one message.
	Timeout time.Duration
	// OnFailure is the action if a filter gives no verdict: Accept or Defer.
	OnFailure Action
	// waitForRefill is called before the filters see mail from another server; see Trainer.WaitForRefill.
	waitForRefill func(context.Context) bool

	DNS        *dns.Resolver
	Blocklists []string
	// OnListed is the action for a listed client: Junk or Refuse.
	OnListed Action
	// Trusted clients are neither looked up in blocklists nor greylisted.
	Trusted []netip.Prefix
	// Mail from trusted forwarders and mailing lists is no junk for failing DMARC or SPF. They
	// are known by their networks, or by a domain in ASCII form for which SPF or DKIM passes.
	ForwarderNetworks []netip.Prefix
	ForwarderDomains  []string

	// Greylist is how long a suspicious sender must wait. It needs the next three fields.
	Greylist time.Duration
	Secret   []byte // the same on all nodes
	Peers    cluster.Peers
	Groups   cluster.Groups

	Builtin bool // judge by SPF, DKIM, DMARC and reverse DNS
	Bounces bool // match delivery status notifications to sent mail
}

// Message is a message with its envelope.
type Message struct {
	ID     string
	Client netip.AddrPort
	Helo   string
	From   string // empty for the null sender
	To     []Recipient
	Auth   *mailauth.Result
	User   string // the account that submits the message; empty for mail from another server
	Raw    []byte
}

// Recipient is one accepted RCPT.
type Recipient struct {
	Address string
	Account mailstore.AccountID
	Matched string // the account's address that Address stands for
	// Returned is set if Address is the return path of mail that the account forwarded.
	Returned bool
}

// Verdict is the judgement of a message.
type Verdict struct {
	// Outcome is the highest of all recipients. Defer and Refuse apply to all of them.
	Outcome
	// Text is the reply for Defer and Refuse: one line of printable ASCII.
	Text string
	// Junk is nil or has one element per recipient, which is empty for wanted mail.
	Junk []Reason
	// Fields are header fields from the filters, each ended by CRLF.
	Fields []byte
	// Forwarder is set if the message comes from a trusted forwarder or mailing list.
	Forwarder bool
}

// finding is the answer of one filter or blocklist.
type finding struct {
	Outcome
	text       string // for the reply
	suspicious bool
	fields     []byte
	unwanted   []int // recipients that a milter refused
}

// check is a filter or a blocklist.
type check interface {
	scan(ctx context.Context, m *Message) (finding, error)
	// probe returns nil if the check works.
	probe(ctx context.Context) error
}

// watched is a check with the result of its last use.
type watched struct {
	check
	name      string
	wasProbed bool // only ProbeChecks uses it

	mu       sync.Mutex
	failing  bool
	failures uint64
}

// Judge judges messages. It is safe for concurrent use.
type Judge struct {
	cfg            Config
	filters, lists []*watched
	grey           *greylist // nil if it is off

	mu     sync.Mutex
	counts map[Outcome]uint64
}

// New returns a Judge. It registers the greylist with cfg.Peers.
func New(cfg Config) *Judge {
	j := &Judge{cfg: cfg, counts: map[Outcome]uint64{}}
	if cfg.Rspamd != "" {
		j.filters = append(j.filters, &watched{check: newRspamd(cfg.Rspamd), name: "rspamd"})
	}
	for _, address := range cfg.Milters {
		j.filters = append(j.filters, &watched{check: milterAt{address, cfg.Host}, name: "milter " + address})
	}
	for _, zone := range cfg.Blocklists {
		b := blocklist{cfg.DNS, zone}
		name := "blocklist " + b.name()
		if slices.ContainsFunc(j.lists, func(w *watched) bool { return w.name == name }) {
			name = fmt.Sprintf("%s (%d)", name, len(j.lists)+1)
		}
		j.lists = append(j.lists, &watched{check: b, name: name})
	}
	if cfg.Greylist > 0 {
		j.grey = newGreylist(cfg)
	}
	return j
}

// Inherit takes over the counters and the greylist of the Judge that j replaces, so that no
// sender has to wait again.
func (j *Judge) Inherit(old *Judge) {
	outcomes := old.Stats().Outcomes
	j.mu.Lock()
	j.counts = outcomes
	j.mu.Unlock()
	g, from := j.grey, old.grey
	if g != nil && from != nil {
		from.mu.Lock()
		defer from.mu.Unlock()
		g.mu.Lock()
		defer g.mu.Unlock()
		g.start = from.start
		g.turned = from.turned
		g.young = maps.Clone(from.young)
		g.old = from.old
	}
}

// Judge returns the verdict on a message. An error comes from the mail store and is
// temporary. Judge does not use m.Raw after it has returned.
func (j *Judge) Judge(ctx context.Context, m *Message) (Verdict, error) {
	client := m.Client.Addr().Unmap().WithZone("")
	m.Client = netip.AddrPortFrom(client, m.Client.Port())
	stranger := client.IsValid() && !isInNetworks(client, j.cfg.Trusted)
	lacksClassifier := m.User == "" && j.cfg.waitForRefill != nil && !j.cfg.waitForRefill(ctx)
	f, listed := j.runFilters(ctx, m, stranger && m.User == "")
	if lacksClassifier {
		f = combineFindings([]finding{f, j.judgeFailure(ctx, true)})
	}
	v := Verdict{Outcome: f.Outcome, Text: f.text, Fields: f.fields, Forwarder: j.isForwarder(m)}
	if m.User != "" {
		v = judgeSubmitted(m, f)
	} else if v.Action < Defer {
		e := j.collectEvidence(m, f, listed, stranger, v.Forwarder)
		if err := j.addRecipientChecks(ctx, m, &v, &e); err != nil {
			return Verdict{}, err
		}
	}
	if v.Action != Accept {
		j.mu.Lock()
		j.counts[v.Outcome]++
		j.mu.Unlock()
	}
	return v, nil
}

// judgeSubmitted returns the verdict on an account's own message, which only the filters judge.
// It gets no fields, because it is already signed.
func judgeSubmitted(m *Message, f finding) Verdict {
	v := Verdict{Outcome: f.Outcome, Text: f.text}
	if f.unwanted != nil && v.Action < Defer {
		v.Outcome = Outcome{Refuse, ByMilter}
		v.Text = "the mail filter refuses a recipient"
	}
	if v.Action == Junk {
		v.Junk = slices.Repeat([]Reason{v.Reason}, len(m.To))
	}
	return v
}

// isForwarder reports whether a message provably comes from a trusted forwarder or mailing list.
func (j *Judge) isForwarder(m *Message) bool {
	listed := func(status mailauth.Status, domain string) bool {
		return status == mailauth.Pass && slices.Contains(j.cfg.ForwarderDomains, domain)
	}
	if isInNetworks(m.Client.Addr(), j.cfg.ForwarderNetworks) || listed(m.Auth.SPF.Status, m.Auth.SPF.Domain) {
		return true
	}
	return slices.ContainsFunc(m.Auth.DKIM, func(s mailauth.Signature) bool { return listed(s.Status, s.Domain) })
}

func isInNetworks(addr netip.Addr, networks []netip.Prefix) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// runFilters runs the filters and blocklists at once. It returns the filters' combined finding,
// and the name of a blocklist that lists the client.
func (j *Judge) runFilters(ctx context.Context, m *Message, stranger bool) (all finding, listed string) {
	checks := j.filters
	if stranger {
		checks = slices.Concat(checks, j.lists)
	}
	if len(checks) == 0 {
		return all, ""
	}
	limited, cancel := context.WithTimeout(ctx, j.cfg.Timeout)
	defer cancel()
	found := make([]finding, len(checks))
	var wg boundary.Group
	for i, c := range checks {
		isFilter := i < len(j.filters)
		wg.Go(func() {
			f, err := c.scan(limited, m)
			if ctx.Err() == nil {
				j.recordCheck(c, err)
			}
			if err != nil {
				f = j.judgeFailure(ctx, isFilter)
			}
			found[i] = f
		})
	}
	wg.Wait()

	ofFilters, ofLists := found[:len(j.filters)], found[len(j.filters):]
	for _, f := range ofLists {
		listed = cmp.Or(listed, f.text)
	}
	return combineFindings(ofFilters), listed
}

// judgeFailure returns the finding of a check that has failed. Only a filter can defer the message.
func (j *Judge) judgeFailure(ctx context.Context, isFilter bool) finding {
	if isFilter && (j.cfg.OnFailure == Defer || ctx.Err() != nil) {
		return finding{
			Outcome: Outcome{Defer, ByFailure},
			text:    "the mail filter is not available, try again later",
		}
	}
	return finding{}
}

// combineFindings returns the highest outcome of the filters, with everything else that they found.
func combineFindings(found []finding) finding {
	var all finding
	for _, f := range found {
		if f.Action > all.Action {
			all.Outcome = f.Outcome
			all.text = f.text
		}
		all.suspicious = all.suspicious || f.suspicious
		all.fields = append(all.fields, f.fields...)
		all.unwanted = append(all.unwanted, f.unwanted...)
	}
	return all
}

// evidence is what speaks against a message from another server, whoever receives it.
type evidence struct {
	filters    finding
	listed     string  // the blocklist that lists the client, or ""
	forged     bool    // the author's domain disowns the message
	doubtful   bool    // SPF fails, and neither a signature nor reverse DNS speaks for the sender
	suspicious bool    // the sender is greylisted
	bounce     *report // nil unless the message is a delivery status notification
}

// collectEvidence adds the results of authentication to those of the filters and blocklists.
func (j *Judge) collectEvidence(m *Message, f finding, listed string, stranger, forwarder bool) evidence {
	auth := m.Auth
	unnamed := auth.ReverseDNS.Status == mailauth.Fail || auth.ReverseDNS.Status == mailauth.PermError
	unproven := !forwarder && !auth.Authenticated && !auth.MayBeSigned()
	e := evidence{filters: f, listed: listed}
	if j.cfg.Builtin {
		e.forged = !forwarder && auth.IsDisowned()
		e.doubtful = unproven && unnamed && auth.SPF.Status == mailauth.Fail
	}
	if j.grey != nil && stranger {
		flagged := f.suspicious || f.Action == Junk || listed != "" || e.forged
		failsSPF := auth.SPF.Status == mailauth.Fail || auth.SPF.Status == mailauth.SoftFail
		anonymous := unproven && (unnamed || failsSPF)
		e.suspicious = flagged || anonymous
	}
	if j.cfg.Bounces && m.From == "" {
		e.bounce = parseReport(m.Raw)
	}
	return e
}

// isEmpty reports whether nothing speaks against the message.
func (e *evidence) isEmpty() bool {
	if e.filters.Action != Accept || e.filters.unwanted != nil || e.listed != "" {
		return false
	}
	return !e.forged && !e.doubtful && !e.suspicious && e.bounce == nil
}

// addRecipientChecks adds the checks whose result depends on the recipient.
func (j *Judge) addRecipientChecks(ctx context.Context, m *Message, v *Verdict, e *evidence) error {
	if e.isEmpty() {
		return nil
	}
	v.Junk = make([]Reason, len(m.To))
	author := authorAddress(m.Raw)
	var waiting []string
	refusals := 0
	for i, to := range m.To {
		r, err := j.judgeRecipient(ctx, m, i, author, e)
		if err != nil {
			return err
		}
		if r.refuses {
			refusals++
		}
		if r.greylists {
			waiting = append(waiting, to.Address)
		}
		v.Junk[i] = r.Reason
		v.raise(r.Outcome)
	}
	switch {
	case refusals == len(m.To): // SMTP has one reply for all recipients
		v.Outcome = Outcome{Refuse, ByBlocklist}
		v.Text = "your address is listed at " + e.listed
	case waiting != nil && !j.grey.hasWaited(ctx, m.Client.Addr(), m.From, waiting):
		v.Outcome = Outcome{Defer, ByGreylist}
		v.Text = "greylisted, try again later"
	}
	return nil
}

// recipientVerdict is the judgement of a message for one recipient.
type recipientVerdict struct {
	Outcome
	refuses   bool // the message is refused if all recipients agree
	greylists bool // the sender must have waited for this recipient
}

// judgeRecipient weighs the evidence for the recipient m.To[i].
func (j *Judge) judgeRecipient(ctx context.Context, m *Message, i int, author string, e *evidence) (recipientVerdict, error) {
	auth := m.Auth
	to := m.To[i]
	var a *lookup.Account // nil for a recipient at the other server of a domain that is partly here
	var err error
	if to.Account != 0 {
		a, err = j.cfg.Lookup.Open(ctx, to.Account)
		if err != nil {
			return recipientVerdict{}, err
		}
	}
	// An unauthenticated author counts as known only if the domain has no DMARC policy
	// to fail, and never outweighs a blocklist.
	known := false
	if a != nil && author != "" && auth.DMARC.Status != mailauth.Fail {
		known, err = a.WroteTo(author)
		if err != nil {
			return recipientVerdict{}, err
		}
	}

	r := recipientVerdict{Outcome: e.filters.Outcome}
	if slices.Contains(e.filters.unwanted, i) {
		r.raise(Outcome{Junk, ByMilter})
	}
	if e.forged {
		r.raise(Outcome{Junk, ByDMARC})
	}
	if e.listed != "" && !(known && auth.Authenticated) {
		r.raise(Outcome{Junk, ByBlocklist})
		r.refuses = j.cfg.OnListed == Refuse || (e.forged && auth.DMARC.Disposition == mailauth.Reject)
	}
	if e.doubtful && !known {
		r.raise(Outcome{Junk, BySPF})
	}
	if a != nil && e.bounce != nil && !to.Returned && r.Action == Accept {
		sent, err := e.bounce.concernsAddress(ctx, j.cfg.Lookup, a, to.Matched)
		if err != nil {
			return recipientVerdict{}, err
		}
		if !sent {
			r.Outcome = Outcome{Junk, ByBounce}
		}
	}

	// A correspondent of the account must not recognise its private aliases by the delay (H30).
	private, err := j.cfg.Lookup.IsPrivate(to.Matched)
	if err != nil {
		return recipientVerdict{}, err
	}
	r.greylists = e.suspicious && (!known || private)
	return r, nil
}

// authorAddress returns the address in the From field, or "" if there is not exactly one.
func authorAddress(raw []byte) string {
	all := message.FirstAddresses(message.Lookup(raw, "From"))
	if len(all) != 1 {
		return ""
	}
	return string(all[0].Mailbox) + "@" + string(all[0].Host)
}

// Field returns the header field that marks a message as junk.
func Field(r Reason) string { return "X-Spam: Yes\r\nX-Spam-Reason: " + string(r) + "\r\n" }

// Mailbox returns the name of an account's \Junk mailbox, or "Junk" if none has that
// attribute. A delivery to a missing mailbox goes to INBOX. So does junk if the user has chosen that.
func (j *Judge) Mailbox(ctx context.Context, id mailstore.AccountID) (string, error) {
	a, err := j.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return "", err
	}
	settings, err := a.ReadFolderSettings()
	if err != nil {
		return "", err
	}
	if settings.JunkInInbox {
		return lookup.Inbox, nil
	}
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return "", err
	}
	for _, b := range boxes {
		if b.SpecialUse&mailstore.UseJunk != 0 {
			return b.Name, nil
		}
	}
	return "Junk", nil
}

// recordCheck records the result of a check and logs a change of its health.
func (j *Judge) recordCheck(w *watched, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err != nil && !w.failing:
		j.cfg.Log.Warn("junk: a check fails", "check", w.name, "err", err)
	case err == nil && w.failing:
		j.cfg.Log.Info("junk: a check works again", "check", w.name)
	}
	w.failing = err != nil
	if w.failing {
		w.failures++
	}
}

// ProbeChecks probes each check at its first call, and later the failing ones, so that Stats is
// right even while no mail arrives. It must not run beside itself.
func (j *Judge) ProbeChecks(ctx context.Context) {
	var probes boundary.Group
	for _, w := range slices.Concat(j.filters, j.lists) {
		if !w.wasProbed || w.health().Failing {
			w.wasProbed = true
			probes.Go(func() { j.probeCheck(ctx, w) })
		}
	}
	probes.Wait()
}

func (j *Judge) probeCheck(ctx context.Context, w *watched) {
	limited, cancel := context.WithTimeout(ctx, j.cfg.Timeout)
	defer cancel()
	err := boundary.Run(boundary.Junk, func() error { return w.probe(limited) })
	if ctx.Err() == nil {
		j.recordCheck(w, err)
	}
}

// Health describes one filter or blocklist.
type Health struct {
	Name     string
	Failing  bool // its last use failed
	Failures uint64
}

func (w *watched) health() Health {
	w.mu.Lock()
	defer w.mu.Unlock()
	return Health{w.name, w.failing, w.failures}
}

// Stats are a Judge's counters.
type Stats struct {
	Outcomes            map[Outcome]uint64 // messages that were not plainly accepted
	Filters, Blocklists []Health
}

// Stats returns the counters.
func (j *Judge) Stats() (s Stats) {
	for _, w := range j.filters {
		s.Filters = append(s.Filters, w.health())
	}
	for _, w := range j.lists {
		s.Blocklists = append(s.Blocklists, w.health())
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	s.Outcomes = maps.Clone(j.counts)
	return s
}
