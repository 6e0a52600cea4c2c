package keyring

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/crypto/chacha20poly1305"

	"altmail.se/altmail/cluster/testkit"
)

// keySource is a fixed key.
type keySource [KeySize]byte

func (keySource) Method() Method                            { return MethodKey }
func (k keySource) UnlockKey(Params) ([KeySize]byte, error) { return k, nil }

// wrongPassphrase gives what another passphrase would, without the work.
type wrongPassphrase struct{}

func (wrongPassphrase) Method() Method                          { return MethodArgon2id }
func (wrongPassphrase) UnlockKey(Params) ([KeySize]byte, error) { return fixed(77), nil }

func fixed(b byte) (k [KeySize]byte) {
	for i := range k {
		k[i] = b + byte(i)
	}
	return k
}

func newRing(t testing.TB) (*Ring, string, Source) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keyring")
	src := keySource(fixed(1))
	r, err := Create(path, src)
	testkit.NoError(t, err)
	return r, path, src
}

func wantErr(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("error %v, want %v", err, want)
	}
}

func TestRingKeepsEverything(t *testing.T) {
	r, path, src := newRing(t)
	if e := r.CurrentRoot(); e != 0 {
		t.Fatalf("new ring has root %d", e)
	}
	if _, err := r.SealRoot(KindCAKey, nil, nil); !errors.Is(err, ErrNoRoot) {
		t.Fatal(err)
	}
	if _, err := r.DirectoryHash(KindAddress, nil); !errors.Is(err, ErrNoRoot) {
		t.Fatal(err)
	}
	if e := testkit.Must(r.NewRoot()); e != 1 || r.CurrentRoot() != 1 {
		t.Fatalf("first root is %d, current %d", e, r.CurrentRoot())
	}
	sealed := testkit.Must(r.SealRoot(KindCAKey, []byte("ca"), []byte("private")))
	hash := testkit.Must(r.DirectoryHash(KindAddress, []byte("a@b")))
	if e := testkit.Must(r.NewRoot()); e != 2 || r.CurrentRoot() != 1 {
		t.Fatalf("second root is %d, current %d: it must wait for UseRoot", e, r.CurrentRoot())
	}
	testkit.NoError(t, r.UseRoot(2))
	wantErr(t, r.UseRoot(3), ErrNoEpoch)
	wantErr(t, r.DropRoot(2), ErrEpochInUse)
	if e := testkit.Must(r.NewLogKey()); e != 2 {
		t.Fatal(e)
	}
	testkit.Must(r.NewLogKey())
	if e := testkit.Must(r.NewFileKey()); e != 2 {
		t.Fatal(e)
	}
	testkit.NoError(t, r.DropLogKey(1))
	wantErr(t, r.DropLogKey(3), ErrEpochInUse)
	wantErr(t, r.DropLogKey(1), ErrNoEpoch)
	wantErr(t, r.DropFileKey(2), ErrEpochInUse)
	testkit.NoError(t, r.SetIdentity([]byte("key"), []byte("cert")))
	for _, f := range [][2]string{{"node", "x"}, {"empty", ""}, {"gone", "y"}, {"node", "z"}} {
		testkit.NoError(t, r.Put(f[0], []byte(f[1])))
	}
	testkit.NoError(t, r.Put("gone", nil))

	check := func(q *Ring) {
		t.Helper()
		if q.CurrentRoot() != 2 || len(q.Roots()) != 2 {
			t.Fatalf("current root %d of %d", q.CurrentRoot(), len(q.Roots()))
		}
		if got := testkit.Must(q.OpenRoot(KindCAKey, []byte("ca"), sealed)); string(got) != "private" {
			t.Fatalf("opened %q", got)
		}
		if got := testkit.Must(q.DirectoryHash(KindAddress, []byte("a@b"))); got != hash {
			t.Fatal("directory hash changed with the root")
		}
		if got := q.LogKeyEpochs(); !slices.Equal(got, []Epoch{2, 3}) {
			t.Fatalf("log key epochs %v", got)
		}
		e, k := q.LogKey()
		if k2 := testkit.Must(q.LogKeyAt(3)); e != 3 || *k != *k2 {
			t.Fatalf("log key epoch %d", e)
		}
		_, err := q.LogKeyAt(1)
		wantErr(t, err, ErrNoEpoch)
		if e, k := q.FileKey(); e != 2 || *k == *testkit.Must(q.FileKeyAt(1)) {
			t.Fatalf("file key epoch %d", e)
		}
		if k, c, ok := q.Identity(); string(k) != "key" || string(c) != "cert" || !ok {
			t.Fatalf("identity %q %q %v", k, c, ok)
		}
		if v, ok := q.Get("node"); string(v) != "z" || !ok {
			t.Fatalf("fact %q %v", v, ok)
		}
		if v, ok := q.Get("empty"); len(v) != 0 || !ok {
			t.Fatalf("empty fact %q %v", v, ok)
		}
		if _, ok := q.Get("gone"); ok {
			t.Fatal("removed fact is there")
		}
	}
	check(r)
	q := testkit.Must(Open(path, src))
	check(q)
	if *r.view.Load().logKeys[2] != *q.view.Load().logKeys[2] || r.Roots()[1] != q.Roots()[1] {
		t.Fatal("keys changed over the disk")
	}

	// Another node of the cluster.
	other, _, _ := newRing(t)
	for e, k := range r.Roots() {
		testkit.NoError(t, other.AddRoot(e, k))
	}
	index, ok := r.IndexKey()
	if !ok {
		t.Fatal("no index key")
	}
	testkit.NoError(t, other.SetIndexKey(index))
	wantErr(t, other.SetIndexKey(fixed(9)), ErrConflict)
	wantErr(t, other.AddRoot(1, fixed(9)), ErrConflict)
	wantErr(t, other.AddRoot(0, fixed(9)), ErrNoEpoch)
	if got := testkit.Must(other.OpenRoot(KindCAKey, []byte("ca"), sealed)); string(got) != "private" {
		t.Fatalf("other node opened %q", got)
	}
	if got := testkit.Must(other.DirectoryHash(KindAddress, []byte("a@b"))); got != hash {
		t.Fatal("directory hash differs between nodes")
	}

	testkit.NoError(t, r.DropRoot(1))
	_, err := r.OpenRoot(KindCAKey, []byte("ca"), sealed)
	wantErr(t, err, ErrNoEpoch)
}

