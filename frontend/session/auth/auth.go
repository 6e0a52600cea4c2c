package auth

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Authenticator checks logins. It is safe for concurrent use.
type Authenticator struct {
	// ExpectsLeader, if set, reports whether an election can succeed. A login then waits longer for a
	// majority. Set it before the first login.
	ExpectsLeader func() bool
	// WantsScram, if set, reports whether the operator wants SCRAM announced. Set it before the first login.
	WantsScram func() bool

	lookup *lookup.Reader
	// verified has the correct passwords that all nodes may know. cache has the others, such as
	// those of locked accounts.
	verified     *verifiedTable
	cache        *passwd.Cache
	hits, misses atomic.Uint64
	// work bounds concurrent password hashing, which must not starve mail traffic.
	work    queue
	upgrade Upgrade
	log     *slog.Logger
}

// Upgrade replaces an imported password hash with a native record; see
// (*commit.Writer).UpgradeCredential.
type Upgrade func(ctx context.Context, a mailstore.AccountID, credential [16]byte, password []byte) error

var _ sasl.Authenticator = (*Authenticator)(nil)

const (
	cacheSize = 20000
	cacheTTL  = time.Hour
)

// New returns an Authenticator that hashes at most parallel passwords at a time. If
// upgrade is set, it replaces imported hashes at the first login.
func New(d *lookup.Reader, parallel int, upgrade Upgrade, log *slog.Logger) (*Authenticator, error) {
	c, err := passwd.NewCache(cacheSize, cacheTTL)
	if err != nil {
		return nil, err
	}
	return &Authenticator{
		lookup:   d,
		verified: newVerifiedTable(d),
		cache:    c,
		work:     newQueue(parallel),
		upgrade:  upgrade,
		log:      log,
	}, nil
}

// CacheStats describes the memory of correct passwords.
type CacheStats struct {
	Hits, Misses uint64 // checks without and with a slow hash, since the start
	Entries      int
}

// CacheStats returns the counters.
func (a *Authenticator) CacheStats() CacheStats {
	return CacheStats{Hits: a.hits.Load(), Misses: a.misses.Load(), Entries: a.verified.countEntries() + a.cache.Len()}
}

// During an election, a login asks for a majority again after retryPause, until electionTime has passed.
const (
	retryPause   = 100 * time.Millisecond
	electionTime = 15 * time.Second
)

// awaitLogin is lookup.Reader.Login that outlasts an election.
func (a *Authenticator) awaitLogin(ctx context.Context, user string) (*lookup.Login, error) {
	began := time.Now()
	for {
		login, err := a.lookup.Login(ctx, user)
		if !errors.Is(err, cluster.ErrUnavailable) || time.Since(began) >= electionTime {
			return login, err
		}
		if a.ExpectsLeader == nil || !a.ExpectsLeader() || !cluster.Sleep(ctx, retryPause) {
			return nil, err
		}
	}
}

// scopes maps each protocol that takes app passwords to its name among their scopes.
var scopes = map[string]string{"imap": "imap", "pop3": "pop3", "submission": "smtp", "managesieve": "sieve"}

// ListScopes returns the scopes that an app password can have, sorted.
func ListScopes() []string { return slices.Sorted(maps.Values(scopes)) }

type scopeKey struct{}

// WithProtocol returns a context in which Plain also takes the app passwords of a mail protocol.
// It takes only those if the account requires them.
func WithProtocol(ctx context.Context, protocol string) context.Context {
	return context.WithValue(ctx, scopeKey{}, scopes[protocol])
}

