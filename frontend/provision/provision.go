// Package provision holds the rules for accounts, addresses and aliases, and Sieve
// scripts. The admin API and ManageSieve both call it; it depends on no protocol.
//
// The methods of [Service] read linearizably. Their errors match those of mailstore and
// cluster. Errors and notes are sentences for the operator, or for the user if the method takes
// an account's id.
package provision

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// These timeouts bound one call. A new account in a new domain takes about ten commits and read
// indexes; locking an account handles each of its messages.
const (
	callTimeout = 10 * time.Second
	addTimeout  = time.Minute
	lockTimeout = 60 * time.Second
)

// Service applies the rules to a cluster. It is safe for concurrent use.
type Service struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Clients *session.Cluster
	Domains *domain.Service
	Audit   *audit.Log
	Trace   *trace.Recorder
	// Fair, if set, charges accounts for their archives.
	Fair *fairshare.Scheduler
	Log  *slog.Logger

	// Policy returns the current settings for accounts. If it is nil, they are zero.
	Policy func() Policy
	// SyncPolicy, if set, returns when Policy reflects all acknowledged changes of settings.
	SyncPolicy func(context.Context) error
	// Clock returns the cluster's time, which ignores clock jumps (H21), and its incarnation, which a
	// restore or recovery changes. If it is nil, the wall clock is used.
	Clock func() (now time.Time, incarnation string)
	// WallClock, if set, returns this node's time, which is ahead of Clock after a long outage.
	WallClock func() time.Time
	// Relay, if set, signs a warning and queues it for an account's outside targets, once for each op.
	// No limit stops it, so it is not for notices that a user can cause at will.
	Relay func(ctx context.Context, op cluster.OpID, a *lookup.Account, raw []byte, to []string) error
	// ListRedirects, if set, returns where an account's Sieve script would redirect a notice.
	ListRedirects func(context.Context, *lookup.Account, *commit.Message) ([]string, error)
	// Alert mails the operator at Policy.Contact, once for each op. It is needed if there is one.
	Alert func(ctx context.Context, op cluster.OpID, contact, subject, text string) error
	// FindPage, if set, returns the address of the users' page, or an error if that is off.
	FindPage func() (string, error)
	// ExportAccess, if set, returns the account's app passwords and logins, for its export.
	ExportAccess func(*lookup.Account, ExportLimit) (any, error)
	// ExportPayments, if set, returns the account's payments and subscriptions, for its export.
	ExportPayments func(*lookup.Account) (any, error)
	// SweepPayments, if set, applies the payments that could not be applied before. Each sweep begins with it.
	SweepPayments func(context.Context) error

	changed     atomic.Bool // whether the directory has changed since the last sweep
	heartbeat   atomic.Pointer[knownHeartbeat]
	replacedOps sync.Map // see queueNotice; emptied when a sweep has left nothing to repeat
	archives    archives
	summary     erasureSummary
	deferrals   deferrals
}

// FindTheft returns a number that changes when a node is evicted as stolen. Its thief can read
// the secrets that were stored before.
func (s *Service) FindTheft() (uint32, error) {
	if s.Domains.StolenEpoch == nil {
		return 0, nil
	}
	return s.Domains.StolenEpoch()
}
