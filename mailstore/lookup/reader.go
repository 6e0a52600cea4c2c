package lookup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/states"
)

// Ring is the part of *keyring.Ring that this package uses.
type Ring interface {
	UnwrapAccount(id uint64, wrapped []byte) (*keyring.Account, error)
	DirectoryHash(kind keyring.Kind, data []byte) ([16]byte, error)
	AuditKey() (*keyring.AuditKey, error)
	OpenRoot(kind keyring.Kind, object, sealed []byte) ([]byte, error)
	SealReference(account uint64, plaintext []byte) ([]byte, error)
	OpenReference(account uint64, sealed []byte) ([]byte, error)
}

// Config configures a Reader. Fields without a default are required.
type Config struct {
	Groups cluster.Groups
	Ring   Ring
	Bodies Bodies
	// Search finds texts without opening bodies. If it is nil, every search opens the bodies.
	Search Searcher
	// Directory is the state of the directory on this node, and States has those of the mail groups.
	Directory *directory.Machine
	States    *states.Set
	// Accounts is how many accounts are kept open that no session uses.
	// Default: 10,000 (about 2 KB each).
	Accounts int
	// Timeout is how long a caller without a deadline waits for a read index.
	// Default: 5 s.
	Timeout time.Duration
	// MaxAge is how long Refresh trusts a replica after a read index. Default: 5 s.
	MaxAge time.Duration
	// Stale, if set, reports whether users may log in from this node's state when no majority
	// answers (the stale_reads setting). It affects nothing else: sessions decide from the error of
	// Account.Sync.
	Stale func() bool
	// TimeZone, if set, returns the name of the zone of users who have chosen none. Default: UTC.
	TimeZone func() string
	// ProviderDomain, if set, returns the domain that a login without a domain means first, or "".
	ProviderDomain func() string
}

// Reader is the read API. It is safe for concurrent use.
type Reader struct {
	cfg   Config
	syncs sync.Map // cluster.GroupID → time.Time: when its last successful Sync began
	// instant is the latest Instant, and synced has the latest one at which each group's
	// local state was current.
	instant atomic.Uint64
	synced  sync.Map // cluster.GroupID → *atomic.Uint64
	zones   sync.Map // minutes east (int32) → *time.Location
	// generation is raised to invalidate the accounts' cached plaintext.
	generation atomic.Uint64
	uids       *uidCache
	logins     remembered[*Login]
	shortNames remembered[string]
	routes     remembered[Target]
	sealed     remembered[[]byte] // by the name of a record
	local      remembered[bool]   // by domain
	settings   remembered[DomainSettings]
	domains    domainList
	table      *accountTable

	mu   sync.Mutex
	open *simplelru.LRU[mailstore.AccountID, *Account]

	stats struct{ syncs, failedSyncs, hits, misses, failedCloses, profiles, visits atomic.Uint64 }
}

// New returns a Reader.
func New(cfg Config) *Reader {
	if cfg.Accounts <= 0 {
		cfg.Accounts = ram.Scale(10_000)
	}
	if cfg.Timeout <= 0 {
		cfg.Timeout = 5 * time.Second
	}
	if cfg.MaxAge <= 0 {
		cfg.MaxAge = 5 * time.Second
	}
	return &Reader{
		cfg:   cfg,
		uids:  newUIDCache(),
		table: newAccountTable(),
		open:  newLRU[mailstore.AccountID, *Account](cfg.Accounts, nil),
	}
}

// newLRU returns a list of at most size entries. It panics unless size is positive.
func newLRU[K comparable, V any](size int, removed func(K, V)) *simplelru.LRU[K, V] {
	l, err := simplelru.NewLRU(size, removed)
	if err != nil {
		panic(err)
	}
	return l
}

