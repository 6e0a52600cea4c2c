package snapshot

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/testkit"
)

var testNode = cluster.NodeID{1, 2, 3}

func testSealer() *logstore.Sealer { return logstore.NewSealer(testNode, 7, grouptest.Keys(1)) }

func testConf(n int) (c raft.Configuration) {
	for i := range n {
		c.Servers = append(c.Servers, raft.Server{
			Suffrage: raft.ServerSuffrage(i % 2), ID: raft.ServerID(fmt.Sprintf("node%d.1", i)), Address: raft.ServerAddress(fmt.Sprintf("node%d.1", i)),
		})
	}
	return c
}

func testMarker(index uint64) Marker {
	return Marker{Index: index, Term: 2, Configuration: testConf(3), ConfigurationIndex: 1, Taken: time.UnixMilli(1700000000000), Floor: 3}
}

func openStore(t testing.TB, fs vfs.FS, durable uint64) *Store {
	t.Helper()
	s, err := Open(Options{FS: fs, Dir: "markers", Node: testNode, Group: 7, Sealer: testSealer(), Durable: func() uint64 { return durable }})
	testkit.NoError(t, err)
	return s
}

func TestMarkers(t *testing.T) {
	fs := vfs.NewMem()
	s := openStore(t, fs, 100)
	for _, i := range []uint64{10, 20, 20, 30} {
		testkit.NoError(t, s.Put(testMarker(i)))
	}
	if err := s.Put(testMarker(25)); !errors.Is(err, ErrOlder) {
		t.Fatalf("an older marker was taken: %v", err)
	}
	s = openStore(t, fs, 100)
	list, err := s.List()
	if err != nil || len(list) != 1 || list[0].Index != 30 || !reflect.DeepEqual(list[0].Configuration, testConf(3)) {
		t.Fatalf("list %+v, %v", list, err)
	}
	if m, _ := s.Newest(); !reflect.DeepEqual(m, testMarker(30)) {
		t.Fatalf("newest %+v", m)
	}
	meta, r, err := s.Open(list[0].ID)
	testkit.NoError(t, err)
	b, err := io.ReadAll(r)
	if err != nil || int64(len(b)) != meta.Size {
		t.Fatalf("%d bytes of %d, %v", len(b), meta.Size, err)
	}
	if k, err := DecodeOffer(b); err != nil || k != (Offer{Group: 7, Index: 30, Term: 2, Source: testNode}) {
		t.Fatalf("ticket %+v, %v", k, err)
	}
	// A marker above the durable state is not shown (R1).
	s = openStore(t, fs, 25)
	if m, ok := s.Newest(); !ok || m.Index != 20 {
		t.Fatalf("newest %+v over a state at 25", m)
	}
	s = openStore(t, fs, 5)
	if _, ok := s.Newest(); ok || !s.Any() {
		t.Fatal("a marker above the state is shown")
	}
}

// TestOldMarkersStayGone: a marker that was dropped does not come back after a
// loss of power, and one that a crash left is not read: the key it is sealed
// under may have been destroyed since.
func TestOldMarkersStayGone(t *testing.T) {
	mem := vfs.NewCrashableMem()
	s := openStore(t, mem, 100)
	for _, i := range []uint64{10, 20, 30, 40} {
		testkit.NoError(t, s.Put(testMarker(i)))
	}
	crashed := mem.CrashClone(vfs.CrashCloneCfg{})
	names, err := crashed.List("markers")
	testkit.NoError(t, err)
	slices.Sort(names)
	if want := []string{markerName(30), markerName(40)}; !slices.Equal(names, want) {
		t.Errorf("after a loss of power: %q, want %q", names, want)
	}
	f, err := crashed.Create(mem.PathJoin("markers", markerName(5)), vfs.WriteCategoryUnspecified)
	testkit.NoError(t, err)
	if _, err := f.Write([]byte("sealed under a key that is gone")); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, f.Close())
	s = openStore(t, crashed, 100)
	if m, ok := s.Newest(); !ok || m.Index != 40 {
		t.Errorf("newest %+v", m)
	}
	if _, err := crashed.Stat(mem.PathJoin("markers", markerName(5))); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the one that was left: %v", err)
	}
}

