package commit_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/storetest"
)

// locked is an account whose mail is to be locked.
type locked struct {
	t  *testing.T
	s  *storetest.Stack
	id mailstore.AccountID
	n  int // messages delivered
}

func newLocked(t *testing.T, messages int) *locked {
	l := &locked{t: t, s: storetest.New(t)}
	l.id = l.s.AddAccount("anna@example.org", "first secret")
	l.deliver(messages)
	return l
}

func (l *locked) deliver(n int) {
	l.t.Helper()
	for range n {
		l.n++
		raw := []byte("Subject: sea chest\r\n\r\nunder the mat\r\n")
		m := &commit.Message{Raw: raw, HeaderLen: 22, Summary: []byte("summary: sea chest"), Subject: "sea chest"}
		for _, err := range l.s.Commit.Deliver(l.t.Context(), commit.NewOp(), m, []commit.Recipient{{Account: l.id}}) {
			testkit.NoError(l.t, err)
		}
	}
}

// key returns the lock's key as a login with the password gets it.
func (l *locked) key(password string) *keyring.LockKey {
	l.t.Helper()
	login, err := l.s.Lookup.Login(l.t.Context(), "anna@example.org")
	testkit.NoError(l.t, err)
	if !login.Check([]byte(password)) {
		l.t.Fatalf("%q does not log in", password)
	}
	k, err := login.LockKey([]byte(password))
	testkit.NoError(l.t, err)
	return k
}

// reads reads all messages as an account gives them, and returns how many are
// sealed as new ones are.
func (l *locked) reads(a *lookup.Account, want error) (fresh int) {
	l.t.Helper()
	v := a.Read()
	defer v.Close()
	seen := 0
	testkit.NoError(l.t, v.Messages(1, []mailstore.Range{{First: 1, Last: 1 << 30}}, func(m *mailstore.Message) error {
		seen++
		c, err := v.Content(m.Content)
		if !errors.Is(err, want) {
			l.t.Fatalf("UID %d: %v, want %v", m.UID, err, want)
		}
		if err != nil {
			return nil
		}
		b, err := a.OpenBody(l.t.Context(), c)
		if err != nil {
			return err
		}
		raw, err := io.ReadAll(io.NewSectionReader(b, 0, b.Size()))
		if err = errors.Join(err, b.Close()); err != nil || !strings.Contains(string(raw), "under the mat") || !strings.Contains(string(c.Summary), "sea chest") {
			l.t.Fatalf("UID %d: %q %q %v", m.UID, c.Summary, raw, err)
		}
		return nil
	}))
	if seen != l.n {
		l.t.Fatalf("%d messages, want %d", seen, l.n)
	}
	if want != nil {
		return 0
	}
	stale, err := v.Stale(mailstore.ContentID{}, 1<<20, 1<<30)
	testkit.NoError(l.t, err)
	return seen - len(stale)
}

// before sets a hook that runs before every proposal.
func (l *locked) before(fn func(cluster.Proposal) error) {
	for g := range cluster.GroupID(storetest.MailGroups + 1) {
		l.s.Solo(g).Before(fn)
	}
}

func (l *locked) with(k *keyring.LockKey) *lookup.Account {
	l.t.Helper()
	a, err := l.s.Open(l.id).With(k)
	testkit.NoError(l.t, err)
	return a
}

