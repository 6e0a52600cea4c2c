// Package publish keeps the provider's changing records in DNS, by dynamic updates: the addresses
// and TLSA records of the mail host, the DKIM keys and the id of the MTA-STS policy.
//
// Only the directory's leader writes. No delivery or login waits for this package, and its
// failures are conditions. docs/design/dns.md has the design.
package publish

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/dns/update"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/failover"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// recordTTL is the TTL of new sets, and the highest one of addresses, in seconds.
	recordTTL = 60
	// compareEvery is the time between two comparisons with the primary while nothing changes.
	compareEvery = time.Minute
	// retryAfter is the shortest pause after a comparison that has found a fault.
	retryAfter = 3 * time.Second
	// failureGrace is how long updates may fail without a warning, and lagGrace how long a
	// secondary may lag.
	failureGrace = 10 * time.Second
	lagGrace     = 30 * time.Second
	// syncTimeout bounds a read index.
	syncTimeout = 5 * time.Second
)

// Observer watches the health of the nodes. failover.Watcher implements it.
type Observer interface {
	Observe(context.Context, failover.Cluster)
	ReadReport() failover.Report
}

// Config connects a Publisher to its node. The functions are called at the time of use.
type Config struct {
	Domains  *domain.Service
	Observer Observer
	Log      *slog.Logger
	Peers    cluster.Peers
	Groups   cluster.Groups
	// Incarnation is the cluster's id, which changes with a restore or recovery.
	Incarnation string
	// CertificateKeys returns the keys for TLSA records.
	CertificateKeys func(context.Context) (domain.Certificates, error)
	// Dial connects to the primary.
	Dial update.Dialer
}

// Publisher is one node's part in the updates. It is safe for concurrent use.
type Publisher struct {
	cfg      Config
	observed job.Signal
	// relayedSince is when this node last missed the primary while another reached it, or nil.
	relayedSince atomic.Pointer[time.Time]
}

// New returns a Publisher, and registers it with cfg.Peers. It does nothing until Enable has been
// called on some node.
func New(cfg Config) *Publisher {
	p := &Publisher{cfg: cfg, observed: job.NewSignal()}
	cfg.Peers.Handle(cluster.MethodDNSRelay, p.serveRelay)
	return p
}

// These are the parts of the records. Each may be in a zone of its own. The values are frozen.
const (
	partAddresses = "addresses"
	partTLSA      = "tlsa"
	partDKIM      = "dkim"
	partPolicy    = "mta-sts"
)

var allParts = []string{partAddresses, partTLSA, partDKIM, partPolicy}

// stateRecord names the record that holds state.
const stateRecord = "dns/updates"

// state is all that the cluster stores about updates. docs/formats/mailstore.md describes the
// fields. The JSON names are frozen.
type state struct {
	// Version rises with each command, so that the results of earlier settings are discarded.
	Version     uint64            `json:"version,omitempty"`
	Primary     netip.AddrPort    `json:"primary,omitzero"` // zero while updates are off
	Key         update.Key        `json:"key,omitzero"`
	Incarnation string            `json:"incarnation,omitempty"`
	Domain      string            `json:"domain,omitempty"`
	MailHost    string            `json:"mail_host,omitempty"`
	Zones       map[string]string `json:"zones,omitempty"` // by part; the others are the operator's
	NoTLSA      bool              `json:"no_tlsa,omitempty"`

	// These three outlast Disable.
	KeyDigest []byte   `json:"key_digest,omitempty"` // SHA-256 of the secret
	Theft     uint32   `json:"theft,omitempty"`      // domain.Service.FindTheft when the key was stored
	OwnTLSA   []string `json:"own_tlsa,omitempty"`   // digests of the cluster's keys, oldest first

	Addresses addressResults `json:"addresses,omitzero"`
	Keys      keyResults     `json:"keys,omitzero"`
}

func (p *Publisher) readState() (state, error) {
	return lookup.ReadRecord[state](p.cfg.Domains.Lookup, stateRecord)
}

// syncState is readState after a read index.
func (p *Publisher) syncState(ctx context.Context) (state, error) {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := p.cfg.Domains.Lookup.SyncDirectory(ctx); err != nil {
		return state{}, err
	}
	return p.readState()
}

// storeResults edits the record, unless a command has changed it since st was read.
func (p *Publisher) storeResults(ctx context.Context, st state, edit func(*state)) error {
	return commit.ChangeRecord(ctx, p.cfg.Domains.Commit, stateRecord, func(now *state) error {
		if now.Version == st.Version {
			edit(now)
		}
		return nil
	})
}

// explainPause returns why the updates wait for the operator, or "".
func (p *Publisher) explainPause(st state) string {
	provider := p.cfg.Domains.DescribeProvider()
	switch {
	case !st.Primary.IsValid():
		return ""
	case st.Incarnation != p.cfg.Incarnation:
		return "the cluster was restored or recovered, and a former node may still run"
	case st.Domain != provider.Domain || st.MailHost != provider.MailHost:
		return "provider.domain or provider.mail_host has changed"
	}
	return ""
}

func (p *Publisher) isActive(st state) bool { return st.Primary.IsValid() && p.explainPause(st) == "" }

var errNotWriter = errors.New("this node could not confirm that it may still update DNS")

// applyChanges sends one update, if any change is needed. The read index comes after the sets were
// read. So whatever a later leader writes is newer than they are, and fails their prerequisites.
func (p *Publisher) applyChanges(ctx context.Context, st state, part string, changes []update.Change) error {
	if !slices.ContainsFunc(changes, update.Change.IsNeeded) {
		return nil
	}
	now, err := p.syncState(ctx)
	if err != nil {
		return errors.Join(errNotWriter, err)
	}
	if now.Version != st.Version || !p.isActive(now) || !cluster.LeadsDirectory(p.cfg.Groups) {
		return errNotWriter
	}
	if err := p.newPrimary(st).Apply(ctx, st.Zones[part], changes...); err != nil {
		return err
	}
	p.cfg.Log.Info("updated DNS", "part", part, "zone", st.Zones[part])
	return nil
}

func newHeader(name string, kind uint16, ttl uint32) wire.RR_Header {
	return wire.RR_Header{Name: wire.Fqdn(name), Rrtype: kind, Class: wire.ClassINET, Ttl: ttl}
}

// findTTL returns the TTL of a set, or that for a new one.
func findTTL(set update.Set) uint32 {
	if len(set.Records) == 0 {
		return recordTTL
	}
	return set.Records[0].Header().Ttl
}

// fault is the leader's memory of something that may keep failing.
type fault struct {
	since time.Time // zero while it works
}

// noteProblem records the result of an attempt, which is "" for a success. It returns the text for
// the status. That stays as it is stored until the problem has lasted for grace.
func (f *fault) noteProblem(problem, stored string, grace time.Duration) string {
	if problem == "" {
		f.since = time.Time{}
		return ""
	}
	if f.since.IsZero() {
		f.since = time.Now()
	}
	if time.Since(f.since) < grace {
		return stored
	}
	return problem
}

// choosePause returns the time until the next attempt. It grows with the age of the fault.
func (f *fault) choosePause() time.Duration {
	if f.since.IsZero() {
		return compareEvery
	}
	return min(max(time.Since(f.since)/10, retryAfter), compareEvery)
}

func describeError(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
