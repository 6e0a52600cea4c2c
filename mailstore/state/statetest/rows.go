package statetest

import (
	"bytes"
	"encoding/hex"
	"errors"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// Sample is a row and an empty row of its kind to decode into.
type Sample[R any] struct{ Row, Empty R }

// GoldenRows compares each sample with testdata/NAME.hex. Row bytes are on disk, in
// digests and in snapshots.
func GoldenRows[R any](
	t *testing.T, samples map[string]Sample[R], encode func(R, []byte) []byte, decode func(R, []byte) error,
	corrupt error,
) {
	for name, s := range samples {
		b := encode(s.Row, nil)
		path := filepath.Join("testdata", name+".hex")
		testkit.CheckGolden(t, path, hex.EncodeToString(b)+"\n")
		err := decode(s.Empty, b)
		if err != nil || !reflect.DeepEqual(s.Empty, s.Row) {
			t.Errorf("%s came back as %+v, %v", name, s.Empty, err)
		}
		// A row of another version or a truncated row is rejected. Truncation of trailing
		// free-form bytes is detected only by the digest.
		for _, bad := range [][]byte{append([]byte{b[0] + 1}, b[1:]...), b[:1]} {
			if err := decode(s.Empty, bad); !errors.Is(err, corrupt) {
				t.Errorf("%s as %x: %v", name, bad, err)
			}
		}
	}
}

// FuzzRows checks that every row that a decoder accepts is encoded to the same bytes.
// Otherwise two machines could hold one state in different bytes.
func FuzzRows[R any](
	f *testing.F, samples func() map[string]Sample[R], encode func(R, []byte) []byte, decode func(R, []byte) error,
) {
	names := slices.Sorted(maps.Keys(samples()))
	for i, n := range names {
		f.Add(uint8(i), encode(samples()[n].Row, nil))
	}
	f.Fuzz(func(t *testing.T, which uint8, b []byte) {
		name := names[int(which)%len(names)]
		r := samples()[name].Empty
		if decode(r, b) == nil && !bytes.Equal(encode(r, nil), b) {
			t.Fatalf("%s %x is written again as %x", name, b, encode(r, nil))
		}
	})
}