func TestLockAccount(t *testing.T) {
	l := newLocked(t, 450)
	ctx := t.Context()
	if _, _, err := l.s.Commit.LockAccount(ctx, l.id, []byte("guessed")); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Fatalf("locked with a wrong password: %v", err)
	}
	before := l.s.Open(l.id)
	code, n, err := l.s.Commit.LockAccount(ctx, l.id, []byte("first secret"))
	if err != nil || n != 450 {
		t.Fatalf("%d messages, %v", n, err)
	}
	// Neither the cluster nor an earlier session can read existing or new mail.
	l.reads(l.s.Open(l.id), mailstore.ErrLocked)
	l.reads(before, mailstore.ErrLocked)
	l.deliver(2)
	l.reads(l.s.Open(l.id), mailstore.ErrLocked)
	if boxes, _, err := l.s.Open(l.id).Mailboxes(); err != nil || len(boxes) == 0 {
		t.Errorf("what the cluster needs: %v", err)
	}

	user := l.with(l.key("first secret"))
	if fresh := l.reads(user, nil); fresh != 450 {
		t.Errorf("%d messages are fresh", fresh)
	}
	l.s.Commit.Tidy(user)
	testkit.WaitUntil(t, 30*time.Second, "what came meanwhile is sealed anew after a login", func() bool { return l.reads(user, nil) == 452 })
	l.reads(l.s.Open(l.id), mailstore.ErrLocked)

	// The lock outlives passwords, and new keys.
	if err := l.s.Commit.SetPassword(ctx, l.id, []byte("second secret")); !errors.Is(err, mailstore.ErrLocked) {
		t.Errorf("a password without the former one: %v", err)
	}
	for _, secret := range []string{"second secret", "aaaa-aaaa-aaaa-aaaa-aaaa-aaaa-aaaa-aaaa", ""} {
		if err := l.s.Commit.ChangePassword(ctx, l.id, []byte(secret), []byte("second secret")); !errors.Is(err, mailstore.ErrNotPermitted) {
			t.Errorf("a password for %q: %v", secret, err)
		}
	}
	testkit.NoError(t, l.s.Commit.ChangePassword(ctx, l.id, []byte(code), []byte("second secret")))
	l.reads(l.with(l.key("second secret")), nil)
	if _, _, err := l.s.Commit.LockAccount(ctx, l.id, []byte(code)); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Errorf("the code is a password: %v", err)
	}

	if _, err := l.s.Commit.UnlockAccount(ctx, l.id, []byte("first secret")); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Errorf("unlocked with a former password: %v", err)
	}
	if n, err := l.s.Commit.UnlockAccount(ctx, l.id, []byte("second secret")); err != nil || n != 452 {
		t.Fatalf("unlocked: %d, %v", n, err)
	}
	if fresh := l.reads(l.s.Open(l.id), nil); fresh != 452 {
		t.Errorf("%d are fresh", fresh)
	}
	if k := l.key("second secret"); k != nil {
		t.Error("there still is a lock")
	}
	if _, err := l.s.Commit.UnlockAccount(ctx, l.id, []byte("second secret")); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Errorf("unlocked twice: %v", err)
	}
}

// A node that has not heard of the lock yet cannot replace the only password that
// opens it.
func TestLockNotHeardOf(t *testing.T) {
	l := newLocked(t, 1)
	secret, raced := []byte("first secret"), false
	dir := l.s.Solo(cluster.Directory)
	dir.Before(func(cluster.Proposal) error {
		if raced {
			return nil
		}
		raced = true
		_, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret)
		return err
	})
	if err := l.s.Commit.SetPassword(t.Context(), l.id, []byte("second secret")); !errors.Is(err, mailstore.ErrConflict) {
		t.Errorf("a password over a lock: %v", err)
	}
	l.reads(l.with(l.key("first secret")), nil)
}

// Mail that was sealed to a lock before the lock was taken away, and is committed
// after, can be read. The next lock has another key.
func TestUnlockWhileDelivering(t *testing.T) {
	testkit.MarkSlow(t)
	l := newLocked(t, 3)
	secret := []byte("first secret")
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret); err != nil {
		t.Fatal(err)
	}
	former, raced := l.key("first secret"), false
	l.before(func(cluster.Proposal) error {
		if raced {
			return nil
		}
		raced = true
		_, err := l.s.Commit.UnlockAccount(t.Context(), l.id, secret)
		return err
	})
	l.deliver(1)
	l.before(nil)
	if k := l.key("first secret"); !raced || k != nil {
		t.Fatal("the lock was not taken away")
	}
	if fresh := l.reads(l.s.Open(l.id), nil); fresh != 3 {
		t.Errorf("%d of 4 messages are fresh: the last one was not sealed to the lock", fresh)
	}
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret); err != nil {
		t.Fatal(err)
	}
	l.reads(l.with(former), mailstore.ErrLocked)
	if fresh := l.reads(l.with(l.key("first secret")), nil); fresh != 4 {
		t.Errorf("%d messages are fresh", fresh)
	}
}