// TestSink: a marker above the durable state is refused (R1).
func TestSink(t *testing.T) {
	durable := uint64(9)
	s, err := Open(Options{FS: vfs.NewMem(), Dir: "m", Sealer: testSealer(), Durable: func() uint64 { return durable }})
	testkit.NoError(t, err)
	sink, err := s.Create(1, 10, 2, testConf(1), 1, nil)
	testkit.NoError(t, err)
	if s.Any() {
		t.Fatal("Create made a marker")
	}
	if err := sink.Close(); err == nil {
		t.Fatal("a marker above the durable state was made")
	}
	durable = 10
	sink, err = s.Create(1, 10, 2, testConf(1), 1, nil)
	testkit.NoError(t, err)
	if _, err := sink.Write([]byte("x")); err == nil {
		t.Fatal("a marker took bytes")
	}
	testkit.NoError(t, sink.Close())
	if m, ok := s.Newest(); !ok || m.Index != 10 {
		t.Fatal("no marker")
	}
	sink, err = s.Create(1, 20, 2, testConf(1), 1, nil)
	testkit.NoError(t, err)
	testkit.NoError(t, errors.Join(sink.Cancel(), sink.Close()))
	if m, _ := s.Newest(); m.Index != 10 {
		t.Fatal("a cancelled marker was made")
	}
}

// TestPin: while a fetch goes on, senders offer the marker it began under.
func TestPin(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 100)
	testkit.NoError(t, s.Put(testMarker(10)))
	pinned, release := s.Pin()
	for _, i := range []uint64{20, 30, 40, 50} {
		testkit.NoError(t, s.Put(testMarker(i)))
	}
	list, err := s.List()
	if err != nil || pinned.Index != 10 || list[0].Index != 10 {
		t.Fatalf("pinned %d, offered %d, %v", pinned.Index, list[0].Index, err)
	}
	if _, _, err := s.Open(list[0].ID); err != nil {
		t.Fatal(err)
	}
	release()
	if list, _ = s.List(); list[0].Index != 50 {
		t.Fatalf("offered %d", list[0].Index)
	}
}

// TestPinOfReplacedState: once the state was replaced, the log under a pinned
// marker is gone with it. Raft started from that marker would look for entries
// that nobody has.
func TestPinOfReplacedState(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 100)
	testkit.NoError(t, s.Put(testMarker(10)))
	_, release := s.Pin()
	testkit.NoError(t, s.StageInstall(testMarker(60)))
	testkit.NoError(t, s.CommitInstall())
	list, err := s.List()
	if err != nil || list[0].Index != 60 {
		t.Fatalf("offered %d, %v", list[0].Index, err)
	}
	// The fetch that held the pin ends later.
	release()
	if list, err = s.List(); err != nil || list[0].Index != 60 {
		t.Fatalf("offered %d, %v", list[0].Index, err)
	}
}

// TestCrash crashes at every operation of a marker and of an install, keeping none,
// all or a random part of the unsynced data. Completed steps survive, and no surviving
// marker is partial.
func TestCrash(t *testing.T) {
	type step struct {
		name string
		run  func(*Store) error
	}
	steps := []step{
		{"put 10", func(s *Store) error { return s.Put(testMarker(10)) }},
		{"put 20", func(s *Store) error { return s.Put(testMarker(20)) }},
		{"put 30", func(s *Store) error { return s.Put(testMarker(30)) }},
		{"stage 40", func(s *Store) error { return s.StageInstall(testMarker(40)) }},
		{"commit 40", (*Store).CommitInstall},
		{"stage 50", func(s *Store) error { return s.StageInstall(testMarker(50)) }},
		{"abort 50", (*Store).AbortInstall},
		{"put 60", func(s *Store) error { return s.Put(testMarker(60)) }},
	}
	newest := []uint64{10, 20, 30, 30, 40, 40, 40, 60}
	staged := []uint64{0, 0, 0, 40, 0, 50, 0, 0}
	for _, pct := range []int{0, 50, 100} {
		for k := 1; ; k++ {
			mem := vfs.NewCrashableMem()
			var crashed *vfs.MemFS
			n := 0
			rng := rand.New(rand.NewPCG(uint64(k), uint64(pct)))
			fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind.ReadOrWrite() != errorfs.OpIsWrite {
					return nil
				}
				if n++; n >= k {
					if crashed == nil {
						crashed = mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: pct, RNG: rng})
					}
					return errorfs.ErrInjected
				}
				return nil
			}))
			done := 0
			s, err := Open(Options{FS: fs, Dir: "markers", Node: testNode, Group: 7, Sealer: testSealer(), Durable: func() uint64 { return 100 }})
			if err == nil {
				for _, st := range steps {
					if st.run(s) != nil {
						break
					}
					done++
				}
			}
			if crashed == nil {
				if k < 20 {
					t.Fatalf("only %d operations", k)
				}
				break
			}
			s, err = Open(Options{FS: crashed, Dir: "markers", Node: testNode, Group: 7, Sealer: testSealer(), Durable: func() uint64 { return 100 }})
			if err != nil {
				t.Fatalf("%d%% k=%d after %d steps: %v", pct, k, done, err)
			}
			m, _ := s.Newest()
			x, _ := s.Staged()
			was := func(i int) bool {
				if i < 0 {
					return m.Index == 0 && x.Index == 0
				}
				return i < len(steps) && m.Index == newest[i] && x.Index == staged[i]
			}
			// What the failing step does may or may not have happened.
			if !was(done-1) && !was(done) {
				t.Fatalf("%d%% k=%d after %d steps: newest %d, staged %d", pct, k, done, m.Index, x.Index)
			}
		}
	}
}

