package keyring

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"math/rand"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func testAccount(t testing.TB, id uint64) *Account {
	t.Helper()
	a, err := makeAccount(id, fixed(100), []slot{{slotSymmetric, 1, fixed(110)}, {slotSymmetric, 3, fixed(120)}}, nil)
	testkit.NoError(t, err)
	return a
}

func TestWrapAccount(t *testing.T) {
	r, _, _ := newRing(t)
	testkit.Must(r.NewRoot())
	a := testkit.Must(NewAccount(7))
	wrapped := testkit.Must(r.WrapAccount(a))
	if e := testkit.Must(boxEpoch(wrapped)); e != 1 {
		t.Fatalf("wrapped under root %d", e)
	}
	b := testkit.Must(r.UnwrapAccount(7, wrapped))
	sealed := a.Seal(nil, KindSummary, []byte("obj"), []byte("text"))
	if got := testkit.Must(b.Open(nil, KindSummary, []byte("obj"), sealed)); string(got) != "text" {
		t.Fatalf("opened %q", got)
	}
	if a.Hash(KindThread, []byte("x")) != b.Hash(KindThread, []byte("x")) {
		t.Fatal("hash differs after unwrap")
	}
	_, err := r.UnwrapAccount(8, wrapped)
	wantErr(t, err, ErrDamaged)
	_, err = r.UnwrapAccount(7, wrapped[:20])
	wantErr(t, err, ErrDamaged)
	_, err = r.UnwrapAccount(7, nil)
	wantErr(t, err, ErrDamaged)

	// A rotation of the root leaves the old wrap readable until re-wrapped.
	testkit.Must(r.NewRoot())
	testkit.NoError(t, r.UseRoot(2))
	again := testkit.Must(r.WrapAccount(testkit.Must(r.UnwrapAccount(7, wrapped))))
	if e := testkit.Must(boxEpoch(again)); e != 2 {
		t.Fatalf("wrapped under root %d", e)
	}
	testkit.NoError(t, r.DropRoot(1))
	_, err = r.UnwrapAccount(7, wrapped)
	wantErr(t, err, ErrNoEpoch)
	testkit.Must(r.UnwrapAccount(7, again))
}

func TestAccountRotation(t *testing.T) {
	a := testkit.Must(NewAccount(7))
	old := a.Seal(nil, KindSummary, nil, []byte("old"))
	key := fixed(3)
	oldKey := a.WrapKey(nil, []byte("body"), &key)
	b := testkit.Must(a.Rotate())
	if b.Epoch() != 2 || a.Epoch() != 1 {
		t.Fatalf("epochs %d %d", a.Epoch(), b.Epoch())
	}
	if got := testkit.Must(b.Open(nil, KindSummary, nil, old)); string(got) != "old" {
		t.Fatalf("opened %q", got)
	}
	if e := testkit.Must(boxEpoch(b.Seal(nil, KindSummary, nil, nil))); e != 2 {
		t.Fatalf("sealed under %d", e)
	}
	if a.Hash(KindThread, []byte("x")) != b.Hash(KindThread, []byte("x")) {
		t.Fatal("hash changed with the rotation")
	}
	_, err := a.Open(nil, KindSummary, nil, b.Seal(nil, KindSummary, nil, nil))
	wantErr(t, err, ErrNoEpoch)
	_, err = b.Drop(2)
	wantErr(t, err, ErrEpochInUse)
	_, err = b.Drop(9)
	wantErr(t, err, ErrNoEpoch)
	c := testkit.Must(b.Drop(1))
	_, err = c.UnwrapKey([]byte("body"), oldKey)
	wantErr(t, err, ErrNoEpoch)
	if !slices.Equal(c.Epochs(), []Epoch{2}) || !slices.Equal(b.Epochs(), []Epoch{1, 2}) {
		t.Fatal("epochs", c.Epochs(), b.Epochs())
	}
	for range maxAccountEpochs - 1 {
		c = testkit.Must(c.Rotate())
	}
	_, err = c.Rotate()
	wantErr(t, err, ErrTooLarge)
	if d := testkit.Must(decodeAccount(7, c.encode())); d.Epoch() != c.Epoch() {
		t.Fatal("epochs lost")
	}
}