// Wherever locking and unlocking stop, the user reads everything, and the same
// command again ends them.
func TestLockInterrupted(t *testing.T) {
	testkit.MarkSlow(t)
	if testing.Short() {
		t.Skip("long and sequential")
	}
	const messages = 250 // two commands
	for cut := 1; ; cut++ {
		l := newLocked(t, messages)
		secret := []byte("first secret")
		hit := false
		interrupted := func(f func() error) {
			t.Helper()
			done := 0
			stop := func(cluster.Proposal) error {
				if done++; done == cut {
					hit = true
					return cluster.ErrUnavailable
				}
				return nil
			}
			l.before(stop)
			err := f()
			l.before(nil)
			if done >= cut && !errors.Is(err, cluster.ErrUnavailable) {
				t.Fatalf("cut at %d: %v", cut, err)
			}
			if k := l.key("first secret"); k != nil {
				l.reads(l.with(k), nil)
			} else {
				l.reads(l.s.Open(l.id), nil)
			}
			if err := f(); err != nil && !errors.Is(err, mailstore.ErrNotPermitted) {
				t.Fatalf("cut at %d, again: %v", cut, err)
			}
		}
		interrupted(func() error {
			_, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret)
			return err
		})
		l.reads(l.s.Open(l.id), mailstore.ErrLocked)
		if fresh := l.reads(l.with(l.key("first secret")), nil); fresh != messages {
			t.Errorf("cut at %d: %d messages are locked", cut, fresh)
		}
		interrupted(func() error {
			_, err := l.s.Commit.UnlockAccount(t.Context(), l.id, secret)
			return err
		})
		if fresh := l.reads(l.s.Open(l.id), nil); fresh != messages || l.key("first secret") != nil {
			t.Errorf("cut at %d: %d messages are unlocked", cut, fresh)
		}
		if !hit {
			if cut < 4 {
				t.Fatalf("only %d places to cut at", cut)
			}
			return
		}
	}
}

// A disk and all cluster keys reveal no mail of a locked account.
func TestLockedStateIsNoise(t *testing.T) {
	l := newLocked(t, 3)
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, []byte("first secret")); err != nil {
		t.Fatal(err)
	}
	l.deliver(3)
	a := l.s.Open(l.id)
	m, _ := l.s.MailState(a.Group())
	r := m.Read()
	defer r.Close()
	rows := 0
	if err := r.ContentsAfter(l.id, mailstore.ContentID{}, func(row *state.ContentRow) error {
		rows++
		for _, v := range [][]byte{row.WrappedKey, row.Summary} {
			if bytes.Contains(v, []byte("sea")) {
				t.Error("in clear")
			}
		}
		if _, err := a.Keys().UnwrapKey(row.ID[:], row.WrappedKey); !errors.Is(err, keyring.ErrLocked) {
			t.Errorf("a message key opens: %v", err)
		}
		return nil
	}); err != nil || rows != 6 {
		t.Errorf("%d rows, %v", rows, err)
	}
}

// Locking and unlocking at once, or on a node that has heard of only half of it,
// never leaves mail sealed to a lock whose key is gone.
func TestUnlockWhileLocking(t *testing.T) {
	l := newLocked(t, 3)
	secret, done := []byte("first secret"), 0
	l.s.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
		if done++; done != 2 {
			return nil
		}
		// The lock's key is safe; the account's keys are about to get it.
		_, err := l.s.Commit.UnlockAccount(t.Context(), l.id, secret)
		return err
	})
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret); !errors.Is(err, mailstore.ErrConflict) {
		t.Errorf("locked while it was unlocked: %v", err)
	}
	l.s.Solo(cluster.Directory).Before(nil)
	l.deliver(1)
	if k := l.key("first secret"); k != nil {
		t.Fatal("there still is a lock")
	}
	l.reads(l.s.Open(l.id), nil)
}

// An acknowledged lock holds, even if the previous one was being removed concurrently.
func TestLockWhileUnlocking(t *testing.T) {
	testkit.MarkSlow(t)
	l := newLocked(t, 3)
	secret := []byte("first secret")
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret); err != nil {
		t.Fatal(err)
	}
	dir := l.s.Solo(cluster.Directory)
	unlocked, locked, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	var calls atomic.Int32
	dir.Before(func(cluster.Proposal) error {
		switch calls.Add(1) {
		case 1: // of LockAccount: the password's record
			go func() {
				defer close(ended)
				if _, err := l.s.Commit.UnlockAccount(t.Context(), l.id, secret); !errors.Is(err, mailstore.ErrConflict) {
					t.Errorf("unlocked: %v", err)
				}
			}()
			<-unlocked
		case 3: // of UnlockAccount: its keys are exchanged, the password's record is next
			close(unlocked)
			<-locked
		}
		return nil
	})
	_, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret)
	close(locked)
	<-ended
	dir.Before(nil)
	if isLocked := l.s.Open(l.id).Locked(); (err == nil) != isLocked {
		t.Errorf("LockAccount: %v, and the mail is locked: %v", err, isLocked)
	}
	l.reads(l.with(l.key("first secret")), nil)
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, secret); err != nil {
		t.Fatal(err)
	}
	l.reads(l.s.Open(l.id), mailstore.ErrLocked)
	l.reads(l.with(l.key("first secret")), nil)
}

