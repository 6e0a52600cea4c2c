package lookup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/state/directory"
)

// Login holds the data needed to authenticate a user. It is shared and must not be
// modified.
type Login struct {
	Account mailstore.AccountID
	Group   cluster.GroupID
	// Address is the account's main address.
	Address string
	// Version changes with the account's status, credentials or addresses. A cached
	// successful login is valid for one version.
	Version uint64
	// Verifiers are the records SCRAM can use; Checkers all of them, those
	// of imported passwords included, and Credentials their ids.
	Verifiers   []*passwd.Verifier
	Checkers    []passwd.Checker
	Credentials [][16]byte
	// Revoked means that the password does not log in; the user must choose a new one.
	// Invited means that it is also the first.
	Revoked, Invited bool
	Apps             []AppPassword
	// Lock opens the account's mail given its password; nil if the account is not
	// locked.
	Lock *Lock
}

// RecordLoginsClosed names the cluster's record that, while not empty, blocks logins after a restore
// or recovery, because clients would delete mail that the server no longer lists (H9). It holds
// the reason as a string.
const RecordLoginsClosed = "logins/held"

// CheckLoginsOpen returns mailstore.ErrLoginsClosed if logins are closed, as this node knows it.
func (r *Reader) CheckLoginsOpen() error {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return checkLoginsOpen(snap)
}

func checkLoginsOpen(snap *directory.Reader) error {
	row, _, err := snap.ClusterRecord(RecordLoginsClosed)
	if err != nil {
		return err
	}
	if len(row.Value) > 0 {
		return mailstore.ErrLoginsClosed
	}
	return nil
}

// Login returns the login data of the account with this address. The node catches up first, because
// negative answers need a read index (H8). Errors are mailstore.ErrNoAccount,
// mailstore.ErrLoginsClosed and cluster.ErrUnavailable. With mailstore.ErrSuspended, which a
// *mailstore.ClosedError matches too, it also returns the Login, so that the caller can reject a
// wrong password without revealing the account's state.
func (r *Reader) Login(ctx context.Context, user string) (*Login, error) {
	return r.LoginAt(ctx, user, r.Now())
}