// Plain checks a name and a password. It remembers a correct password, but reads the account
// each time, so a changed password, a removed credential or a suspension takes effect at once on
// every node. Each of its waits has a bound, so ctx needs no deadline.
func (a *Authenticator) Plain(ctx context.Context, user, password string) (sasl.Identity, error) {
	login, loginErr := a.awaitLogin(ctx, user)
	pw := []byte(password)
	if errors.Is(loginErr, mailstore.ErrNoAccount) {
		return sasl.Identity{}, a.refuseAfterHashing(ctx, pw)
	}
	if loginErr != nil && !errors.Is(loginErr, mailstore.ErrSuspended) {
		return sasl.Identity{}, loginErr
	}
	// A suspension is revealed only to a client that knows a password.
	suspended := loginErr

	scope, isMailClient := ctx.Value(scopeKey{}).(string)
	app, key, err := login.FindAppPassword(password, scope)
	if err != nil {
		return sasl.Identity{}, err
	}
	if app != nil {
		id := loginIdentity(login)
		id.Credentials = [][16]byte{app.ID}
		id.App = app.Name
		id.Key = key
		return id, suspended
	}

	if isMailClient {
		appsOnly, err := a.lookup.RequiresAppPassword(login.Account)
		if err != nil {
			return sasl.Identity{}, err
		}
		if appsOnly { // the password is not checked, so nothing can show that it is right
			return sasl.Identity{}, a.refuseAfterHashing(ctx, pw)
		}
	}

	client, ok, err := a.checkPassword(ctx, login, pw)
	if err != nil {
		return sasl.Identity{}, err
	}
	if !ok || login.Revoked {
		return sasl.Identity{}, sasl.ErrCredentials
	}
	id := loginIdentity(login)
	if login.Lock != nil {
		id.Key, err = login.Lock.Open(&client)
		clear(client[:])
		if err != nil {
			return sasl.Identity{}, err
		}
	}
	return id, suspended
}

// refuseAfterHashing returns sasl.ErrCredentials after the work of a real check, so that timing
// reveals nothing.
func (a *Authenticator) refuseAfterHashing(ctx context.Context, pw []byte) error {
	_, err := a.work.runCheck(ctx, func() bool {
		passwd.FakeCheck(pw)
		return false
	})
	if err != nil {
		return err
	}
	return sasl.ErrCredentials
}

// checkPassword reports whether a password is correct. It also returns the ClientKey if that
// opens the account's lock.
func (a *Authenticator) checkPassword(
	ctx context.Context, l *lookup.Login, pw []byte,
) (client [32]byte, ok bool, err error) {
	rank := rankOf(ctx)
	maySkipQueue := rank&(mustQueue|appOnly) == 0
	if maySkipQueue {
		if client, ok := a.recallPassword(l, pw, rank != Known); ok {
			return client, true, nil
		}
	}
	ok, err = a.work.runCheck(ctx, func() (isRight bool) {
		// Others may have waited with the same password: one derivation serves
		// all of a client's connections.
		client, isRight = a.recallPassword(l, pw, false)
		if !isRight {
			client, isRight = a.derivePassword(ctx, l, pw)
		}
		return isRight
	})
	return client, ok, err
}

// recallPassword is checkPassword from memory. verifiedTable.matchPassword explains isProbe.
func (a *Authenticator) recallPassword(l *lookup.Login, pw []byte, isProbe bool) (client [32]byte, ok bool) {
	if l.Lock != nil {
		client, ok = a.cache.ClientKey(uint64(l.Account), l.Version, pw)
	} else {
		ok = a.verified.matchPassword(l, pw, isProbe) || a.cache.Has(uint64(l.Account), l.Version, pw)
	}
	if ok {
		a.hits.Add(1)
	}
	return client, ok
}

// derivePassword is checkPassword by the slow hash. It remembers a correct password.
func (a *Authenticator) derivePassword(ctx context.Context, l *lookup.Login, pw []byte) (client [32]byte, ok bool) {
	a.misses.Add(1)
	for i, c := range l.Checkers {
		v, isNative := c.(*passwd.Verifier)
		if isNative {
			client, ok = v.ClientKey(pw)
		} else {
			ok = c.Check(pw)
		}
		if !ok {
			continue
		}
		if l.Lock != nil {
			a.cache.Add(uint64(l.Account), l.Version, pw, &client)
			return client, true
		}
		// A hash that is still to be upgraded is not shared, so that a later login comes here again.
		isFinal := isNative || a.upgrade == nil || a.upgradeImportedHash(ctx, l, l.Credentials[i], pw)
		if !isFinal || !a.sharePassword(l, l.Credentials[i], pw) {
			a.cache.Add(uint64(l.Account), l.Version, pw, nil)
		}
		return client, true
	}
	return client, false
}

// sharePassword reports whether a correct password was added to those that all nodes know.
func (a *Authenticator) sharePassword(l *lookup.Login, credential [16]byte, pw []byte) bool {
	isAdded, err := a.verified.addPassword(l.Account, credential, pw)
	if err != nil {
		a.log.Warn("could not share a login with the other nodes", "account", l.Account, "err", err)
	}
	return isAdded
}

// upgradeTime bounds how long a login waits for its password's new record.
const upgradeTime = 5 * time.Second

