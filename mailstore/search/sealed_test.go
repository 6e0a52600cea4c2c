package search

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/cryptfs"
)

// fileKeys is one file key.
type fileKeys [32]byte

func (k *fileKeys) FileKey() (uint32, *[32]byte)        { return 1, (*[32]byte)(k) }
func (k *fileKeys) FileKeyAt(uint32) (*[32]byte, error) { return (*[32]byte)(k), nil }

// TestSealedFileDamaged: a segment whose file does not open on the encrypting file
// system is made again like any damaged one. It stops neither a search nor a
// change of file keys.
func TestSealedFileDamaged(t *testing.T) {
	for _, at := range []int{0, 20} { // of the file's header: what it is, and its id
		for _, renew := range []bool{false, true} {
			under := vfs.NewMem()
			fs := cryptfs.New(under, &fileKeys{1})
			w := newWorld(t, 1)
			x := openIndex(t, fs)
			in := newIndexer(x, w)
			for _, text := range []string{"ONE TEXT", "ANOTHER TEXT"} {
				w.put(len(w.letters), nil, []string{text})
				in.Changed(1)
				testkit.NoError(t, in.Round(t.Context()))
			}
			path := x.accounts[1].path(1, segmentSuffix)
			testkit.NoError(t, x.Close())
			damage(t, under, path, func(int) int { return at })

			x = openIndex(t, fs)
			in = newIndexer(x, w)
			if renew {
				testkit.NoError(t, x.Renew(t.Context(), func(path string) (bool, error) {
					_, ok, err := cryptfs.Epoch(under, path)
					return ok, err
				}))
			}
			if n := compareAll(t, x, w, "TEXT", true); n != 1 {
				t.Errorf("%d are known", n)
			}
			testkit.NoError(t, in.Round(t.Context()))
			if n := compareAll(t, x, w, "TEXT", true); n != 2 {
				t.Errorf("made again: %d are known", n)
			}
			testkit.NoError(t, x.Close())
		}
	}
}