// Stats are counters since the start.
type Stats struct {
	Syncs       uint64 // read indexes taken
	FailedSyncs uint64 // and not answered
	Hits        uint64 // accounts found open
	Misses      uint64 // accounts whose keys had to be opened
	Open        int    // accounts kept open
	Profiles    uint64 // accounts read for the account table
	Visits      uint64 // accounts visited by agendas
	// FailedCloses counts snapshots whose release failed: they may pin space.
	FailedCloses uint64
}

// Stats returns the Reader's counters.
func (r *Reader) Stats() Stats {
	r.mu.Lock()
	n := r.open.Len()
	r.mu.Unlock()
	return Stats{
		Syncs:        r.stats.syncs.Load(),
		FailedSyncs:  r.stats.failedSyncs.Load(),
		Hits:         r.stats.hits.Load(),
		Misses:       r.stats.misses.Load(),
		Open:         n,
		Profiles:     r.stats.profiles.Load(),
		Visits:       r.stats.visits.Load(),
		FailedCloses: r.stats.failedCloses.Load(),
	}
}

// close releases a reader. There is nothing a caller could do about a failure,
// so it is counted.
func (r *Reader) close(snap interface{ Close() error }) {
	if err := snap.Close(); err != nil {
		r.stats.failedCloses.Add(1)
	}
}

// Sync waits until this node has applied every change that a group acknowledged before the
// call, or returns cluster.ErrUnavailable.
func (r *Reader) Sync(ctx context.Context, id cluster.GroupID) error {
	g, ok := r.cfg.Groups.Group(id)
	if !ok {
		return fmt.Errorf("%w: group %v is not on this node", cluster.ErrUnavailable, id)
	}
	if _, ok := ctx.Deadline(); !ok {
		limited, cancel := context.WithTimeout(ctx, r.cfg.Timeout)
		defer cancel()
		ctx = limited
	}
	r.stats.syncs.Add(1)
	begun := time.Now()
	at := r.Now()
	if err := g.ReadIndex(ctx); err != nil {
		r.stats.failedSyncs.Add(1)
		if !errors.Is(err, cluster.ErrUnavailable) && ctx.Err() != nil {
			return fmt.Errorf("%w: %w", cluster.ErrUnavailable, err)
		}
		return err
	}
	r.syncs.Store(id, begun)
	r.RecordSync(id, at)
	return nil
}

// Instant orders events on this node. It is a counter, and depends on no clock.
type Instant uint64

// Now returns an Instant that is later than all earlier ones.
func (r *Reader) Now() Instant { return Instant(r.instant.Add(1)) }

// SyncTo waits until this node has applied every change that a group acknowledged before an
// instant. Any read index that began later serves, also that of another caller.
func (r *Reader) SyncTo(ctx context.Context, id cluster.GroupID, at Instant) error {
	if r.IsSynced(id, at) {
		return nil
	}
	return r.Sync(ctx, id)
}

// IsSynced reports whether SyncTo would return at once.
func (r *Reader) IsSynced(id cluster.GroupID, at Instant) bool {
	latest, ok := r.synced.Load(id)
	return ok && latest.(*atomic.Uint64).Load() >= uint64(at)
}

// RecordSync records that this node has applied every change that a group acknowledged
// before an instant. Besides a read index, the commit of a command proves that, if the
// command was first proposed after the instant.
func (r *Reader) RecordSync(id cluster.GroupID, at Instant) {
	v, ok := r.synced.Load(id)
	if !ok {
		v, _ = r.synced.LoadOrStore(id, new(atomic.Uint64))
	}
	latest := v.(*atomic.Uint64)
	for {
		was := latest.Load()
		if was >= uint64(at) || latest.CompareAndSwap(was, uint64(at)) {
			return
		}
	}
}

// SyncDirectory returns once this node's directory is at least as new as every change
// acknowledged before the call, or cluster.ErrUnavailable.
func (r *Reader) SyncDirectory(ctx context.Context) error { return r.Sync(ctx, cluster.Directory) }