// A node that has not taken up a new root key yet, when the former one is destroyed,
// cannot seal an account's keys under that: nobody could read its mail again.
func TestLockUnderDestroyedRoot(t *testing.T) {
	l := newLocked(t, 3)
	ring := l.s.Ring
	use := func(e keyring.Epoch) {
		t.Helper()
		testkit.NoError(t, ring.UseRoot(e))
	}
	if _, err := ring.NewRoot(); err != nil {
		t.Fatal(err)
	}
	l.propose(&commandpb.Command{Op: &commandpb.Command_BeginRoot{BeginRoot: &commandpb.BeginRoot{Epoch: 1, Mark: mark(1), Current: true}}})
	l.propose(&commandpb.Command{Op: &commandpb.Command_BeginRoot{BeginRoot: &commandpb.BeginRoot{Epoch: 2, Mark: mark(2)}}})
	l.propose(&commandpb.Command{Op: &commandpb.Command_UseRoot{UseRoot: &commandpb.UseRoot{Epoch: 2}}})
	use(2)
	a := l.s.Open(l.id)
	wrapped, err := ring.WrapAccount(a.Keys().Account)
	testkit.NoError(t, err)
	use(1)
	l.propose(&commandpb.Command{Op: &commandpb.Command_Reseal{Reseal: &commandpb.Reseal{Items: []*commandpb.Reseal_Item{{
		What: commandpb.Reseal_ACCOUNT, Key: binary.BigEndian.AppendUint64(nil, uint64(l.id)), Old: a.WrappedKeys(), Sealed: wrapped,
	}}}}})
	dropRoot(t, l, l.propose)
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, []byte("first secret")); !errors.Is(err, mailstore.ErrConflict) {
		t.Errorf("locked under a root key that is destroyed: %v", err)
	}
	use(2)
	testkit.NoError(t, ring.DropRoot(1))
	l.reads(l.s.Open(l.id), nil)
}

// A lock that cannot be put on leaves the account's password as it was.
func TestLockTooOften(t *testing.T) {
	l := newLocked(t, 1)
	a := l.s.Open(l.id)
	keys := a.Keys().Account
	for next, err := keys, error(nil); err == nil; next, err = keys.Rotate() {
		keys = next
	}
	wrapped, err := l.s.Ring.WrapAccount(keys)
	testkit.NoError(t, err)
	l.propose(&commandpb.Command{Op: &commandpb.Command_Reseal{Reseal: &commandpb.Reseal{Items: []*commandpb.Reseal_Item{{
		What: commandpb.Reseal_ACCOUNT, Key: binary.BigEndian.AppendUint64(nil, uint64(l.id)), Old: a.WrappedKeys(), Sealed: wrapped,
	}}}}})
	if _, _, err := l.s.Commit.LockAccount(t.Context(), l.id, []byte("first secret")); !errors.Is(err, mailstore.ErrLimit) {
		t.Errorf("locked: %v", err)
	}
	if l.key("first secret") != nil {
		t.Error("the password opens a lock that is not there")
	}
	l.reads(l.s.Open(l.id), nil)
}

// The other tests have weak locks. In a node, a guess at a lock's password takes 600,000 rounds.
func TestLockHasStrongPassword(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{StrongLocks: true})
	id := s.AddAccount("anna@example.org", "first secret")
	_, _, err := s.Commit.LockAccount(t.Context(), id, []byte("first secret"))
	testkit.NoError(t, err)
	login, err := s.Lookup.Login(t.Context(), "anna@example.org")
	testkit.NoError(t, err)
	if len(login.Verifiers) != 1 || !strings.HasPrefix(login.Verifiers[0].Encode(), "SCRAM-SHA-256$600000:") {
		t.Errorf("the account's %d verifiers are not one of 600,000 rounds", len(login.Verifiers))
	}
}
