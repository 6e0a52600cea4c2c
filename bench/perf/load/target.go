package load

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
)

// TLSMode says when a connection is encrypted.
type TLSMode string

// The modes. The empty one is TLSNone.
const (
	TLSNone     TLSMode = "none"
	TLSStartTLS TLSMode = "starttls"
	TLSImplicit TLSMode = "implicit"
)

// Proto is how mail is delivered.
type Proto string

// The protocols of delivery. The empty one is SMTP.
const (
	SMTP Proto = "smtp"
	LMTP Proto = "lmtp"
)

// Delivery lists the delivery endpoints. Connections use the addresses in turn; node i
// of a cluster has address i.
type Delivery struct {
	Proto Proto    // SMTP or LMTP
	Addrs []string // host:port or unix:/path
	TLS   TLSMode
}

// IMAP lists the IMAP endpoints, which are used as in Delivery.
type IMAP struct {
	Addrs []string // host:port or unix:/path
	TLS   TLSMode
}

// Account is a mailbox owner known to the server.
type Account struct {
	Address  string // the recipient of deliveries
	User     string // login name; empty: Address
	Password string
}

func (a Account) user() string {
	if a.User != "" {
		return a.User
	}
	return a.Address
}

// Target is a server or a cluster to be measured.
type Target struct {
	Name     string // as reports call it
	Delivery Delivery
	IMAP     IMAP
	Accounts []Account
	// PIDs returns the server's processes; their descendants are counted with
	// them. Nil: no figures of CPU and memory.
	PIDs func() []int
	// DataDirs has one mail directory per node. If it is empty, disk usage is not
	// measured. Sockets and logs count too, so use the most specific directories.
	DataDirs []string
	// InsecureTLS accepts any certificate: for servers on loopback.
	InsecureTLS bool
	// Nodes can be killed by Failover; nil elsewhere.
	Nodes Nodes
	// DKIM holds the TXT records, by name, of the keys that sign submitted mail.
	DKIM map[string]string `json:"-"`
}

// Nodes kills and starts the nodes of a target. Node i answers at address i of
// Delivery.
type Nodes interface {
	// Leader returns the node whose failure interrupts the account's writes.
	Leader(ctx context.Context, a Account) (int, error)
	// Kill ends a node at once, as kill -9 does.
	Kill(node int) error
	// Restart starts a node that was killed and returns once it is complete.
	Restart(ctx context.Context, node int) error
}

// Options are common to all workloads.
type Options struct {
	Connections int           // Open at the same time. Default: 1.
	Duration    time.Duration // how long to measure; 0 means until Count
	Count       int           // operations to measure; 0 means until Duration
	Warmup      time.Duration // unmeasured load before the run
	// Rate is the number of operations started per second across all connections.
	// Latency counts from the due time and includes any wait for a free connection, so
	// server stalls remain visible. With 0, each connection starts an operation when the
	// previous one completes.
	Rate float64
	// Progress is called about twice a second from another goroutine.
	Progress func(Progress)
}

// Progress is the progress of a workload.
type Progress struct {
	Work    string
	Warming bool
	Done    int64
	Total   int64 // 0: not known
	Errors  int64
	Seconds float64
}

// DeliverOptions configures Deliver.
type DeliverOptions struct {
	Options
	Source corpus.Source
	// PoolBytes bounds the messages made before the clock starts; later ones
	// repeat them under other Message-IDs. 0: 128 MiB.
	PoolBytes int
	From      string // envelope sender; empty: one at example.org
	BDAT      bool   // RFC 3030 CHUNKING instead of DATA
	// FirstAccount and Accounts choose recipients: connection c delivers to
	// Accounts[FirstAccount + (c + n·Connections) mod Accounts] in turn.
	// 0 Accounts: all.
	FirstAccount, Accounts int
}

// AppendOptions configures Append.
type AppendOptions struct {
	Options
	Source    corpus.Source
	PoolBytes int    // as in DeliverOptions
	Mailbox   string // empty: INBOX
	Flags     string // inside the parentheses; empty: none
}

// StoreOptions configures Store. The mailboxes must hold messages (Fill).
type StoreOptions struct {
	Options
	Mailbox string // empty: INBOX
	// SameAccount makes all connections change one mailbox. Otherwise each uses the
	// account with its index.
	SameAccount bool
	Silent      bool // FLAGS.SILENT
}

// ReadOptions configures Read.
type ReadOptions struct {
	Mailbox string // empty: INBOX
	Account int    // index in Target.Accounts
	Node    int    // index in IMAP.Addrs
	// Repeat is how often each workload is done, the first time included. Default: 5.
	Repeat int
	// Patience is the time after which a workload is no longer repeated. The second run
	// always happens. 0: no limit.
	Patience time.Duration
	// Connections is the number of concurrent readers in "body-all". Each reads the
	// whole mailbox. 0: 1.
	Connections int
	// Random is how many single messages "body-random" fetches. Default: 500.
	Random int
	// Works names what to do, in order; none: ReadWorks.
	Works []string
	// Word is what the searches look for; empty: one that the corpus has.
	Word     string
	Timeout  time.Duration // For one command. Default: 10 minutes.
	Progress func(Progress)
}

// ReadWorks lists the default workloads of Read in order.
var ReadWorks = []string{
	"select", "flags", "envelope", "bodystructure", "headers",
	"search-subject", "search-from", "search-text", "search-body", "body-random", "body-all",
}

// IdleOptions configures Idle: message after message is delivered at address
// DeliverNode and awaited by an IDLE at IMAP address IMAPNode.
type IdleOptions struct {
	Options // Connections, Rate: of deliveries
	Source  corpus.Source
	// DeliverNode and IMAPNode are indexes in Delivery.Addrs and IMAP.Addrs.
	DeliverNode, IMAPNode int
	Mailbox               string        // empty: INBOX
	Timeout               time.Duration // An EXISTS later than this is missed. Default: 10 s.
}

// IdleMemoryOptions configures IdleMemory.
type IdleMemoryOptions struct {
	Connections int // 0: 1000
	Mailbox     string
	Settle      time.Duration // Waited before each measurement. Default: 2 s.
	Progress    func(Progress)
}

// IdleCrowdOptions configures IdleCrowd.
type IdleCrowdOptions struct {
	IdleMemoryOptions
	Source  corpus.Source
	Rounds  int           // Messages to every account. Default: 3.
	Timeout time.Duration // An EXISTS later than this is missed. Default: 10 s.
}

// LoginOptions configures Login.
type LoginOptions struct {
	Options
	Plain bool // AUTHENTICATE PLAIN instead of LOGIN
}

// FailoverOptions configures Failover.
type FailoverOptions struct {
	Kills   int // 0: 10
	Source  corpus.Source
	Probes  int           // Writers at every survivor. Default: 2.
	Timeout time.Duration // A kill not survived within it is an error. Default: 30 s.
	// Pause is how long all nodes work together before each kill. Default: 1 s.
	Pause    time.Duration
	Progress func(Progress)
}

// FillOptions configures Fill.
type FillOptions struct {
	Count       int
	Source      corpus.Source
	Mailbox     string // with Append; empty: INBOX
	Account     int
	Connections int  // 0: 4
	Append      bool // by IMAP instead of delivery
	Progress    func(Progress)
}

// ErrTarget indicates an invalid Target or invalid options, not a server failure.
var ErrTarget = errors.New("cannot be measured so")

func badTarget(format string, a ...any) error {
	return fmt.Errorf("%w: %s", ErrTarget, fmt.Sprintf(format, a...))
}