// upgradeImportedHash replaces an imported hash, now that the password is known, to enable SCRAM.
// It reports whether that succeeded. A failure does not affect the login; a later login retries.
func (a *Authenticator) upgradeImportedHash(ctx context.Context, l *lookup.Login, credential [16]byte, pw []byte) bool {
	ctx, cancel := context.WithTimeout(ctx, upgradeTime)
	defer cancel()
	if err := a.upgrade(ctx, l.Account, credential, pw); err != nil {
		a.log.Info("an imported password keeps its old hash", "account", l.Account, "err", err)
		return false
	}
	a.log.Info("an imported password has a new hash", "account", l.Account)
	return true
}

// Scram returns the data needed to check a SCRAM proof. Only mail clients use SCRAM.
func (a *Authenticator) Scram(ctx context.Context, user string) (*passwd.Verifier, sasl.Lock, sasl.Identity, error) {
	login, status := a.awaitLogin(ctx, user)
	if status != nil && !errors.Is(status, mailstore.ErrSuspended) && !errors.Is(status, mailstore.ErrNoAccount) {
		return nil, nil, sasl.Identity{}, status
	}
	allowed, err := a.allowsScram(login)
	if err != nil {
		return nil, nil, sasl.Identity{}, err
	}
	if !allowed {
		address, err := a.lookup.LoginAddress(user)
		if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
			return nil, nil, sasl.Identity{Address: address}, err
		}
		return nil, nil, sasl.Identity{Address: address}, sasl.ErrCredentials
	}
	if login.Lock == nil {
		return login.Verifiers[0], nil, loginIdentity(login), status
	}
	return login.Verifiers[0], login.Lock, loginIdentity(login), status
}

// allowsScram reports whether an account's password can log in by SCRAM. l is nil for an unknown user.
func (a *Authenticator) allowsScram(l *lookup.Login) (bool, error) {
	if l == nil || len(l.Verifiers) == 0 || l.Revoked {
		return false, nil
	}
	return a.acceptsIdentity(l, loginIdentity(l))
}

// OffersScram reports whether the operator wants SCRAM announced, and no account that may log in has
// an imported hash.
func (a *Authenticator) OffersScram() bool {
	if a.WantsScram == nil || !a.WantsScram() {
		return false
	}
	imported, err := a.lookup.HasImportedHashes()
	if err != nil {
		a.log.Debug("could not look for imported password hashes, so SCRAM is not offered", "err", err)
	}
	return err == nil && !imported
}

func loginIdentity(l *lookup.Login) sasl.Identity {
	return sasl.Identity{Account: l.Account, Group: l.Group, Address: l.Address, Credentials: l.Credentials}
}

// StillValid reports whether an earlier login is still valid, as of lookup.Reader.Refresh.
// Changing the password, requiring app passwords or closing the account ends it.
func (a *Authenticator) StillValid(ctx context.Context, id sasl.Identity) (bool, error) {
	if err := a.lookup.Refresh(ctx, cluster.Directory); err != nil {
		return false, err
	}
	account, err := a.lookup.Open(ctx, id.Account)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	now, err := a.lookup.Credentials(account)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return a.acceptsIdentity(now, id)
}

// acceptsIdentity reports whether the credentials of a mail client's login would still log in.
func (a *Authenticator) acceptsIdentity(l *lookup.Login, id sasl.Identity) (bool, error) {
	if slices.ContainsFunc(id.Credentials, func(c [16]byte) bool { return !l.HasCredential(c) }) {
		return false, nil
	}
	if id.App != "" {
		return true, nil
	}
	appsOnly, err := a.lookup.RequiresAppPassword(l.Account)
	if err != nil {
		return false, err
	}
	return !appsOnly, nil
}

// Confirm rechecks a login once its session can be found and kicked. An exchange may
// last minutes and uses credentials read at its start. Confirm sees the changes that were
// acknowledged before an instant, and returns the same errors as Plain.
func (a *Authenticator) Confirm(ctx context.Context, id sasl.Identity, at lookup.Instant) error {
	l, err := a.lookup.LoginAt(ctx, id.Address, at)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return sasl.ErrCredentials
	}
	if err != nil {
		return err
	}
	accepted, err := a.acceptsIdentity(l, id)
	if err != nil {
		return err
	}
	if l.Account != id.Account || !accepted {
		return sasl.ErrCredentials
	}
	return nil
}
