package machine

import (
	"testing"

	"altmail.se/altmail/mailstore/state/statetest"
)

// The digest of a known row is pinned: nodes of different versions compare
// digests.
func TestGoldenDigest(t *testing.T) {
	var h hasher
	s := h.Hash([]byte("key"), []byte("value"))
	statetest.Equal(t, "digest", s.digest().String(), "8802fb1bdc6a27355b5bb178a78d6ad1")
	var z Sum
	z.add(s)
	z.add(h.Hash([]byte("keyv"), []byte("alue")))
	if z == (Sum{s.a * 2, s.b * 2}) {
		t.Error("the boundary between key and value is not hashed")
	}
	z.remove(h.Hash([]byte("keyv"), []byte("alue")))
	z.remove(s)
	statetest.Equal(t, "emptied", z, Absent)
}

type coded interface {
	encode([]byte) []byte
	decode([]byte) error
}

// sampleRows holds a row of each kind.
func sampleRows() map[string]statetest.Sample[coded] {
	return map[string]statetest.Sample[coded]{
		"clock":   {Row: &clockRow{time: 1_800_000_000_000, commands: 5, forgotten: 4, firstOp: 3, level: 1}, Empty: &clockRow{}},
		"op":      {Row: &opRow{index: 9, result: []byte("result")}, Empty: &opRow{}},
		"op_age":  {Row: &opAgeRow{op: statetest.OpID(1), time: 7}, Empty: &opAgeRow{}},
		"applied": {Row: &appliedRow{index: 1, term: 2, sum: Sum{3, 4}}, Empty: &appliedRow{}},
	}
}

func TestGoldenRows(t *testing.T) {
	statetest.GoldenRows(t, sampleRows(), coded.encode, coded.decode, ErrCorrupt)
}

func FuzzRows(f *testing.F) { statetest.FuzzRows(f, sampleRows, coded.encode, coded.decode) }
