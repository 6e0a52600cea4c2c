package lookup

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
)

// Account is an account whose keys are open, as its own user or another one (As)
// uses it. It is safe for concurrent use and holds no snapshot.
type Account struct {
	*opened
	actor *actor       // nil for its own user
	keys  rowseal.Keys // with the key of a lock where its user is logged in
	byApp bool         // the acting user has logged in with an app password
}

// opened holds the data that an account's sessions on this node share.
type opened struct {
	reader  *Reader
	id      mailstore.AccountID
	group   cluster.GroupID
	mail    *state.Mail
	wrapped []byte // the keys as the directory has them
	address string
	main    mailstore.Hash // of address
	inbox   mailstore.Hash
	checked uint64 // under Reader.mu: a directory index at which these keys were current

	replicated atomic.Bool // this node's replica of the mail group has had the account's row

	active    atomic.Pointer[activeScript]
	aliases   atomic.Pointer[cached[Aliases]]
	step      atomic.Pointer[cached[Step]]
	allowance atomic.Pointer[cached[Allowance]]

	preferences atomic.Pointer[cached[Preferences]]

	mu    sync.RWMutex
	born  uint64                    // the Reader.generation of words and sets
	names map[mailstore.Hash]string // a hash names one clean name forever
	words map[uint16]keyword        // by id; ids are never given twice
	sets  map[string][]string       // by keyword ids, two bytes each
	subs  subscribed
}

type keyword struct {
	hash mailstore.Hash
	text string
}

// subscribed is the set of subscribed names at one value of the list counter.
type subscribed struct {
	list   uint64
	born   uint64 // see Reader.generation
	hashes map[mailstore.Hash]struct{}
}

// Limits of an account's caches. Values beyond them are dropped and decrypted again.
const (
	maxCachedNames = 10000
	maxCachedSets  = 4096
)

// ID returns the account's id.
func (a *Account) ID() mailstore.AccountID { return a.id }

// Group returns the mail group the account lives in.
func (a *Account) Group() cluster.GroupID { return a.group }

// Address returns the account's main address as it was when it was opened.
func (a *Account) Address() string { return a.address }

// Keys returns the account's keys.
func (a *Account) Keys() rowseal.Keys { return a.keys }

// InboxHash returns the hash of INBOX.
func (a *Account) InboxHash() mailstore.Hash { return a.inbox }

// Sync returns once this node's state is at least as new as every change acknowledged, on any node,
// before the call, or cluster.ErrUnavailable. SELECT, LIST and negative answers need such a read
// index (H7, H8).
func (a *Account) Sync(ctx context.Context) error { return a.reader.Sync(ctx, a.group) }

// Quota returns what the account uses and may use.
func (a *Account) Quota() (Quota, error) {
	v := a.Read()
	defer v.Close()
	return v.Quota()
}

// Mailboxes returns all mailboxes, sorted by name with INBOX first, and the
// value of the list counter they stand for.
func (a *Account) Mailboxes() ([]mailstore.Mailbox, uint64, error) {
	v := a.Read()
	defer v.Close()
	return v.Mailboxes()
}

// Mailbox returns the mailbox with a name, or mailstore.ErrNoMailbox if it is missing
// or the name is invalid.
func (a *Account) Mailbox(name string) (mailstore.Mailbox, error) {
	v := a.Read()
	defer v.Close()
	return v.MailboxByName(name)
}

// MailboxByID returns a mailbox, or mailstore.ErrNoMailbox.
func (a *Account) MailboxByID(id mailstore.MailboxID) (mailstore.Mailbox, error) {
	v := a.Read()
	defer v.Close()
	return v.Mailbox(id)
}