// TestBinding: a value opens only as what it was sealed as.
func TestBinding(t *testing.T) {
	a, b := testAccount(t, 7), testAccount(t, 8)
	sealed := a.Seal([]byte("before"), KindSummary, []byte("obj"), []byte("text"))
	if !bytes.HasPrefix(sealed, []byte("before")) || len(sealed) != 6+4+Overhead {
		t.Fatal("Seal does not append")
	}
	sealed = sealed[6:]
	if got := testkit.Must(a.Open([]byte("x"), KindSummary, []byte("obj"), sealed)); string(got) != "xtext" {
		t.Fatalf("opened %q", got)
	}
	epoch := slices.Clone(sealed)
	binary.BigEndian.PutUint32(epoch[1:], 1)
	for name, open := range map[string]func() ([]byte, error){
		"account": func() ([]byte, error) { return b.Open([]byte("x"), KindSummary, []byte("obj"), sealed) },
		"kind":    func() ([]byte, error) { return a.Open([]byte("x"), KindThread, []byte("obj"), sealed) },
		"object":  func() ([]byte, error) { return a.Open([]byte("x"), KindSummary, []byte("obk"), sealed) },
		"epoch":   func() ([]byte, error) { return a.Open([]byte("x"), KindSummary, []byte("obj"), epoch) },
		"cut":     func() ([]byte, error) { return a.Open([]byte("x"), KindSummary, []byte("obj"), sealed[:Overhead+3]) },
		"longer": func() ([]byte, error) {
			return a.Open([]byte("x"), KindSummary, []byte("obj"), append(slices.Clone(sealed), 0))
		},
	} {
		got, err := open()
		wantErr(t, err, ErrDamaged)
		if string(got) != "x" {
			t.Fatalf("%s: dst changed to %q", name, got)
		}
	}
	for i := range sealed {
		c := slices.Clone(sealed)
		c[i] ^= 1
		if _, err := a.Open(nil, KindSummary, []byte("obj"), c); err == nil {
			t.Fatalf("byte %d altered and not seen", i)
		}
	}
	newer := append([]byte{3}, sealed[1:]...)
	_, err := a.Open(nil, KindSummary, []byte("obj"), newer)
	wantErr(t, err, ErrVersion)
	_, err = a.UnwrapKey([]byte("obj"), newer)
	wantErr(t, err, ErrVersion)
}

func TestWrapKey(t *testing.T) {
	a := testAccount(t, 7)
	key := fixed(3)
	w := a.WrapKey(nil, []byte("body"), &key)
	if len(w) != WrappedKeySize {
		t.Fatalf("%d bytes", len(w))
	}
	if got := testkit.Must(a.UnwrapKey([]byte("body"), w)); got != key {
		t.Fatal("another key")
	}
	_, err := a.UnwrapKey([]byte("other"), w)
	wantErr(t, err, ErrDamaged)
	_, err = a.UnwrapKey([]byte("body"), w[:WrappedKeySize-1])
	wantErr(t, err, ErrDamaged)
	// A wrapped key is no value of another kind.
	_, err = a.Open(nil, KindSummary, []byte("body"), w)
	wantErr(t, err, ErrDamaged)
}

// TestHashTwin compares with a plain HMAC.
func TestHashTwin(t *testing.T) {
	a := testAccount(t, 7)
	index := fixed(100)
	key := testkit.Must(deriveKey(&index, "altmail account index 1"))
	rnd := rand.New(rand.NewSource(1))
	for n := range 300 {
		data := make([]byte, n)
		rnd.Read(data)
		h := hmac.New(sha256.New, key[:])
		h.Write([]byte{byte(KindThread)})
		h.Write(data)
		if got := a.Hash(KindThread, data); !bytes.Equal(got[:], h.Sum(nil)[:16]) {
			t.Fatalf("%d bytes: hash differs from HMAC", n)
		}
	}
	if a.Hash(KindThread, []byte("x")) == a.Hash(KindAddress, []byte("x")) {
		t.Fatal("kind is not in the hash")
	}
}

// goldenValue returns "plaintext", sealed by testAccount 7 as the summary of "object".
func goldenValue(t testing.TB) []byte {
	var digits string
	for line := range strings.Lines(string(testkit.Must(os.ReadFile("testdata/sealed.hex")))) {
		digits += strings.ReplaceAll(line[10:58], " ", "")
	}
	return testkit.Must(hex.DecodeString(digits))
}

func TestGoldenAccount(t *testing.T) {
	a := testAccount(t, 7)
	golden(t, "account.hex", a.encode())
	if got := testkit.Must(a.Open(nil, KindSummary, []byte("object"), goldenValue(t))); string(got) != "plaintext" {
		t.Errorf("the golden value opens to %q", got)
	}
	h := a.Hash(KindMailboxName, []byte("INBOX"))
	golden(t, "hash.hex", h[:])
}

