package provision

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Directory finds and changes accounts as the caller may see them, and ends their connections.
type Directory struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Clients *session.Cluster
	Audit   *audit.Log
	Log     *slog.Logger
}

// Find resolves an address and then writes the audit record if the call's rule requires
// one in advance.
func (s *Directory) Find(ctx context.Context, address string) (lookup.AccountInfo, error) {
	i, err := s.Resolve(ctx, address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	return i, audit.About(ctx, i.ID, address)
}

// CheckMajority brings the directory up to date. It detects a missing majority early, even
// if the rest of the call may take longer.
func (s *Directory) CheckMajority(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.Lookup.SyncDirectory(ctx)
}

type expectedAccountKey struct{}

// ExpectAccount returns the context for a call that is meant for the account with an id, as
// mailstore.AccountID prints it. In that call, Resolve returns mailstore.ErrNotPermitted for an
// address of another account. An empty id expects nothing.
func ExpectAccount(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, expectedAccountKey{}, id)
}

// Resolve returns the account of an address linearizably, regardless of status. Every call that
// names an account by an address goes through it. For a token it knows no private alias; see ForToken.
func (s *Directory) Resolve(ctx context.Context, address string) (lookup.AccountInfo, error) {
	if !strings.Contains(address, "@") {
		return lookup.AccountInfo{}, mailstore.NewError(mailstore.ErrNoAddress,
			"name the account by a whole address, like anna@example.org")
	}
	if err := s.CheckMajority(ctx); err != nil {
		return lookup.AccountInfo{}, err
	}
	i, err := s.findAccount(ctx, address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return lookup.AccountInfo{}, mailstore.NewError(err, "no account has the address %s", address)
	}
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	if expected, _ := ctx.Value(expectedAccountKey{}).(string); expected != "" && expected != i.ID.String() {
		return lookup.AccountInfo{}, mailstore.NewError(mailstore.ErrNotPermitted,
			"%s now belongs to the account %v, but the command began with the account %s; "+
				"name that account by another address; altmail account list --json shows the ids",
			address, i.ID, expected)
	}
	return i, nil
}

// Open resolves an address to its account, with all acknowledged changes applied.
func (s *Directory) Open(ctx context.Context, address string) (*lookup.Account, error) {
	i, err := s.Find(ctx, address)
	if err != nil {
		return nil, err
	}
	a, err := s.Lookup.Open(ctx, i.ID)
	if err != nil {
		return nil, err
	}
	return a, a.Sync(ctx)
}

// OpenSending opens an account and reads its sending state linearizably.
func (s *Directory) OpenSending(ctx context.Context, id mailstore.AccountID) (*lookup.Account, lookup.Sending, error) {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return nil, lookup.Sending{}, err
	}
	if err := a.Sync(ctx); err != nil {
		return a, lookup.Sending{}, err
	}
	sending, err := a.Sending(time.Now())
	return a, sending, err
}

// WithAccount runs f on the account of an address.
func (s *Directory) WithAccount(
	ctx context.Context, address string, f func(context.Context, mailstore.AccountID) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := s.Find(ctx, address)
	if err != nil {
		return err
	}
	return f(ctx, i.ID)
}

// changeAndDisconnect is like WithAccount with the given timeout. It also closes the account's
// connections, even if the outcome of the change is unknown.
func (s *Directory) changeAndDisconnect(
	ctx context.Context, address string, timeout time.Duration, f func(context.Context, mailstore.AccountID) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	i, err := s.Find(ctx, address)
	if err != nil {
		return err
	}
	err = f(ctx, i.ID)
	if err == nil || errors.Is(err, cluster.ErrUnavailable) {
		s.disconnect(context.WithoutCancel(ctx), i.ID) // it has a time limit of its own
	}
	return err
}

// disconnect ends the connections of an account, on all nodes.
func (s *Directory) disconnect(ctx context.Context, a mailstore.AccountID) {
	_, silent, err := s.Clients.Kick(ctx, cluster.NodeID{}, session.Filter{Account: a})
	if err != nil || len(silent) > 0 {
		s.Log.Warn(
			"could not close all connections of a changed account; use altmail session kick",
			"account", a, "silent", len(silent), "err", err)
	}
}

// Disconnect ends the connections of an account on all nodes, even if ctx has ended.
func (s *Directory) Disconnect(ctx context.Context, a mailstore.AccountID) {
	s.disconnect(context.WithoutCancel(ctx), a)
}

// changeAccount is commit.Writer.ChangeAccount. If the account's clients lose or regain rights, or its
// name changes, it also ends their connections, even if the outcome is unknown.
func (s *Directory) changeAccount(ctx context.Context, id mailstore.AccountID, edit func(*commit.AccountChange) error) error {
	disconnect := false
	err := s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		disconnect = false
		if err := edit(c); err != nil {
			return err
		}
		before := c.Info.Step
		after := c.Terms.FindStep()
		isRestricted := before >= lookup.StepReadOnly || after >= lookup.StepReadOnly
		isRenamed := c.Main != ""
		disconnect = isRenamed || (before != after && isRestricted)
		return nil
	})
	if disconnect && !errors.Is(err, mailstore.ErrExists) {
		s.disconnect(context.WithoutCancel(ctx), id)
	}
	return err
}

func (s *Directory) isPostmaster(id mailstore.AccountID) bool {
	t, err := s.Lookup.Postmaster()
	// In doubt it is, because that answer restricts nobody.
	return t.Account == id || (err != nil && !errors.Is(err, mailstore.ErrNoAddress))
}

// openOwn opens an account for its user, with the directory up to date.
func (s *Directory) openOwn(ctx context.Context, id mailstore.AccountID) (*lookup.Account, lookup.AccountInfo, error) {
	if err := s.CheckMajority(ctx); err != nil {
		return nil, lookup.AccountInfo{}, err
	}
	i, err := s.Lookup.AccountByID(id)
	if err != nil {
		return nil, lookup.AccountInfo{}, err
	}
	if i.Status != lookup.Active {
		return nil, lookup.AccountInfo{}, errDisabled
	}
	a, err := s.Lookup.Open(ctx, id)
	return a, i, err
}

// changeOwn changes an account for its user, if its state allows changes.
func (s *Directory) changeOwn(ctx context.Context, id mailstore.AccountID, edit func(*commit.AccountChange) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		if c.Info.Status != lookup.Active {
			return errDisabled
		}
		if c.Info.Step >= lookup.StepReadOnly {
			return errReadOnly
		}
		return edit(c)
	})
}

func (s *Directory) readTerms(ctx context.Context, id mailstore.AccountID) (lookup.Terms, error) {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return lookup.Terms{}, err
	}
	return a.ReadTerms()
}

// BeginAudit returns a context whose first change of the directory gets a record in the audit log.
func (s *Directory) BeginAudit(ctx context.Context, id mailstore.AccountID, verb, detail string) context.Context {
	if s.Audit != nil {
		ctx, _ = s.Audit.Begin(ctx, audit.WithChange, audit.Event{
			Verb:    verb,
			Account: id,
			Object:  id.String(),
			Detail:  detail,
		})
	}
	return ctx
}

// isInterruption reports whether an error passes by itself, so that the work should be repeated.
func isInterruption(ctx context.Context, err error) bool {
	if ctx.Err() != nil {
		return true
	}
	return errors.Is(err, cluster.ErrUnavailable) && !errors.Is(err, commit.ErrDeferred)
}
