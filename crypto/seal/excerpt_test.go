package seal

import (
	"bytes"
	"errors"
	"math/rand"
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func sealWithNotes(t testing.TB, key *[32]byte, raw []byte, header int, notes []byte) []byte {
	t.Helper()
	sealed, err := Seal(nil, key, raw, header, notes)
	testkit.NoError(t, err)
	return sealed
}

func openExcerpt(t *testing.T, key *[32]byte, sealed []byte) (r *Reader, size int) {
	t.Helper()
	excerpt, err := CutExcerpt(sealed)
	testkit.NoError(t, err)
	r, err = NewExcerptReader(key, slices.Clone(excerpt), int64(len(sealed)))
	testkit.NoError(t, err)
	t.Cleanup(r.Close)
	return r, len(excerpt)
}

func TestExcerptHasHeaderAndNotes(t *testing.T) {
	rnd := rand.New(rand.NewSource(1))
	for _, c := range []struct{ size, header, notes int }{
		{SmallSize + 1, 0, 0},
		{SmallSize + 1, 1000, 200},
		{100_000, 40_000, 1},
		{8 * ChunkSize, 1000, 200},
		{3 * ChunkSize, ChunkSize + 1, MaxNotes},
	} {
		raw, notes := noise(rnd, c.size), noise(rnd, c.notes)
		sealed := sealWithNotes(t, testKey(1), raw, c.header, notes)
		r, size := openExcerpt(t, testKey(1), sealed)
		if size > paddedSize(c.header+c.notes+200) {
			t.Errorf("%+v: the excerpt has %d bytes", c, size)
		}
		if got, err := r.Header(); err != nil || !bytes.Equal(got, raw[:c.header]) {
			t.Errorf("%+v: the header differs: %v", c, err)
		}
		if got, err := r.Notes(); err != nil || !bytes.Equal(got, notes) {
			t.Errorf("%+v: the notes differ: %v", c, err)
		}
		if _, err := r.AppendRange(nil, int64(c.header), 1); !errors.Is(err, ErrTruncated) {
			t.Errorf("%+v: reading beyond the header: %v", c, err)
		}
		if got, err := openAll(testKey(1), sealed); err != nil || !bytes.Equal(got, raw) {
			t.Errorf("%+v: the message differs: %v", c, err)
		}
	}
}

func TestExcerptOfSmallMessageIsWhole(t *testing.T) {
	for _, size := range []int{0, 1, SmallSize} {
		raw := noise(rand.New(rand.NewSource(1)), size)
		r, _ := openExcerpt(t, testKey(1), mustSeal(t, testKey(1), raw, size/10))
		if got, err := r.All(); err != nil || !bytes.Equal(got, raw) {
			t.Errorf("a message of %d bytes differs: %v", size, err)
		}
	}
}

func TestNotesAreSealed(t *testing.T) {
	key, notes := testKey(1), []byte("the first words of the message")
	sealed := sealWithNotes(t, key, []byte("text"), 0, notes)
	if bytes.Contains(sealed, notes[:8]) {
		t.Error("the notes are in clear")
	}
	sealed[offRest] ^= 1
	if _, err := reader(t, key, sealed).Notes(); !errors.Is(err, ErrDamaged) {
		t.Errorf("altered notes: %v", err)
	}
	if _, err := Seal(nil, key, nil, 0, make([]byte, MaxNotes+1)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("long notes: %v", err)
	}
}

// checkExcerpt takes any bytes for a body and for an excerpt. Notes that open have their length.
func checkExcerpt(t *testing.T, key *[32]byte, b []byte) {
	if excerpt, err := CutExcerpt(b); err == nil && len(excerpt) < offRest {
		t.Fatalf("an excerpt of %d bytes", len(excerpt))
	}
	r, err := NewExcerptReader(key, b[:len(b)/2], int64(len(b)))
	if err != nil {
		return
	}
	defer r.Close()
	if notes, err := r.Notes(); err == nil && len(notes) != int(r.head.notes) {
		t.Fatalf("notes of %d bytes, not %d", len(notes), r.head.notes)
	}
}
