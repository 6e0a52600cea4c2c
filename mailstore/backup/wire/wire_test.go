package wire

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"path/filepath"
	"reflect"
	"testing"

	"filippo.io/age"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// golden compares with, or writes, a hex dump.
func golden(t *testing.T, name string, b []byte) {
	t.Helper()
	path := filepath.Join("testdata", name)
	testkit.CheckGolden(t, path, hex.Dump(b))
}

func TestFrames(t *testing.T) {
	var b bytes.Buffer
	for k := KindChunk; k <= KindNotHere; k++ {
		testkit.NoError(t, Write(&b, k, []byte{byte(k), 0xaa}, []byte("payload")))
	}
	testkit.NoError(t, Write(&b, KindEnd))
	golden(t, "frames.hex", b.Bytes())
	whole := bytes.Clone(b.Bytes())
	r := NewReader(&b)
	for k := KindChunk; k <= KindNotHere; k++ {
		got, p, err := r.Next()
		if err != nil || got != k || string(p) != string([]byte{byte(k), 0xaa})+"payload" {
			t.Fatalf("%d %q: %v", got, p, err)
		}
	}
	if _, _, err := r.Next(); !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	// No cut goes unnoticed.
	for n := range whole {
		r := NewReader(bytes.NewReader(whole[:n]))
		var err error
		for err == nil {
			_, _, err = r.Next()
		}
		if !errors.Is(err, ErrStream) {
			t.Fatalf("cut at %d: %v", n, err)
		}
	}
	b.Reset()
	testkit.NoError(t, Write(&b, KindError, []byte("no")))
	var re *RemoteError
	if _, _, err := NewReader(&b).Next(); !errors.As(err, &re) || re.Text != "no" {
		t.Fatal(err)
	}
}

func testSealer(t *testing.T) (*Sealer, *age.X25519Identity, [32]byte) {
	t.Helper()
	id, err := age.GenerateX25519Identity()
	testkit.NoError(t, err)
	index := [32]byte{1, 2, 3}
	s, err := NewSealer(index, []string{"b", "a"}, []age.Recipient{id.Recipient()})
	testkit.NoError(t, err)
	return s, id, index
}

func TestSeal(t *testing.T) {
	s, id, index := testSealer(t)
	hid, head, err := s.Head(&Head{Cluster: "c.1", Roots: map[uint32][]byte{1: make([]byte, 32)}, Current: 1, Index: index[:], Recipients: []string{"a", "b"}})
	testkit.NoError(t, err)
	cid, chunk, err := s.Chunk(7, []byte("records"))
	testkit.NoError(t, err)
	// The ids are those of every node and every time.
	golden(t, "ids.hex", append(hid[:], cid[:]...))
	if s.ChunkID(7, []byte("records")) != cid || s.ChunkID(8, []byte("records")) == cid {
		t.Fatal("ids")
	}
	o, err := NewOpener([]age.Identity{id}, head)
	testkit.NoError(t, err)
	if b, err := o.Chunk(7, cid, chunk); err != nil || string(b) != "records" {
		t.Fatalf("%q: %v", b, err)
	}
	for n := range chunk {
		bad := bytes.Clone(chunk)
		bad[n] ^= 1
		if _, err := o.Chunk(7, cid, bad); err == nil {
			t.Fatalf("a flip at %d is not seen", n)
		}
	}
	if _, err := NewOpener([]age.Identity{id}, chunk); !errors.Is(err, ErrSealed) {
		t.Fatalf("a chunk for a head: %v", err)
	}
	// Somebody who knows the recipients, but not the cluster's keys.
	f, err := NewSealer([32]byte{9}, []string{"b", "a"}, s.to)
	testkit.NoError(t, err)
	_, forged, err := f.Chunk(7, []byte("forged!"))
	testkit.NoError(t, err)
	if _, err := o.Chunk(7, cid, forged); !errors.Is(err, ErrSealed) {
		t.Fatalf("a forged chunk: %v", err)
	}
}

func TestLog(t *testing.T) {
	entries := []cluster.Entry{
		{Index: 7, Term: 2, Kind: cluster.KindCommand, Time: 1_700_000_000_000, First: 99, Op: cluster.OpID{1, 2, 3}, Command: []byte("command")},
		{Index: 8, Term: 3, Kind: cluster.KindConfig},
	}
	var b []byte
	for i := range entries {
		b = AppendEntry(b, &entries[i])
	}
	golden(t, "entries.hex", b)
	s, id, index := testSealer(t)
	_, head, err := s.Head(&Head{Cluster: "c.1", Roots: map[uint32][]byte{1: make([]byte, 32)}, Current: 1, Index: index[:], Recipients: []string{"a", "b"}})
	testkit.NoError(t, err)
	o, err := NewOpener([]age.Identity{id}, head)
	testkit.NoError(t, err)
	lid, sealed, err := s.Log(7, "c.1", b)
	testkit.NoError(t, err)
	if got, err := o.Log(7, lid, sealed); err != nil || !reflect.DeepEqual(got, entries) {
		t.Fatalf("%+v: %v", got, err)
	}
	if _, err := o.Chunk(7, lid, sealed); !errors.Is(err, ErrSealed) {
		t.Errorf("a log for a piece of state: %v", err)
	}
	// The same numbers of another incarnation are other entries.
	lid, sealed, err = s.Log(7, "c.2", b)
	testkit.NoError(t, err)
	if _, err := o.Log(7, lid, sealed); !errors.Is(err, ErrSealed) {
		t.Errorf("the log of another incarnation: %v", err)
	}
}

func FuzzEntries(f *testing.F) {
	f.Add(AppendEntry(AppendEntry(nil, &cluster.Entry{Index: 1, Command: []byte("x")}), &cluster.Entry{Index: 2}))
	f.Fuzz(func(t *testing.T, b []byte) {
		entries, err := Entries(b)
		if err != nil {
			return
		}
		var again []byte
		for i := range entries {
			again = AppendEntry(again, &entries[i])
		}
		if !bytes.Equal(again, b) {
			t.Errorf("%x is read as %x", b, again)
		}
	})
}

func FuzzFrames(f *testing.F) {
	var b bytes.Buffer
	testkit.NoError(f, Write(&b, KindBody, make([]byte, 40)))
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		r := NewReader(bytes.NewReader(b))
		for {
			k, p, err := r.Next()
			if err != nil {
				return
			}
			if k == KindEnd || len(p) > len(b) {
				t.Fatal("more than there is")
			}
		}
	})
}