func TestAccountSlots(t *testing.T) {
	b := testAccount(t, 7).encode()
	unknown := slices.Clone(b)
	unknown[2+KeySize] = slotOpened + 1
	_, err := decodeAccount(7, unknown)
	wantErr(t, err, ErrSlot)
	// What the cluster needs without the user has to have a key.
	locked := slices.Clone(b)
	locked[2+KeySize], locked[2+KeySize+accountSlot] = slotX25519, slotX25519
	_, err = decodeAccount(7, locked)
	wantErr(t, err, ErrDamaged)
	// A low-order point: anyone could open values sealed to it.
	low := slices.Clone(b)
	low[2+KeySize] = slotX25519
	clear(low[2+KeySize+5 : 2+KeySize+accountSlot])
	_, err = decodeAccount(7, low)
	wantErr(t, err, ErrDamaged)
	newer := slices.Clone(b)
	newer[0] = 2
	_, err = decodeAccount(7, newer)
	wantErr(t, err, ErrVersion)
	for i := range b {
		if _, err := decodeAccount(7, b[:i]); err == nil {
			t.Fatalf("cut at %d and not seen", i)
		}
	}
	swapped := slices.Clone(b)
	copy(swapped[2+KeySize:], b[2+KeySize+accountSlot:])
	copy(swapped[2+KeySize+accountSlot:], b[2+KeySize:])
	_, err = decodeAccount(7, swapped)
	wantErr(t, err, ErrDamaged)
}

func TestConcurrentUse(t *testing.T) {
	a := testAccount(t, 7)
	var wg sync.WaitGroup
	for g := range 4 {
		wg.Go(func() {
			text := bytes.Repeat([]byte{byte(g)}, 100)
			key := fixed(byte(g))
			want := a.Hash(KindThread, text)
			for range 200 {
				got, err := a.Open(nil, KindSummary, text[:5], a.Seal(nil, KindSummary, text[:5], text))
				if err != nil || !bytes.Equal(got, text) {
					t.Errorf("opened %q, %v", got, err)
				}
				k, err := a.UnwrapKey(text, a.WrapKey(nil, text, &key))
				if err != nil || k != key {
					t.Errorf("key differs, %v", err)
				}
				if a.Hash(KindThread, text) != want {
					t.Error("hash differs")
				}
			}
		})
	}
	wg.Wait()
}

func TestNoAllocations(t *testing.T) {
	a := testAccount(t, 7)
	object, text, key := make([]byte, 16), make([]byte, 400), fixed(1)
	buf, out := make([]byte, 0, 1024), make([]byte, 0, 1024)
	sealed := a.Seal(nil, KindSummary, object, text)
	wrapped := a.WrapKey(nil, object, &key)
	for name, f := range map[string]func(){
		"Seal": func() { buf = a.Seal(buf[:0], KindSummary, object, text) },
		"Open": func() {
			if _, err := a.Open(out[:0], KindSummary, object, sealed); err != nil {
				t.Fatal(err)
			}
		},
		"UnwrapKey": func() {
			if _, err := a.UnwrapKey(object, wrapped); err != nil {
				t.Fatal(err)
			}
		},
		"Hash": func() { a.Hash(KindThread, text) },
	} {
		if n := testing.AllocsPerRun(200, f); n > 0.5 && !raceEnabled {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
}

func FuzzAccountKeys(f *testing.F) {
	f.Add(testAccount(f, 7).encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		a, err := decodeAccount(7, b)
		if err == nil && !bytes.Equal(a.encode(), b) {
			t.Fatal("account keys change when written again")
		}
	})
}

func FuzzOpenValue(f *testing.F) {
	a := testAccount(f, 7)
	valid := goldenValue(f)
	f.Add(valid)
	f.Add(make([]byte, Overhead))
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, err := a.Open(nil, KindSummary, []byte("object"), b); (err == nil) != bytes.Equal(b, valid) {
			t.Fatalf("opened forged bytes: %v", err)
		}
		if _, err := a.UnwrapKey([]byte("o"), b); err == nil {
			t.Fatal("unwrapped forged bytes")
		}
	})
}

func BenchmarkSeal400(b *testing.B) {
	a := testAccount(b, 7)
	object, text, buf := make([]byte, 16), make([]byte, 400), make([]byte, 0, 1024)
	b.ReportAllocs()
	b.SetBytes(400)
	for b.Loop() {
		buf = a.Seal(buf[:0], KindSummary, object, text)
	}
}

func BenchmarkOpen400(b *testing.B) {
	a := testAccount(b, 7)
	object, buf := make([]byte, 16), make([]byte, 0, 1024)
	sealed := a.Seal(nil, KindSummary, object, make([]byte, 400))
	b.ReportAllocs()
	b.SetBytes(400)
	for b.Loop() {
		if _, err := a.Open(buf[:0], KindSummary, object, sealed); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkUnwrapKey(b *testing.B) {
	a, key := testAccount(b, 7), fixed(1)
	object := make([]byte, 16)
	wrapped := a.WrapKey(nil, object, &key)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := a.UnwrapKey(object, wrapped); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkHash(b *testing.B) {
	a := testAccount(b, 7)
	data := make([]byte, 60)
	b.ReportAllocs()
	for b.Loop() {
		a.Hash(KindThread, data)
	}
}