// LoginAt is Login for a caller that needs only the changes acknowledged before an instant.
func (r *Reader) LoginAt(ctx context.Context, user string, since Instant) (*Login, error) {
	stale := false
	if err := r.SyncTo(ctx, cluster.Directory, since); err != nil {
		stale = r.cfg.Stale != nil && r.cfg.Stale() && errors.Is(err, cluster.ErrUnavailable)
		if !stale {
			return nil, err
		}
	}
	key, err := r.LoginAddress(user)
	if errors.Is(err, mailstore.ErrNoAccount) && stale {
		return nil, cluster.ErrUnavailable
	}
	if err != nil {
		return nil, err
	}
	h, err := r.AddressHash(key)
	if err != nil {
		return nil, err
	}
	// Each directory index has exactly one state, so data cached at this index is
	// current.
	at := r.currentState()
	if l, ok := r.logins.get(h, at); ok {
		return l, nil
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	l, err := r.readLogin(snap, h)
	if errors.Is(err, mailstore.ErrNoAccount) && stale {
		return nil, cluster.ErrUnavailable // it may exist by now
	}
	if err != nil {
		return l, err
	}
	r.logins.put(h, at, l)
	return l, nil
}

// LoginAddress returns the address key that a user name stands for, as this node
// knows it. A name without "@" gets the provider's domain if an account has it there, and otherwise
// the one domain of the operator in which an account has it. If no account has it, it gets the
// provider's domain or else one chosen by a keyed hash, so that the SCRAM salts of the short and the
// full name do not reveal whether the account exists. An invalid name is mailstore.ErrNoAccount.
// A name that several accounts have outside the provider's domain stands for none of them.
func (r *Reader) LoginAddress(user string) (string, error) {
	if local, domain, ok := address.Split(user); ok {
		_, key, err := address.ParseParts(local, domain)
		if err != nil || local == CatchAll {
			return "", mailstore.ErrNoAccount
		}
		return key, nil
	}
	provider := r.readProviderDomain()
	_, key, err := address.ParseParts(user, cmp.Or(provider, "invalid"))
	if err != nil || user == CatchAll {
		return "", mailstore.ErrNoAccount
	}
	h, err := r.AddressHash(key)
	if err != nil {
		return "", err
	}
	at := r.currentState()
	if full, ok := r.shortNames.get(h, at); ok {
		return full, nil
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	local, _, _ := address.Split(key)
	full, err := r.completeAddress(snap, local, provider)
	if err != nil {
		return "", err
	}
	r.shortNames.put(h, at, full)
	return full, nil
}

// FindLoginOwner returns the account that a user name stands for, whatever its status, or 0.
func (r *Reader) FindLoginOwner(user string) (mailstore.AccountID, error) {
	key, err := r.LoginAddress(user)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	h, err := r.AddressHash(key)
	if err != nil {
		return 0, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, _, err := findLoginAddress(snap, h)
	return row.Account, err
}

// findLoginAddress returns the row of an address that logs in. A private alias is like an unknown
// name, because the account's salt and its count of failures would show whose it is (H30).
func findLoginAddress(snap *directory.Reader, h mailstore.Hash) (directory.AddressRow, bool, error) {
	traits, _, err := snap.Traits(h)
	if err != nil {
		return directory.AddressRow{}, false, err
	}
	if traits.Private {
		return directory.AddressRow{}, false, nil
	}
	return snap.AddressByHash(h)
}

func (r *Reader) readProviderDomain() string {
	if r.cfg.ProviderDomain == nil {
		return ""
	}
	return r.cfg.ProviderDomain()
}

// completeAddress adds a domain to a local part, as LoginAddress describes. provider may be empty.
func (r *Reader) completeAddress(snap *directory.Reader, local, provider string) (string, error) {
	if provider == "" {
		key, _, err := r.searchDomains(snap, local, "")
		return key, err
	}
	own := local + "@" + provider
	h, err := r.AddressHash(own)
	if err != nil {
		return "", err
	}
	address, _, err := findLoginAddress(snap, h)
	if err != nil {
		return "", err
	}
	account, exists, err := snap.Account(address.Account)
	if err != nil {
		return "", err
	}
	// A closed account comes last, so that a sign-up that is never paid ends nobody's login.
	if exists && Step(account.Step) != StepClosed {
		return own, nil
	}
	key, owner, err := r.searchDomains(snap, local, provider)
	if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
		return "", err
	}
	if owner == 0 {
		return own, nil
	}
	return key, nil
}

// searchDomains looks for a local part in the operator's domains but one. If no account has it, the
// owner is 0 and a keyed hash chooses the domain. If several have it, it returns mailstore.ErrNoAccount.
func (r *Reader) searchDomains(snap *directory.Reader, local, except string) (key string, owner mailstore.AccountID, err error) {
	domains, _, err := r.recallDomains()
	if err != nil {
		return "", 0, err
	}
	var highest mailstore.Hash
	for _, domain := range domains {
		if domain == except {
			continue
		}
		candidate := local + "@" + domain
		h, err := r.AddressHash(candidate)
		if err != nil {
			return "", 0, err
		}
		row, ok, err := findLoginAddress(snap, h)
		if err != nil {
			return "", 0, err
		}
		switch {
		case ok && owner != 0 && owner != row.Account:
			return "", 0, mailstore.ErrNoAccount
		case ok:
			key, owner = candidate, row.Account
		case owner == 0 && bytes.Compare(h[:], highest[:]) >= 0:
			key, highest = candidate, h
		}
	}
	if key == "" {
		return "", 0, mailstore.ErrNoAccount
	}
	return key, owner, nil
}

// readLogin reads the Login for an address.
func (r *Reader) readLogin(snap *directory.Reader, h mailstore.Hash) (*Login, error) {
	// Check this first, so that unknown users get the same answer.
	if err := checkLoginsOpen(snap); err != nil {
		return nil, err
	}
	addr, ok, err := findLoginAddress(snap, h)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, mailstore.ErrNoAccount
	}
	row, ok, err := snap.Account(addr.Account)
	if err != nil {
		return nil, err
	}
	if !ok || Status(row.Status) >= Closing {
		return nil, mailstore.ErrNoAccount
	}
	if Status(row.Status) == Opening {
		return nil, errOpening
	}
	a, err := r.openAccount(snap, &row)
	if err != nil {
		return nil, err
	}
	l, err := a.readLogin(snap, row.Version)
	if err != nil {
		return nil, err
	}
	switch findStatus(&row) {
	case Reopenable:
		return a.refuseClosed(l)
	case Suspended:
		return l, mailstore.ErrSuspended
	}
	return l, nil
}

// refuseClosed returns the result of Login for a closed account. One that is concealed is unknown.
func (a *Account) refuseClosed(l *Login) (*Login, error) {
	t, err := a.ReadTerms()
	if err != nil {
		return l, err
	}
	if t.Closure.Concealed {
		return nil, mailstore.ErrNoAccount
	}
	zone, err := a.FindTimeZone()
	if err != nil {
		return l, err
	}
	return l, &mailstore.ClosedError{Erasure: t.Closure.Erasure.In(zone), Pending: t.IsPending(), Unpaid: t.OpensByPayment()}
}

// Credentials returns an account's login data from this node's state, even if logins
// are not allowed now.
func (r *Reader) Credentials(a *Account) (*Login, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, ok, err := snap.Account(a.id)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, mailstore.ErrNoAccount
	}
	return a.readLogin(snap, row.Version)
}

