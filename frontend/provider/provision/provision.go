// Package provision holds the rules for accounts: their addresses, plans and sign-up, non-payment,
// closing, erasure and preservation, and the notices about these. [Rules] lists one type for each
// subject. The admin API, the user's page, billing and the sweep call them; they depend on no protocol.
//
// The methods read linearizably. Their errors match those of mailstore and
// cluster. Errors and notes are sentences for the operator, or for the user if the method takes
// an account's id.
package provision

import (
	"log/slog"
	"time"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/sieve/delivery"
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

// Config holds what the rules need from a node.
type Config struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Clients *session.Cluster
	Domains *domain.Service
	Audit   *audit.Log
	Trace   *trace.Recorder
	Log     *slog.Logger
	// Settings may be zero. New sets its Lookup.
	Settings Settings
	// Sieve finds the targets to which an account redirects a notice, Keys signs the notice for them,
	// and Queue sends it.
	Sieve *delivery.Runner
	Keys  *sign.Keys
	Queue *queue.Runner
}

// Rules holds the rules of a cluster by subject. Each uses only those before it, and is safe for
// concurrent use.
type Rules struct {
	// These are as in Config.
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Domains *domain.Service
	Log     *slog.Logger

	Settings      *Settings
	Directory     *Directory
	Notifier      *Notifier
	Plans         *Plans
	Broadcasts    *Broadcasts
	Terms         *TermsService
	Addresses     *Addresses
	Accounts      *Accounts
	SignUps       *SignUps
	Preservations *Preservations
	Closures      *Closures
	Mailboxes     *Mailboxes
	Tracer        *Tracer
}

// New returns the rules of a cluster.
func New(c Config) *Rules {
	r := &Rules{Lookup: c.Lookup, Commit: c.Commit, Domains: c.Domains, Log: c.Log}
	r.Settings = &c.Settings
	r.Settings.Lookup = c.Lookup
	r.Directory = &Directory{Lookup: c.Lookup, Commit: c.Commit, Clients: c.Clients, Audit: c.Audit, Log: c.Log}
	r.Notifier = &Notifier{
		Lookup:   c.Lookup,
		Commit:   c.Commit,
		Domains:  c.Domains,
		Log:      c.Log,
		Sieve:    c.Sieve,
		Keys:     c.Keys,
		Queue:    c.Queue,
		Settings: r.Settings,
	}
	r.Plans = &Plans{Lookup: c.Lookup, Commit: c.Commit, Settings: r.Settings, Directory: r.Directory}
	r.Broadcasts = &Broadcasts{
		Lookup:    c.Lookup,
		Commit:    c.Commit,
		Log:       c.Log,
		Settings:  r.Settings,
		Directory: r.Directory,
		Notifier:  r.Notifier,
		Plans:     r.Plans,
	}
	r.Terms = &TermsService{
		Lookup:    c.Lookup,
		Commit:    c.Commit,
		Settings:  r.Settings,
		Directory: r.Directory,
		Notifier:  r.Notifier,
		Plans:     r.Plans,
	}
	r.Addresses = &Addresses{
		Lookup:    c.Lookup,
		Commit:    c.Commit,
		Domains:   c.Domains,
		Log:       c.Log,
		Settings:  r.Settings,
		Directory: r.Directory,
	}
	r.Accounts = &Accounts{
		Lookup:    c.Lookup,
		Commit:    c.Commit,
		Settings:  r.Settings,
		Directory: r.Directory,
		Terms:     r.Terms,
		Addresses: r.Addresses,
	}
	r.SignUps = &SignUps{
		Lookup:    c.Lookup,
		Commit:    c.Commit,
		Log:       c.Log,
		Settings:  r.Settings,
		Directory: r.Directory,
		Plans:     r.Plans,
		Addresses: r.Addresses,
		Accounts:  r.Accounts,
	}
	r.Preservations = &Preservations{Lookup: c.Lookup, Commit: c.Commit, Settings: r.Settings, Directory: r.Directory}
	r.Closures = &Closures{
		Lookup:        c.Lookup,
		Commit:        c.Commit,
		Settings:      r.Settings,
		Directory:     r.Directory,
		Notifier:      r.Notifier,
		Plans:         r.Plans,
		Terms:         r.Terms,
		Preservations: r.Preservations,
	}
	r.Mailboxes = &Mailboxes{Lookup: c.Lookup, Commit: c.Commit, Settings: r.Settings, Directory: r.Directory}
	r.Tracer = &Tracer{Lookup: c.Lookup, Commit: c.Commit, Trace: c.Trace, Directory: r.Directory}
	return r
}
