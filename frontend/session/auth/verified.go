package auth

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"maps"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// verifiedFor is how long a verified password is kept. A login or an open connection renews it,
	// at most once in renewEvery.
	verifiedFor = 2 * time.Hour
	renewEvery  = 30 * time.Minute
	// maxVerified bounds the verified passwords, which take about 200 bytes each.
	maxVerified = 200_000
)

// verified is the fast hash of a password that some node has checked with the slow one. It logs
// nobody in who lacks the password.
type verified struct {
	account    mailstore.AccountID
	credential [16]byte // a new password has a new id
	salt       [16]byte
	tag        [sha256.Size]byte
	until      time.Time

	// The rest is not sent to other nodes.
	version     uint64 // of the account, when this node last found the entry valid
	misses      int    // other passwords that were tried; they count until missesUntil
	missesUntil time.Time
}

func (v *verified) hashPassword(pw []byte) [sha256.Size]byte {
	h := hmac.New(sha256.New, v.salt[:])
	h.Write(v.credential[:])
	h.Write(passwd.ConvertToUTF8(pw))
	return [sha256.Size]byte(h.Sum(nil))
}

// isValidFor reports whether the entry may exist for an active account; l is nil for any other. A
// locked account has none, because a fast hash would let a thief of any node guess the key to its mail.
func (v *verified) isValidFor(l *lookup.Login) bool {
	return l != nil && l.Lock == nil && !l.Revoked && slices.Contains(l.Credentials, v.credential)
}

// verifiedTable holds the verified passwords of the whole cluster, in memory only. It is safe for
// concurrent use.
type verifiedTable struct {
	lookup *lookup.Reader
	wake   job.Signal // there is something to send

	mu       sync.Mutex
	entries  map[mailstore.AccountID]*verified
	outboxes map[cluster.NodeID]*outbox
}

func newVerifiedTable(accounts *lookup.Reader) *verifiedTable {
	return &verifiedTable{
		lookup:   accounts,
		wake:     job.NewSignal(),
		entries:  map[mailstore.AccountID]*verified{},
		outboxes: map[cluster.NodeID]*outbox{},
	}
}

// matchPassword reports whether pw is the account's verified password. isProbe means that a stranger
// would learn the result without waiting for a turn, and so without a counted failure. All strangers
// together get only a few such misses for an account.
func (t *verifiedTable) matchPassword(l *lookup.Login, pw []byte, isProbe bool) bool {
	if len(pw) > passwd.MaxPassword {
		return false
	}
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.entries[l.Account]
	if v == nil || !now.Before(v.until) || !v.isValidFor(l) {
		return false
	}
	if now.After(v.missesUntil) {
		v.misses = 0
	}
	if isProbe && v.misses >= freeFailures {
		return false
	}
	tag := v.hashPassword(pw)
	if hmac.Equal(tag[:], v.tag[:]) {
		t.renewEntry(v)
		return true
	}
	if isProbe {
		v.misses++
		v.missesUntil = now.Add(time.Duration(forget) * time.Second)
	}
	return false
}

// renewEntry extends the life of an entry on all nodes, if that is due. mu is held.
func (t *verifiedTable) renewEntry(v *verified) {
	if time.Until(v.until) <= verifiedFor-renewEvery {
		v.until = time.Now().Add(verifiedFor)
		t.announceEntry(v.account, cluster.NodeID{})
	}
}

// addPassword stores a password that this node has just checked, and reports whether it was taken.
func (t *verifiedTable) addPassword(account mailstore.AccountID, credential [16]byte, pw []byte) (bool, error) {
	v := verified{account: account, credential: credential, until: time.Now().Add(verifiedFor)}
	if _, err := rand.Read(v.salt[:]); err != nil {
		return false, err
	}
	v.tag = v.hashPassword(pw)
	return t.putEntry(v, cluster.NodeID{})
}

// putEntry stores an entry if it is valid now and there is room, and reports whether it did. All
// nodes but the one that it came from will get it.
func (t *verifiedTable) putEntry(v verified, from cluster.NodeID) (bool, error) {
	l, err := t.lookup.FindActiveLogin(v.account)
	if err != nil {
		return false, err
	}
	if !v.isValidFor(l) {
		return false, nil
	}
	v.version = l.Version
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.entries[v.account]; old != nil {
		v.misses = old.misses
		v.missesUntil = old.missesUntil
		*old = verified{}
	} else if len(t.entries) >= maxVerified {
		return false, nil
	}
	t.entries[v.account] = &v
	t.announceEntry(v.account, from)
	return true, nil
}

// hasEntry reports whether the table has the same password for about as long.
func (t *verifiedTable) hasEntry(v verified) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.entries[v.account]
	return old != nil && old.credential == v.credential && v.until.Sub(old.until) < time.Minute
}

func (t *verifiedTable) removeEntry(account mailstore.AccountID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.entries[account]; v != nil {
		*v = verified{}
	}
	delete(t.entries, account)
	for _, o := range t.outboxes {
		delete(o.pending, account)
	}
}

func (t *verifiedTable) countEntries() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.entries)
}

// renewConnected renews the entries of connected clients, and returns all accounts that have one.
func (t *verifiedTable) renewConnected(connected []*sasl.Identity) []mailstore.AccountID {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range connected {
		if v := t.entries[id.Account]; v != nil && slices.Contains(id.Credentials, v.credential) {
			t.renewEntry(v)
		}
	}
	return slices.Collect(maps.Keys(t.entries))
}

// confirmEntry reports whether an account has an entry that may stay.
func (t *verifiedTable) confirmEntry(account mailstore.AccountID) (bool, error) {
	version, err := t.lookup.ReadLoginVersion(account)
	if err != nil {
		return false, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.entries[account]
	if v == nil || !time.Now().Before(v.until) {
		return false, nil
	}
	if v.version == version {
		return true, nil
	}
	l, err := t.lookup.FindActiveLogin(account)
	if err != nil {
		return false, err
	}
	v.version = version
	return v.isValidFor(l), nil
}

// ForgetPassword removes an account's verified password from this node.
func (a *Authenticator) ForgetPassword(account mailstore.AccountID) { a.verified.removeEntry(account) }

// ExpirePasswords renews the verified passwords of the connected clients. It removes those that are
// unused or changed, and those of accounts that are suspended, closed, locked or unreadable.
func (a *Authenticator) ExpirePasswords(ctx context.Context, connected []*sasl.Identity) error {
	a.cache.RemoveExpired()
	accounts := job.NewBatch(ctx, "account", 0)
	for _, account := range a.verified.renewConnected(connected) {
		accounts.Do(account, func(context.Context) error {
			mayStay, err := a.verified.confirmEntry(account)
			if !mayStay {
				a.verified.removeEntry(account)
			}
			return err
		})
	}
	return accounts.Err()
}