func TestPutOfTheSameWritesNothing(t *testing.T) {
	r, path, _ := newRing(t)
	testkit.NoError(t, r.Put("a", []byte("b")))
	before := testkit.Must(os.ReadFile(path))
	testkit.NoError(t, r.Put("a", []byte("b")))
	testkit.NoError(t, r.Put("absent", nil))
	if !bytes.Equal(before, testkit.Must(os.ReadFile(path))) {
		t.Fatal("the file was written again")
	}
}

func TestLimits(t *testing.T) {
	r, _, _ := newRing(t)
	wantErr(t, r.Put("", nil), ErrTooLarge)
	wantErr(t, r.Put(string(make([]byte, MaxFactName+1)), nil), ErrTooLarge)
	wantErr(t, r.Put("a", make([]byte, MaxFact+1)), ErrTooLarge)
	wantErr(t, r.SetIdentity(make([]byte, maxIdentity+1), nil), ErrTooLarge)
	if err := r.SetIdentity(nil, []byte("x")); err == nil {
		t.Fatal("identity without a key taken")
	}
}

func TestCreateReplacesNothing(t *testing.T) {
	_, path, src := newRing(t)
	_, err := Create(path, src)
	wantErr(t, err, ErrExists)
	_, err = Open(path+"x", src)
	wantErr(t, err, ErrNoKeyring)
	info := testkit.Must(os.Stat(path))
	if info.Mode().Perm() != 0o600 {
		t.Fatalf("mode %04o", info.Mode().Perm())
	}
}

func TestClosedRingGivesNothing(t *testing.T) {
	r, _, _ := newRing(t)
	testkit.Must(r.NewRoot())
	r.Close()
	wantErr(t, r.Put("a", []byte("b")), ErrClosed)
	wantErr(t, r.Reseal(keySource(fixed(2))), ErrClosed)
	if _, k := r.LogKey(); k != nil {
		t.Fatal("log key after Close")
	}
	_, err := r.SealRoot(KindCAKey, nil, nil)
	wantErr(t, err, ErrNoRoot)
}

func TestReseal(t *testing.T) {
	if testing.Short() {
		t.Skip("long and sequential")
	}
	r, path, src := newRing(t)
	testkit.Must(r.NewRoot())
	pass := PassphraseSource{Read: func() ([]byte, error) { return []byte("open sesame"), nil }}
	testkit.NoError(t, r.Reseal(pass))
	testkit.NoError(t, r.Put("after", []byte("1")))
	_, err := Open(path, src)
	wantErr(t, err, ErrWrongKey)
	_, err = Open(path, wrongPassphrase{})
	wantErr(t, err, ErrWrongKey)
	_, err = Open(path, PassphraseSource{Read: func() ([]byte, error) { return nil, nil }})
	wantErr(t, err, ErrKeySource)
	q := testkit.Must(Open(path, pass))
	if _, ok := q.Get("after"); !ok || q.Roots()[1] != r.Roots()[1] {
		t.Fatal("contents lost by Reseal")
	}
}

