package importjob

import (
	"sync"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore"
)

// JobName is the name of the Runner's job.
const JobName = "imports"

const (
	// faultsToWarn is the number of attempts without progress from which a fault is a condition.
	faultsToWarn = 3
	// unreachedToNote is the number of accounts in a row that must fail to connect for a condition.
	unreachedToNote = 3
)

var (
	importsFailing = condition.Define(condition.Kind{
		Code:     "imports_failing",
		Severity: condition.Warning,
		Meaning:  "A customer's import keeps failing, and neither the account nor the old server is the reason.",
		Remedy:   "Read the reason on that node with `journalctl -u altmail -g job=imports`.",
	})
	// Users can cause this one, so it is no warning.
	importsUnreachable = condition.Define(condition.Kind{
		Code:     "imports_unreachable",
		Severity: condition.Note,
		Meaning:  "The last imports of three accounts have reached no server. A firewall may block them.",
		Remedy:   "Let that node connect to ports 993 and 143. The note ends when an import reaches a server, as after `altmail account import-job start`.",
	})
)

// health is what the operator learns about a Runner. It is safe for concurrent use.
type health struct {
	mu      sync.Mutex
	active  map[mailstore.AccountID]activeImport
	workers int
	// unreached has some accounts that failed to connect since the last connection.
	unreached map[mailstore.AccountID]bool
}

type activeImport struct{ isPaused, isFailing bool }

func (h *health) noteImport(id mailstore.AccountID, r *record) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !r.IsActive() {
		delete(h.active, id)
		return
	}
	if h.active == nil {
		h.active = map[mailstore.AccountID]activeImport{}
	}
	h.active[id] = activeImport{
		isPaused:  r.State == Paused,
		isFailing: r.Reason == ReasonFault && r.Work.Attempts >= faultsToWarn,
	}
}

func (h *health) noteWorkers(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.workers = n
}

func (h *health) noteConnection(id mailstore.AccountID, reached bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if reached || h.unreached == nil {
		h.unreached = map[mailstore.AccountID]bool{}
	}
	if !reached && len(h.unreached) < unreachedToNote {
		h.unreached[id] = true
	}
}

func (h *health) forgetImports() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.active = nil
	h.workers = 0
	h.unreached = nil
}

// Stats count the active imports. They are zero at a node that does not run the job.
type Stats struct{ Working, Waiting, Paused int }

// ReadStats returns the counts as of the last Step.
func (r *Runner) ReadStats() Stats {
	h := &r.health
	h.mu.Lock()
	defer h.mu.Unlock()
	s := Stats{Working: h.workers}
	for _, a := range h.active {
		if a.isPaused {
			s.Paused++
		}
	}
	s.Waiting = max(0, len(h.active)-s.Paused-s.Working)
	return s
}

// ListConditions returns this node's lines of cluster status.
func (r *Runner) ListConditions() (out []condition.Condition) {
	h := &r.health
	h.mu.Lock()
	defer h.mu.Unlock()
	failing := 0
	for _, a := range h.active {
		if a.isFailing {
			failing++
		}
	}
	if failing > 0 {
		out = append(out, importsFailing.New("",
			"customers' imports keep failing there (%d); read journalctl -u altmail -g job=imports", failing))
	}
	if len(h.unreached) >= unreachedToNote {
		out = append(out, importsUnreachable.New("",
			"its last imports reached no server; check that it may connect to ports 993 and 143 (openssl s_client -connect HOST:993)"))
	}
	return out
}