// TestSyncOrder records the order of syncs, so that a missing fsync shows in review.
func TestSyncOrder(t *testing.T) {
	var b strings.Builder
	mem := vfs.NewMem()
	testkit.NoError(t, mem.MkdirAll("markers", 0o700))
	fs := vfs.WithLogging(mem, func(f string, args ...any) { fmt.Fprintf(&b, f+"\n", args...) })
	s, err := Open(Options{FS: fs, Dir: "markers", Node: testNode, Group: 7, Sealer: testSealer(), Durable: func() uint64 { return 100 }})
	testkit.NoError(t, err)
	b.Reset()
	for _, err := range []error{s.Put(testMarker(1)), s.Put(testMarker(2)), s.StageInstall(testMarker(9)), s.CommitInstall()} {
		testkit.NoError(t, err)
	}
	const path = "testdata/syncs.txt"
	if os.Getenv("UPDATE_GOLDEN") != "" {
		testkit.NoError(t, os.WriteFile(path, []byte(b.String()), 0o644))
	}
	want, err := os.ReadFile(path)
	if err != nil || string(want) != b.String() {
		t.Fatalf("%v; the order is now:\n%s", err, b.String())
	}
}

func TestGolden(t *testing.T) {
	const path = "testdata/formats.txt"
	ticket := Offer{Group: 7, Index: 30, Term: 2, Source: testNode}
	conf, err := AppendConfiguration(nil, testConf(3))
	testkit.NoError(t, err)
	if os.Getenv("UPDATE_GOLDEN") != "" {
		marker, err := testMarker(42).encode(testSealer())
		testkit.NoError(t, err)
		out := fmt.Sprintf("ticket %x\nconfiguration %x\nmarker %x\n", ticket.Encode(), conf, marker)
		testkit.NoError(t, os.WriteFile(path, []byte(out), 0o644))
	}
	b, err := os.ReadFile(path)
	testkit.NoError(t, err)
	f := strings.Fields(string(b))
	get := func(i int) []byte {
		b, err := hex.DecodeString(f[i])
		testkit.NoError(t, err)
		return b
	}
	if !bytes.Equal(get(1), ticket.Encode()) || !bytes.Equal(get(3), conf) {
		t.Fatal("the encoding has changed")
	}
	m, err := decodeMarker(testSealer(), get(5))
	if err != nil || !reflect.DeepEqual(m, testMarker(42)) {
		t.Fatalf("marker %+v, %v", m, err)
	}
	bad := get(5)
	for i := range bad {
		bad[i] ^= 1
		if _, err := decodeMarker(testSealer(), bad); err == nil {
			t.Fatalf("a marker with byte %d flipped was taken", i)
		}
		bad[i] ^= 1
	}
}

func FuzzOffer(f *testing.F) {
	f.Add(Offer{Group: 1, Index: 2, Term: 3, Source: testNode}.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		k, err := DecodeOffer(b)
		if err == nil && !bytes.Equal(k.Encode(), b) {
			t.Fatalf("%x became %+v", b, k)
		}
	})
}

func FuzzConfiguration(f *testing.F) {
	b, err := AppendConfiguration(nil, testConf(3))
	testkit.NoError(f, err)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		c, rest, err := DecodeConfiguration(b)
		if err != nil {
			return
		}
		again, err := AppendConfiguration(nil, c)
		if err != nil || !bytes.Equal(again, b[:len(b)-len(rest)]) {
			t.Fatalf("%x became %+v, %v", b, c, err)
		}
	})
}