// TestDamage flips every bit of a small ring's file and cuts it at every
// length: each must be seen, and none taken for another key.
func TestDamage(t *testing.T) {
	r, path, src := newRing(t)
	testkit.Must(r.NewRoot())
	whole := testkit.Must(os.ReadFile(path))
	for i := range whole {
		for bit := range 8 {
			b := slices.Clone(whole)
			b[i] ^= 1 << bit
			_, _, err := decodeFile(b, src)
			want := ErrDamaged
			if i == offVersion {
				want = ErrVersion
			}
			wantErr(t, err, want)
		}
		_, _, err := decodeFile(whole[:i], src)
		wantErr(t, err, ErrDamaged)
	}
	_, _, err := decodeFile(append(slices.Clone(whole), 0), src)
	wantErr(t, err, ErrDamaged)

	// The same with a right checksum, as a malicious writer makes it: the
	// seal and the key check see it.
	for i := range whole[:len(whole)-crcSize] {
		b := slices.Clone(whole)
		b[i] ^= 0x40
		resum(b)
		if _, _, err := decodeFile(b, src); err == nil {
			t.Fatalf("byte %d altered and not seen", i)
		}
	}
	_, _, err = decodeFile(whole, keySource(fixed(2)))
	wantErr(t, err, ErrWrongKey)
	huge := slices.Clone(whole)
	huge[offMethod] = byte(MethodArgon2id)
	binary.BigEndian.PutUint32(huge[offMemory:], 1<<31)
	resum(huge)
	_, _, err = decodeFile(huge, PassphraseSource{Read: func() ([]byte, error) {
		t.Error("asked for a passphrase")
		return nil, nil
	}})
	wantErr(t, err, ErrDamaged)
}

func resum(b []byte) {
	n := len(b) - crcSize
	binary.BigEndian.PutUint32(b[n:], crc32.Checksum(b[:n], crcTable))
}

func goldenRing() (*contents, *unlock, *[chacha20poly1305.NonceSizeX]byte) {
	c := newContents()
	key := func(b byte) *[KeySize]byte { k := fixed(b); return &k }
	c.roots[1], c.roots[2], c.currentRoot = key(10), key(20), 2
	c.index = key(30)
	c.logKeys[3], c.fileKeys[4], c.fileKeys[5] = key(40), key(50), key(60)
	c.identityKey, c.identityCert = []byte("private key"), []byte("certificate")
	c.facts["node"], c.facts["group"] = []byte("value"), []byte{}
	u := &unlock{method: MethodKey, params: Params{Salt: [16]byte{1, 2, 3}}, key: fixed(1)}
	return c, u, &[chacha20poly1305.NonceSizeX]byte{7, 8, 9}
}

// golden compares got with the bytes in testdata.
func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	testkit.CheckGolden(t, filepath.Join("testdata", name), hex.Dump(got))
}

func TestGoldenFile(t *testing.T) {
	c, u, nonce := goldenRing()
	b := testkit.Must(encodeFile(c, u, nonce))
	golden(t, "keyring.hex", b)
	golden(t, "contents.hex", c.encode())
	d, _, err := decodeFile(b, keySource(fixed(1)))
	testkit.NoError(t, err)
	if !bytes.Equal(d.encode(), c.encode()) {
		t.Fatal("contents changed")
	}
}

func FuzzContents(f *testing.F) {
	c, _, _ := goldenRing()
	f.Add(c.encode())
	f.Add([]byte{})
	f.Add([]byte{recFact, 0, 0, 0, 3, 1, 'a', 'b'})
	f.Add([]byte{recIdentity, 0, 0, 0, 4, 0, 0, 0, 9})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := decodeContents(b)
		if err != nil {
			return
		}
		d, err := decodeContents(c.encode())
		testkit.NoError(t, err)
		if !bytes.Equal(c.encode(), d.encode()) {
			t.Fatal("contents change when written again")
		}
		if _, err := newView(c); err != nil {
			t.Fatal(err)
		}
	})
}

func FuzzOpenFile(f *testing.F) {
	c, u, nonce := goldenRing()
	b, err := encodeFile(c, u, nonce)
	testkit.NoError(f, err)
	f.Add(b)
	f.Add(b[:90])
	f.Fuzz(func(t *testing.T, b []byte) {
		b = slices.Clone(b)
		if len(b) > crcSize {
			resum(b)
		}
		if _, _, err := decodeFile(b, keySource(fixed(1))); err != nil && !errors.Is(err, ErrDamaged) &&
			!errors.Is(err, ErrVersion) && !errors.Is(err, ErrWrongKey) {
			t.Fatalf("error without a class: %v", err)
		}
	})
}
