package cryptfs

import (
	"bytes"
	"encoding/hex"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster/testkit"
)

// goldenLength says that 000002.log has 1000 bytes, with the key and id of v1.bin.
const goldenLength = "414d4c010000000700000000000003e8" +
	"a0a1a2a3a4a5a6a7a8a9aaabacadaeafb0b1b2b3b4b5b6b7b8b9babbbcbdbebf" +
	"a1339f1a128651a6faa587f29cf36211"

// FuzzLength checks that the golden record, and no other input, gives a length.
func FuzzLength(f *testing.F) {
	golden := testkit.Must(hex.DecodeString(goldenLength))
	f.Add(golden, "000002.log")
	f.Add(golden, "000003.log")
	f.Add(golden[:63], "000002.log")
	for i := 3; i < len(golden); i += 4 {
		b := bytes.Clone(golden)
		b[i] ^= 1
		f.Add(b, "000002.log")
	}
	f.Fuzz(func(t *testing.T, b []byte, name string) {
		want := int64(0)
		if bytes.Equal(b, golden) && name == "000002.log" {
			want = 1000
		}
		if got := parseLength(b, name, &ring{current: 7}); got != want {
			t.Errorf("length %d, want %d", got, want)
		}
	})
}

// Every cut into synced bytes is damage. Bytes whose sync failed may be lost, even
// if a later sync succeeded.
func TestLengths(t *testing.T) {
	mem := vfs.NewMem()
	testkit.NoError(t, mem.MkdirAll("d", 0o700))
	var fault error
	under := errorfs.Wrap(mem, errorfs.InjectorFunc(func(errorfs.Op) error { return fault }))
	fs := testkit.Must(New(under, &ring{current: 1}).(*fileSystem).WithLengths("d", func(string) bool { return true }))
	f := testkit.Must(fs.Create("d/log", cat))
	synced := testkit.Must(f.Write([]byte("synced")))
	testkit.NoError(t, f.Sync())
	testkit.Must(f.Write([]byte("not synced")))
	fault = errorfs.ErrInjected
	if f.Sync() == nil {
		t.Fatal("the failed sync was not reported")
	}
	fault = nil
	testkit.NoError(t, errors.Join(f.Sync(), f.Close()))
	raw := readFile(t, mem, "d/log")
	for n := range len(raw) + 1 {
		writeFile(t, mem, "d/log", raw[:n])
		f, err := fs.Open("d/log")
		if n >= HeaderSize+synced {
			testkit.NoError(t, testkit.Must(f, err).Close())
		} else if !errors.Is(err, ErrDamaged) {
			t.Errorf("cut to %d bytes: %v", n, err)
		}
	}
	testkit.NoError(t, fs.Remove("d/log"))
	if left := testkit.Must(mem.List("d")); len(left) > 0 {
		t.Errorf("left after Remove: %v", left)
	}
}
