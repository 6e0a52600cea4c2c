package keyring

import (
	"bytes"
	"crypto/ecdh"
	"encoding/hex"
	"errors"
	"os"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func lockKey(t testing.TB, b byte) *LockKey {
	t.Helper()
	secret := fixed(b)
	p, err := ecdh.X25519().NewPrivateKey(secret[:])
	testkit.NoError(t, err)
	return &LockKey{p}
}

// TestLock checks that mail needs the lock's key, and that values that the cluster
// uses while the user is logged out do not.
func TestLock(t *testing.T) {
	a := testAccount(t, 7)
	k, err := NewLockKey()
	testkit.NoError(t, err)
	before := a.Seal(nil, KindSummary, []byte("id"), []byte("from before"))
	user, err := a.Lock(k)
	testkit.NoError(t, err)
	cluster, err := decodeAccount(7, user.encode())
	testkit.NoError(t, err)
	if a.Locked() || !user.Locked() || !cluster.Locked() {
		t.Fatal("locked or not is not told")
	}
	var key [KeySize]byte = fixed(9)
	for _, by := range []*Account{user, cluster} {
		mail := by.Seal(nil, KindSummary, []byte("id"), []byte("the subject"))
		wrapped := by.WrapKey(nil, []byte("id"), &key)
		if want := map[bool]int{true: MaxWrappedKey, false: WrappedKeySize}[by == cluster]; len(wrapped) != want {
			t.Errorf("a wrapped key of %d bytes", len(wrapped))
		}
		if bytes.Contains(mail, []byte("subject")) {
			t.Error("in clear")
		}
		if got, err := user.Open(nil, KindSummary, []byte("id"), mail); err != nil || string(got) != "the subject" {
			t.Errorf("the user reads %q, %v", got, err)
		}
		if got, err := user.UnwrapKey([]byte("id"), wrapped); err != nil || got != key {
			t.Errorf("the user has key %x, %v", got, err)
		}
		_, err := cluster.Open(nil, KindSummary, []byte("id"), mail)
		wantErr(t, err, ErrLocked)
		_, err = cluster.UnwrapKey([]byte("id"), wrapped)
		wantErr(t, err, ErrLocked)
		_, err = user.Open(nil, KindSummary, []byte("other"), mail)
		wantErr(t, err, ErrDamaged)
		_, err = user.UnwrapKey([]byte("id"), wrapped[:len(wrapped)-1])
		wantErr(t, err, ErrDamaged)
		if user.Fresh(mail) != (by == user) {
			t.Errorf("fresh: %t", user.Fresh(mail))
		}
		name := by.Seal(nil, KindMailboxName, []byte("h"), []byte("Archive"))
		if got, err := cluster.Open(nil, KindMailboxName, []byte("h"), name); err != nil || string(got) != "Archive" {
			t.Errorf("the cluster reads a name as %q, %v", got, err)
		}
	}
	if user.Fresh(before) {
		t.Error("what is from before the lock is sealed like new mail")
	}
	if got, err := cluster.Open(nil, KindSummary, []byte("id"), before); err != nil || string(got) != "from before" {
		t.Errorf("from before: %q, %v", got, err)
	}

	// The user logs in, with the right key or another one.
	mail := cluster.Seal(nil, KindSummary, []byte("id"), []byte("x"))
	in, err := cluster.With(k)
	testkit.NoError(t, err)
	if _, err := in.Open(nil, KindSummary, []byte("id"), mail); err != nil {
		t.Error(err)
	}
	other, err := cluster.With(lockKey(t, 3))
	testkit.NoError(t, err)
	_, err = other.Open(nil, KindSummary, []byte("id"), mail)
	wantErr(t, err, ErrLocked)

	// New keys do not open the lock, and what the user wrote stays as good as new.
	own := in.Seal(nil, KindSummary, []byte("id"), []byte("x"))
	rotated, err := cluster.Rotate()
	if err != nil || !rotated.Locked() {
		t.Fatalf("rotated: %v, locked %t", err, rotated.Locked())
	}
	if in, err = rotated.With(k); err != nil || !in.Fresh(own) {
		t.Errorf("after a rotation: %v, fresh %t", err, in.Fresh(own))
	}
	for _, sealed := range [][]byte{mail, own, rotated.Seal(nil, KindSummary, []byte("id"), []byte("x"))} {
		if _, err := in.Open(nil, KindSummary, []byte("id"), sealed); err != nil {
			t.Error(err)
		}
	}
	free, err := in.Unlock(k)
	if err != nil || free.Locked() || free.Fresh(own) {
		t.Errorf("unlocked: %v, locked %t, fresh %t", err, free.Locked(), free.Fresh(own))
	}
	// The cluster can open values sealed to the removed lock, including late ones.
	b := free.encode()
	if at := 2 + KeySize + (len(a.keys)+1)*accountSlot; b[at] != 3 || !bytes.Equal(b[at+5:at+accountSlot], k.private.Bytes()) {
		t.Errorf("the slot of the former lock: %x", b[at:at+accountSlot])
	}
	if free, err = decodeAccount(7, b); err != nil || free.Locked() || !free.Opened(k) || free.Opened(lockKey(t, 3)) || in.Opened(k) {
		t.Fatalf("decoded: %v", err)
	}
	for _, sealed := range [][]byte{mail, own, cluster.Seal(nil, KindSummary, []byte("id"), []byte("late"))} {
		if _, err := free.Open(nil, KindSummary, []byte("id"), sealed); err != nil {
			t.Error(err)
		}
	}
	if !bytes.Equal(free.encode(), b) {
		t.Error("encoded otherwise the second time")
	}
}

// A session that began before finds the lock's key again in newer keys.
func TestLockFollows(t *testing.T) {
	k := lockKey(t, 5)
	a, err := testAccount(t, 7).Lock(k)
	testkit.NoError(t, err)
	now, err := a.Rotate()
	testkit.NoError(t, err)
	stored, err := decodeAccount(7, a.encode())
	testkit.NoError(t, err)
	stored.Follow(func(Epoch) (*Account, error) { return decodeAccount(7, now.encode()) })
	session, err := stored.With(k)
	testkit.NoError(t, err)
	mail := now.Seal(nil, KindSummary, nil, []byte("x"))
	if _, err := session.Open(nil, KindSummary, nil, mail); err != nil {
		t.Error(err)
	}
	_, err = stored.Open(nil, KindSummary, nil, mail)
	wantErr(t, err, ErrLocked)
}

func TestLockKeyWrapped(t *testing.T) {
	k := lockKey(t, 5)
	w, err := k.Wrap(7, []byte("secret"))
	testkit.NoError(t, err)
	got, err := OpenLockKey(7, []byte("secret"), w)
	if err != nil || !got.private.Equal(k.private) {
		t.Errorf("%v", err)
	}
	_, err = OpenLockKey(7, []byte("secrets"), w)
	wantErr(t, err, ErrWrongKey)
	_, err = OpenLockKey(8, []byte("secret"), w)
	wantErr(t, err, ErrWrongKey)
	for i := range w {
		if _, err := OpenLockKey(7, []byte("secret"), w[:i]); err == nil {
			t.Fatalf("cut at %d and not seen", i)
		}
	}
}

// TestGoldenLocked checks that values sealed to a lock by any version stay readable.
func TestGoldenLocked(t *testing.T) {
	k := lockKey(t, 5)
	a, err := testAccount(t, 7).Lock(k)
	testkit.NoError(t, err)
	cluster, err := decodeAccount(7, a.encode())
	testkit.NoError(t, err)
	const file = "testdata/locked-value-v1.hex"
	// Each sealing has a new nonce, so -update writes the file only if it is missing.
	if _, err := os.Stat(file); errors.Is(err, os.ErrNotExist) {
		testkit.ReadGolden(t, file, hex.EncodeToString(cluster.Seal(nil, KindSummary, []byte("object"), []byte("plaintext")))+"\n")
	}
	b, err := os.ReadFile(file)
	testkit.NoError(t, err)
	sealed, err := hex.DecodeString(strings.TrimSpace(string(b)))
	testkit.NoError(t, err)
	if got, err := a.Open(nil, KindSummary, []byte("object"), sealed); err != nil || string(got) != "plaintext" {
		t.Errorf("%q, %v", got, err)
	}
}

func BenchmarkLocked(b *testing.B) {
	a, err := testAccount(b, 7).Lock(lockKey(b, 5))
	testkit.NoError(b, err)
	cluster, err := decodeAccount(7, a.encode())
	testkit.NoError(b, err)
	plain := bytes.Repeat([]byte("x"), 400)
	sealed := cluster.Seal(nil, KindSummary, nil, plain)
	b.Run("seal", func(b *testing.B) {
		for b.Loop() {
			cluster.Seal(nil, KindSummary, nil, plain)
		}
	})
	b.Run("open", func(b *testing.B) {
		for b.Loop() {
			if _, err := a.Open(nil, KindSummary, nil, sealed); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// TestLockOften checks that a user can lock an account forevery trip, for years.
func TestLockOften(t *testing.T) {
	if testing.Short() {
		t.Skip("long and sequential")
	}
	a := testAccount(t, 7)
	for range 80 {
		k, err := NewLockKey()
		testkit.NoError(t, err)
		a = testkit.Must(testkit.Must(a.Lock(k)).Unlock(k))
	}
	if b := testkit.Must(decodeAccount(7, a.encode())); b.Epoch() != a.Epoch() {
		t.Fatal("epochs lost")
	}
}

// TestLockCanBeTakenAway: an account that has nearly all the keys it can hold is not
// locked forever.
func TestLockCanBeTakenAway(t *testing.T) {
	if testing.Short() {
		t.Skip("long and sequential")
	}
	for rotations := range 3 {
		a, err := NewAccount(1)
		for range rotations {
			if err == nil {
				a, err = a.Rotate()
			}
		}
		for err == nil {
			k, kerr := NewLockKey()
			if kerr != nil {
				t.Fatal(kerr)
			}
			if a, err = a.Lock(k); err != nil {
				break
			}
			if next, rerr := a.Rotate(); rerr == nil && len(a.keys) > maxAccountEpochs/2 {
				a = next
			}
			if a, err = a.Unlock(k); err != nil {
				t.Fatalf("after %d rotations: the lock stays: %v", rotations, err)
			}
		}
		wantErr(t, err, ErrTooLarge)
	}
}