// Refresh is Sync, unless one has succeeded within Config.MaxAge. It bounds the age of answers that
// come from the local replica, which may be days behind after a start or a partition. Routes and
// the right to send need a recent read index (H8).
func (r *Reader) Refresh(ctx context.Context, id cluster.GroupID) error {
	if r.isFresh(id) {
		return nil
	}
	return r.Sync(ctx, id)
}

func (r *Reader) isFresh(id cluster.GroupID) bool {
	begun, ok := r.syncs.Load(id)
	return ok && time.Since(begun.(time.Time)) < r.cfg.MaxAge
}

// Open returns an account with its keys open, from the cache if the directory still has the same
// keys. It returns mailstore.ErrNoAccount only after catching up. It also catches up if this node's
// replica of the mail group lacks the account, so reads of the Account return that error only for
// one that is really missing there. Negative answers need a read index (H8).
func (r *Reader) Open(ctx context.Context, id mailstore.AccountID) (*Account, error) {
	a, err := r.openKeys(ctx, id)
	if err != nil || a.replicated.Load() {
		return a, err
	}
	snap := a.mail.Read()
	_, found, err := snap.Account(id)
	r.close(snap)
	if err != nil {
		return nil, err
	}
	if !found {
		if err := a.Sync(ctx); err != nil {
			return nil, err
		}
	}
	a.replicated.Store(found)
	return a, nil
}

// openKeys is the part of Open that needs only the directory.
func (r *Reader) openKeys(ctx context.Context, id mailstore.AccountID) (*Account, error) {
	index := r.cfg.Directory.LastChange()
	r.mu.Lock()
	if a, ok := r.open.Get(id); ok && a.checked == index {
		// Nothing in the directory has changed since its row was looked at.
		r.mu.Unlock()
		r.stats.hits.Add(1)
		return a, nil
	}
	r.mu.Unlock()
	a, err := r.openLocal(id)
	if !errors.Is(err, mailstore.ErrNoAccount) {
		return a, err
	}
	if err := r.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	return r.openLocal(id)
}

// openLocal opens an account from this node's directory as it is.
func (r *Reader) openLocal(id mailstore.AccountID) (*Account, error) {
	index := r.cfg.Directory.LastChange() // read first, so that it is not newer than the row
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, ok, err := snap.Account(id)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, mailstore.ErrNoAccount
	}
	a, err := r.openAccount(snap, &row)
	if errors.Is(err, mailstore.ErrNoAccount) {
		r.Forget(id)
	}
	if err != nil {
		return a, err
	}
	r.mu.Lock()
	a.checked = max(a.checked, index)
	r.mu.Unlock()
	return a, nil
}

// openAccount returns the account of a directory row, opened.
func (r *Reader) openAccount(snap *directory.Reader, row *directory.AccountRow) (*Account, error) {
	if len(row.WrappedKeys) == 0 {
		return nil, mailstore.ErrNoAccount // shredded
	}
	r.mu.Lock()
	a, ok := r.open.Get(row.ID)
	if ok && bytes.Equal(a.wrapped, row.WrappedKeys) && a.group == row.Group && a.main == row.Main {
		r.mu.Unlock()
		r.stats.hits.Add(1)
		return a, nil
	}
	r.open.Remove(row.ID)
	r.mu.Unlock()
	r.stats.misses.Add(1)
	a, err := r.unwrapKeys(snap, row)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	first, ok := r.open.Get(row.ID)
	if ok && bytes.Equal(first.wrapped, a.wrapped) && first.main == a.main {
		// Another goroutine opened it meanwhile; sessions had better share.
		return first, nil
	}
	r.open.Add(row.ID, a)
	return a, nil
}

