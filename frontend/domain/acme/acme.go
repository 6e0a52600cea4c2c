// Package acme obtains and renews the cluster's certificates (RFC 8555).
//
// Keys, certificates and open orders are sealed records of the directory. Its leader
// orders, every node answers challenges and serves all certificates, and a new leader
// finishes the orders of the former one. Each name has its own certificate, so that one
// failing name spoils no other. All certificates have the same key, for DANE.
package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Settings are the cluster's settings that matter to certificates.
type Settings struct {
	Directory string // URL of the authority's directory, or empty to order nothing
	Contact   string // a mail address, or empty
	Domain    string // the provider's, or empty if there are no shared names
	MailHost  string
	// ExtraHosts are further names of MailHost. They share the limits of customers' names, so that
	// those that keep failing cannot use up the orders that the mail host needs.
	ExtraHosts []string
}

// Node is what a node publishes about itself. Its JSON form is stored.
type Node struct {
	Host      string       `json:"host"`
	Addresses []netip.Addr `json:"addresses,omitempty"` // if empty, those that DNS has for Host
	HTTP      bool         `json:"http,omitempty"`      // it answers HTTP-01
	ALPN      bool         `json:"alpn,omitempty"`      // it answers TLS-ALPN-01
	// FileKey is the SHA-256 digest of the public key in its certificate file, if it has one.
	FileKey []byte `json:"file_key,omitempty"`
}

// Config connects a Manager to its node. The functions are called at the time of use.
type Config struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Ring   *keyring.Ring
	Log    *slog.Logger

	// Own is the node's own certificate, for the name Host. HasFile is set if it is from tls.cert_file.
	Own     *MailCert
	Host    string
	HasFile bool

	Settings func() Settings
	// Self is this node's id, and Describe returns its description.
	Self     string
	Describe func() Node
	// Members returns the id of each member, and whether this node hears from it.
	Members func() (map[string]bool, error)
	Groups  cluster.Groups
	// Domains reports the theft of a node, and asks name servers.
	Domains *domain.Service

	// IsTLSAPending, if set, reports whether the cluster is still publishing the record of a key.
	IsTLSAPending func(ctx context.Context, digest []byte) (bool, error)
	// Dial connects to the authority, and Roots returns its trust anchors, or nil for the system's.
	Dial  func(ctx context.Context, network, address string) (net.Conn, error)
	Roots func() (*x509.CertPool, error)
}

// Manager is one node's part in the cluster's certificates. It is safe for concurrent use.
type Manager struct {
	cfg     Config
	changed job.Signal
	leading *leader // nil unless this node leads; only Step and StopOrders use it

	keys    atomic.Pointer[parsedKeys]
	chains  *lru.Cache[string, *parsedChain]
	standIn atomic.Pointer[tls.Certificate]

	// syncing admits one read index for unknown challenges at a time, at the rate of syncs.
	syncing chan struct{}
	syncs   *rate.Limiter
}

// New returns a Manager. It serves certificates at once, and Step orders them.
func New(cfg Config) (*Manager, error) {
	chains, err := lru.New[string, *parsedChain](256)
	if err != nil {
		return nil, err
	}
	return &Manager{
		cfg:     cfg,
		changed: job.NewSignal(),
		chains:  chains,
		syncing: make(chan struct{}, 1),
		syncs:   rate.NewLimiter(10, 1),
	}, nil
}

// Notify reports a change of the directory. It does not block.
func (m *Manager) Notify() {
	m.changed.Send()
}

// tickEvery is how often Step looks for work when the directory does not change.
const tickEvery = time.Second

// Wakeups returns the channel that signals work for Step.
func (m *Manager) Wakeups() <-chan struct{} { return m.changed }

// Step publishes this node's description and, while the node leads the directory, starts the orders
// that are due. They go on after it has returned, until a later Step or StopOrders ends them.
func (m *Manager) Step(ctx context.Context) (job.Result, error) {
	// There is no backoff, because one failing name must not delay the others.
	return job.Result{Next: tickEvery}, m.runRound(ctx)
}

// StopOrders ends the work that Step has started. Open orders stay for the next leader.
func (m *Manager) StopOrders() {
	l := m.leading
	m.leading = nil
	if l != nil {
		l.cancel()
		l.jobs.Wait()
	}
}

func (m *Manager) runRound(ctx context.Context) error {
	s := m.cfg.Settings()
	st, err := m.readState()
	active := err == nil && (s.Directory != "" || st.Key != nil)
	// A file is published early, so that no TLSA record is offered in ignorance of it.
	hasFile := s.Domain != "" && m.cfg.Describe().FileKey != nil
	if active || hasFile {
		err = m.publishNode(ctx)
	}
	leads := active && cluster.LeadsDirectory(m.cfg.Groups)
	l := m.leading
	if l != nil && (!leads || l.ctx.Err() != nil || l.isObsolete(s, st)) {
		m.StopOrders()
		l = nil
	}
	if err != nil || !leads {
		return err
	}
	if l == nil {
		l, err = m.startLeader(ctx, s)
		if err != nil {
			return err
		}
		m.leading = l
	}
	// The round uses the leader's context, so that must end if the round is cancelled.
	stop := context.AfterFunc(ctx, l.cancel)
	defer stop()
	return errors.Join(l.startDueWork(), l.checkNames())
}

// listSharedNames returns the provider's names that every node serves.
func (s Settings) listSharedNames() []string {
	if s.Domain == "" {
		return nil
	}
	return append([]string{s.MailHost}, listWebNames(s.Domain)...)
}

func listWebNames(domain string) []string {
	return []string{"mta-sts." + domain, "autoconfig." + domain}
}

// listRequiredNames returns the names whose certificates the status reports one by one: the own
// names and the extra hosts.
func listRequiredNames(s Settings, nodes map[string]Node) []string {
	names := append(listOwnNames(s, nodes), s.ExtraHosts...)
	slices.Sort(names)
	return slices.Compact(names)
}

// listOwnNames returns the shared names and those of the nodes without a certificate file.
func listOwnNames(s Settings, nodes map[string]Node) []string {
	names := s.listSharedNames()
	for _, n := range nodes {
		if n.FileKey == nil {
			names = append(names, n.Host)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
