// Package tlsrpt sends SMTP TLS reports (RFC 8460): one per domain and UTC day, from the
// sums of all nodes. docs/design/sending.md gives the mechanism.
package tlsrpt

import (
	"context"
	"crypto/x509"
	"net/netip"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

const (
	maxPolicy  = 2 << 10 // bytes of policy text in a row
	detailRows = 16      // rows of a domain and day that may name hosts
	domainRows = 32      // all rows of a domain and day
)

// Resolver is the part of dns.Resolver that reports need.
type Resolver interface {
	TXT(ctx context.Context, name string) ([]string, bool, error)
	Addrs(ctx context.Context, name string) ([]netip.Addr, bool, error)
}

// Config configures a Reporter.
type Config struct {
	report.Config
	DNS Resolver
	// Roots verifies https destinations. Default: the system's roots.
	Roots *x509.CertPool
	// Forbidden reports whether an https destination's address must not be dialed.
	Forbidden func(netip.Addr) bool
}

// session is the part of a TLS session that a report shows. The JSON names are frozen.
type session struct {
	Type        string `json:"type"`
	Policy      string `json:"policy,omitempty"` // lines
	Failure     string `json:"failure,omitempty"`
	MX          string `json:"mx,omitempty"`
	SendingIP   string `json:"from,omitempty"`
	ReceivingIP string `json:"to,omitempty"`
}

type row struct {
	session
	Count int64 `json:"count"`
}

// Events returns the number of sessions.
func (r row) Events() int64 { return r.Count }

type tally = report.Tally[row]

// Reporter counts a node's TLS sessions and, on the leader, sends the reports.
type Reporter struct {
	*report.Reporter[row]
	cfg Config
}

// New returns a Reporter. The caller runs StepHourly as a job, and calls Flush at shutdown.
func New(cfg Config) *Reporter {
	r := &Reporter{cfg: cfg}
	r.Reporter = report.New(cfg.Config, report.Kind[row]{
		Name:    "tlsrpt",
		Add:     addRow,
		Request: r.lookUpDestinations,
		Upload:  r.uploadReport,
	})
	return r
}

// Observe counts a session in memory.
func (r *Reporter) Observe(s smtpclient.TLSSession) {
	one := row{session{Type: s.PolicyType, Policy: strings.Join(s.PolicyStrings, "\n"), Failure: s.Failure}, 1}
	if len(one.Policy) > maxPolicy {
		// Only whole lines are kept.
		lastEnd := strings.LastIndexByte(one.Policy[:maxPolicy], '\n')
		one.Policy = one.Policy[:max(0, lastEnd)]
	}
	if s.Failure != "" {
		one.MX = s.MXHost
		one.SendingIP = s.SendingIP
		one.ReceivingIP = s.ReceivingIP
	}
	r.Count(s.Domain, one)
}

// addRow adds one to rows, and reports whether it had room. A domain with many different
// failures loses their host names and addresses first, so that the totals stay right.
func addRow(rows []row, one row, grow bool) ([]row, bool) {
	same := func(r row) bool { return r.session == one.session }
	if len(rows) >= detailRows && !slices.ContainsFunc(rows, same) {
		one.MX = ""
		one.SendingIP = ""
		one.ReceivingIP = ""
	}
	if i := slices.IndexFunc(rows, same); i >= 0 {
		rows[i].Count += one.Count
		return rows, true
	}
	if !grow || len(rows) >= domainRows {
		return rows, false
	}
	return append(rows, one), true
}