// unwrapKeys opens an account's keys.
func (r *Reader) unwrapKeys(snap *directory.Reader, row *directory.AccountRow) (*Account, error) {
	mail, ok := r.cfg.States.Mail(row.Group)
	if !ok {
		return nil, fmt.Errorf("%w: mail group %v is not on this node", cluster.ErrUnavailable, row.Group)
	}
	k, err := r.cfg.Ring.UnwrapAccount(uint64(row.ID), row.WrappedKeys)
	if err != nil {
		return nil, rowseal.Damaged("an account's keys", err)
	}
	k.Follow(func(e keyring.Epoch) (*keyring.Account, error) { return r.readCurrentKeys(row.ID, e) })
	a := &Account{
		keys: rowseal.Keys{Account: k},
		opened: &opened{
			reader:  r,
			id:      row.ID,
			group:   row.Group,
			mail:    mail,
			wrapped: bytes.Clone(row.WrappedKeys),
			main:    row.Main,
			names:   map[mailstore.Hash]string{},
			words:   map[uint16]keyword{},
			sets:    map[string][]string{},
		},
	}
	a.inbox = a.keys.NameHash(Inbox)
	main, ok, err := snap.AddressByHash(row.Main)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, fmt.Errorf("%w: an account without its main address", mailstore.ErrDamaged)
	}
	a.address, err = a.keys.OpenAddress(main.Hash, main.Sealed)
	return a, err
}

// readCurrentKeys returns an account's keys as they are now, for a session that meets
// an epoch it does not know. A mail group may be ahead of the directory here.
func (r *Reader) readCurrentKeys(id mailstore.AccountID, e keyring.Epoch) (*keyring.Account, error) {
	read := func() (*keyring.Account, error) {
		snap := r.cfg.Directory.Read()
		defer r.close(snap)
		row, ok, err := snap.Account(id)
		if err != nil {
			return nil, err
		}
		if !ok || len(row.WrappedKeys) == 0 {
			return nil, mailstore.ErrNoAccount
		}
		return r.cfg.Ring.UnwrapAccount(uint64(id), row.WrappedKeys)
	}
	k, err := read()
	if err != nil || k.Epoch() >= e {
		return k, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.cfg.Timeout)
	defer cancel()
	if err := r.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	return read()
}

// Forget closes the keys of an account that no session uses. Sessions that
// hold the account keep it.
func (r *Reader) Forget(id mailstore.AccountID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open.Remove(id)
}

// Reset makes every account forget the names it has opened. It is to be called
// when the state of a group was replaced (mailstore.Event.Reset): a state from
// elsewhere may give a keyword's id to another keyword.
func (r *Reader) Reset() { r.generation.Add(1) }

// timeZone returns the zone of so many minutes east.
func (r *Reader) timeZone(minutes int32) *time.Location {
	if minutes == 0 {
		return time.UTC
	}
	if l, ok := r.zones.Load(minutes); ok {
		return l.(*time.Location)
	}
	l, _ := r.zones.LoadOrStore(minutes, time.FixedZone("", int(minutes)*60))
	return l.(*time.Location)
}

// HasDomain reports whether the cluster accepts mail for a domain. It returns false
// only after catching up.
func (r *Reader) HasDomain(ctx context.Context, domain string) (bool, error) {
	clean, err := address.CleanDomain(domain)
	if err != nil {
		return false, nil
	}
	known, err := r.hasDomain(clean)
	if err != nil {
		return false, err
	}
	if known {
		return true, nil
	}
	if err := r.SyncDirectory(ctx); err != nil {
		return false, err
	}
	return r.hasDomain(clean)
}

// LocalDomain reports whether a domain, in the form of address.CleanDomain, is served here.
// Unlike HasDomain it asks no other node, so it may miss a domain added a moment ago.
func (r *Reader) LocalDomain(clean string) (bool, error) {
	h, err := r.cfg.Ring.DirectoryHash(keyring.KindDomain, []byte(clean))
	if err != nil {
		return false, err
	}
	at := r.currentState()
	if local, ok := r.local.get(h, at); ok {
		return local, nil
	}
	local, err := r.hasDomain(clean)
	if err != nil {
		return false, err
	}
	r.local.put(h, at, local)
	return local, nil
}