// Subscriptions returns the subscribed names, sorted; their mailboxes need not
// exist (RFC 9051 section 6.3.7).
func (a *Account) Subscriptions() ([]string, error) {
	v := a.Read()
	defer v.Close()
	if _, err := v.readAccountRow(); err != nil {
		return nil, err
	}
	rows, err := v.r.Subscriptions(a.id)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(rows))
	for i := range rows {
		names[i], err = a.openName(&rows[i])
		if err != nil {
			return nil, err
		}
	}
	sort.Slice(names, func(i, j int) bool { return nameLess(names[i], names[j]) })
	return names, nil
}

// Read returns a view of this node's applied state. Close it soon, because the data it
// pins cannot be erased.
func (a *Account) Read() *View { return &View{a: a, r: a.mail.Read()} }

// ReadContent is View.Content with a view of its own.
func (a *Account) ReadContent(id mailstore.ContentID) (*Content, error) {
	v := a.Read()
	defer v.Close()
	return v.Content(id)
}

// openName opens a sealed name, through the cache.
func (a *Account) openName(row *state.NameRow) (string, error) {
	a.mu.RLock()
	s, ok := a.names[row.Hash]
	a.mu.RUnlock()
	if ok {
		return s, nil
	}
	s, err := a.keys.OpenName(row.Hash, row.Sealed)
	if err != nil {
		return "", err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.names) >= maxCachedNames {
		clear(a.names)
	}
	a.names[row.Hash] = s
	return s, nil
}

// openKeywords returns the texts of keyword ids. The slice is shared: it is not
// to be changed. key is an empty buffer in which the cache's key is built.
func (a *Account) openKeywords(r *state.Reader, key []byte, ids []uint16) ([]string, error) {
	for _, id := range ids {
		key = append(key, byte(id>>8), byte(id))
	}
	now := a.reader.generation.Load()
	a.mu.RLock()
	set, ok := a.sets[string(key)]
	stale := a.born != now
	a.mu.RUnlock()
	if ok && !stale {
		return set, nil
	}
	if stale {
		a.mu.Lock()
		if a.born != now {
			clear(a.words)
			clear(a.sets)
			a.born = now
		}
		a.mu.Unlock()
	}
	if !a.knowsKeywords(ids) {
		if err := a.loadKeywords(r); err != nil {
			return nil, err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	set = make([]string, len(ids))
	for i, id := range ids {
		w, ok := a.words[id]
		if !ok {
			return nil, fmt.Errorf("%w: a message has a keyword that its account has not", mailstore.ErrDamaged)
		}
		set[i] = w.text
	}
	slices.Sort(set)
	if len(a.sets) >= maxCachedSets {
		clear(a.sets)
	}
	a.sets[string(key)] = set
	return set, nil
}

func (a *Account) knowsKeywords(ids []uint16) bool {
	a.mu.RLock()
	defer a.mu.RUnlock()
	for _, id := range ids {
		if _, ok := a.words[id]; !ok {
			return false
		}
	}
	return true
}

// loadKeywords opens those of the account's keywords that are not known yet.
func (a *Account) loadKeywords(r *state.Reader) error {
	rows, err := r.Keywords(a.id)
	if err != nil {
		return err
	}
	for i := range rows {
		if _, err := a.openKeyword(&rows[i]); err != nil {
			return err
		}
	}
	return nil
}

// readSubscribedNames returns the set of subscribed names at the reader's list counter.
func (a *Account) readSubscribedNames(r *state.Reader, list uint64) (map[mailstore.Hash]struct{}, error) {
	now := a.reader.generation.Load()
	a.mu.RLock()
	s := a.subs
	a.mu.RUnlock()
	if s.hashes != nil && s.list == list && s.born == now {
		return s.hashes, nil
	}
	rows, err := r.Subscriptions(a.id)
	if err != nil {
		return nil, err
	}
	s = subscribed{list, now, make(map[mailstore.Hash]struct{}, len(rows))}
	for i := range rows {
		s.hashes[rows[i].Hash] = struct{}{}
	}
	a.mu.Lock()
	if a.subs.hashes == nil || list > a.subs.list || a.subs.born != now {
		a.subs = s
	}
	a.mu.Unlock()
	return s.hashes, nil
}