// FindActiveLogin returns the login data of an account as this node knows it, or nil if the account
// is suspended, closed or gone.
func (r *Reader) FindActiveLogin(id mailstore.AccountID) (*Login, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, ok, err := snap.Account(id)
	if err != nil {
		return nil, err
	}
	if !ok || findStatus(&row) != Active {
		return nil, nil
	}
	// openAccount would push the accounts in use out of the cache.
	a, err := r.unwrapKeys(snap, &row)
	if err != nil {
		return nil, err
	}
	return a.readLogin(snap, row.Version)
}

// ReadLoginVersion returns an account's Login.Version as this node knows it, or 0 if there is no such
// account. It decrypts nothing.
func (r *Reader) ReadLoginVersion(id mailstore.AccountID) (uint64, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, _, err := snap.Account(id)
	return row.Version, err
}

func (a *Account) readLogin(r *directory.Reader, version uint64) (*Login, error) {
	creds, err := r.Credentials(a.id)
	if err != nil {
		return nil, err
	}
	l := &Login{Account: a.id, Group: a.group, Address: a.address, Version: version}
	if err := l.setCredentials(a, creds); err != nil {
		return nil, err
	}
	return l, nil
}

// Check reports whether a password is one of the account's.
func (l *Login) Check(password []byte) bool {
	return slices.ContainsFunc(l.Checkers, func(c passwd.Checker) bool { return c.Check(password) })
}

// directoryAt identifies one state of the directory.
type directoryAt struct{ index, generation uint64 }

func (at directoryAt) isBefore(other directoryAt) bool {
	if at.generation != other.generation {
		return at.generation < other.generation
	}
	return at.index < other.index
}

// currentState returns the state that readers see; what they read afterwards is at least as new.
// It ignores commit.ChangeAccountRecord, because every login may call that.
func (r *Reader) currentState() directoryAt {
	return directoryAt{generation: r.generation.Load(), index: r.cfg.Directory.LastChange()}
}

// remembered caches values read from one directory state, by address hash. A new state
// empties it.
type remembered[T any] struct {
	mu sync.Mutex
	at directoryAt
	by map[mailstore.Hash]T
}

// maxRemembered bounds the values of one cache, which take about a KiB each.
const maxRemembered = 4096

func (c *remembered[T]) get(h mailstore.Hash, at directoryAt) (v T, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.at != at {
		return v, false
	}
	v, ok = c.by[h]
	return v, ok
}

func (c *remembered[T]) put(h mailstore.Hash, at directoryAt, v T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at.index == 0 || at.isBefore(c.at) {
		return // the index is unreadable or outdated
	}
	if c.by == nil || c.at != at || len(c.by) >= maxRemembered {
		c.at = at
		c.by = map[mailstore.Hash]T{}
	}
	c.by[h] = v
}

// setCredentials opens an account's credential rows and adds them to l.
func (l *Login) setCredentials(a *Account, creds []directory.CredentialRow) error {
	for i := range creds {
		c := &creds[i]
		if len(c.Label) > 0 {
			p, err := a.openAppPassword(c)
			if err != nil {
				return err
			}
			l.Apps = append(l.Apps, p)
			continue
		}
		l.Revoked = c.Scope != ""
		l.Invited = c.Scope == ScopeInvited
		text, err := a.keys.OpenVerifier(c.ID[:], c.Verifier)
		if err != nil {
			return err
		}
		check, lock, err := parseCredential(a.id, text)
		if err != nil {
			return fmt.Errorf("%w: a credential: %w", mailstore.ErrDamaged, err)
		}
		if lock != nil {
			l.Lock = lock
		}
		l.Checkers = append(l.Checkers, check)
		l.Credentials = append(l.Credentials, c.ID)
		if v, ok := check.(*passwd.Verifier); ok {
			l.Verifiers = append(l.Verifiers, v)
		}
	}
	return nil
}
