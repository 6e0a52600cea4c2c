package faults

import (
	"io"
	"log/slog"
	"time"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab/disk"
)

// Options configures a run.
type Options struct {
	Bin        string        // the altmail to run
	Dir        string        // where everything is kept; must be empty
	Seed       uint64        // seeds all random choices
	Duration   time.Duration // rounds begin until it is over
	Round      time.Duration // fault time per round; 0 is 20 s
	Nodes      int           // 0 is 3
	Accounts   int           // 0 is 3
	Faults     []string      // kinds; empty: all that the machine supports
	Plain      bool          // use loopback, not a simulated network
	NoDisks    bool          // skip disk faults and the cost of FUSE
	Nordic     bool          // wires like Stockholm, Oslo, Helsinki
	Sites      bool          // the nodes name these three sites in turn
	Unlimited  bool          // links have no limit; otherwise the seed chooses their rate and queue
	Heal       time.Duration // for a cluster to be healthy again; 0 is 2 min
	Rules      string        // of unsynced directory operations: posix, loose, ext4; none: by the seed
	LogEntries int           // entries a log keeps; 0 is 256
	Erase      time.Duration // how soon deleted mail leaves the disks; 0 is 2 min
	Think      time.Duration // mean pause of a client; 0 is 150 ms
	Progress   io.Writer     // receives one line per round
	Log        *slog.Logger
}

// Result is the outcome of a run. Fields are never removed or renamed.
type Result struct {
	Seed       uint64            `json:"seed"`
	Rounds     int               `json:"rounds"`
	Seconds    float64           `json:"seconds"`
	Answered   int               `json:"answered"`
	Refused    int               `json:"refused"`
	Unknown    int               `json:"unknown"`
	Faults     map[string]int    `json:"faults"`
	Left       []string          `json:"left_out,omitempty"` // kinds this machine does not allow, and why
	Dir        string            `json:"dir,omitempty"`      // holds the evidence of a failure
	Violations []check.Violation `json:"violations,omitempty"`
	Failure    string            `json:"failure,omitempty"` // any failure other than a violation
}

// Held reports whether every promise was kept.
func (r *Result) Held() bool { return len(r.Violations) == 0 && r.Failure == "" }

const (
	settleTime = 30 * time.Second // for handoffs and IDLE notifications to arrive
	keepRows   = 60               // messages of a mailbox that live on into the next round
)

var diskRules = map[string]disk.Rules{"posix": disk.POSIX, "loose": disk.Loose, "ext4": disk.Ext4}

// KindNames are the names of all kinds of faults.
func KindNames() []string {
	var out []string
	for _, k := range faultKinds() {
		out = append(out, k.name)
	}
	return out
}

// findObstacle returns why a run cannot play a kind of fault, or "" if it can.
func (o *Options) findObstacle(k kind) string {
	switch {
	case k.lan && o.Plain:
		return "no network of namespaces"
	case k.disk && o.NoDisks:
		return "no disks of our own"
	case k.sites && !o.Sites:
		return "the nodes name no sites"
	case k.allVote && o.Sites:
		return "with sites, not every node votes"
	}
	return ""
}
