package audit

import (
	"context"
	"encoding/hex"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", name)
	testkit.CheckGolden(t, path, got)
}

var sample = Event{
	Who: Who{User: "root", Login: "anna"}, Verb: "account export", Account: 0x1234, Object: "bo@example.org",
	Detail: "accept-risk=mix-mail", Outcome: Begun,
}

func TestGoldenEvent(t *testing.T) {
	b, err := sample.encode()
	testkit.NoError(t, err)
	golden(t, "event", b)
	if len(b)%pad != 0 {
		t.Errorf("%d bytes", len(b))
	}
	back, err := decode(b)
	if err != nil || back != sample {
		t.Errorf("came back as %+v, %v", back, err)
	}
	row := directory.AuditRow{Seq: 2, Time: 1_800_000_000_000, Node: cluster.NodeID{1}, Sealed: b}
	first := row.Follow(directory.AuditHash{})
	second := row.Follow(first)
	golden(t, "chain.hex", []byte(hex.EncodeToString(first[:])+"\n"+hex.EncodeToString(second[:])+"\n"))
}

// The longest event fits what a command takes, and shows nothing unprintable.
func TestEventBounds(t *testing.T) {
	long := strings.Repeat("\"\x1b[2J\u202e\\å", 1000)
	e := Event{Who: Who{long, long, long, long}, Verb: long, Account: 1<<64 - 1, Object: long, Detail: long, Outcome: Begun}
	b, err := e.encode()
	if err != nil || len(b)+keyring.Overhead > command.MaxRecord {
		t.Fatalf("%d bytes, %v", len(b), err)
	}
	back, err := decode(b)
	testkit.NoError(t, err)
	if strings.ContainsFunc(back.Object, func(r rune) bool { return !unicode.IsPrint(r) }) || len(back.Object) > maxText || !utf8.ValidString(back.Object) {
		t.Errorf("%q", back.Object)
	}
}

func FuzzEvent(f *testing.F) {
	b, err := sample.encode()
	testkit.NoError(f, err)
	f.Add(b)
	f.Add([]byte(`{"verb":"x","account":"18446744073709551615","later":[1]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := decode(b)
		if err != nil {
			return
		}
		out, err := e.encode()
		testkit.NoError(t, err)
		if again, err := decode(out); err != nil || again != e {
			t.Fatalf("%+v came back as %+v, %v", e, again, err)
		}
	})
}

func FuzzHead(f *testing.F) {
	f.Add(Head{Seq: 5, Hash: directory.AuditHash{7}}.String())
	f.Fuzz(func(t *testing.T, s string) {
		if h, err := ParseHead(s); err == nil {
			if again, err := ParseHead(h.String()); err != nil || again != h {
				t.Fatalf("%q is %v, then %v, %v", s, h, again, err)
			}
		}
	})
}

// rig is a directory that applies at once.
type rig struct {
	*Log
	t    *testing.T
	dir  *directory.Machine
	now  time.Time
	down error
}

func newRig(t *testing.T, ring *keyring.Ring, self byte) *rig {
	t.Helper()
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{Fatal: func(err error) { t.Error(err) }})
	testkit.NoError(t, err)
	r := &rig{t: t, now: time.UnixMilli(1_800_000_000_000)}
	r.dir, err = directory.Open(db)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := errors.Join(r.dir.Close(), db.Close()); err != nil {
			t.Error(err)
		}
	})
	r.Log = New(Config{
		Self: cluster.NodeID{self}, Ring: ring, Directory: r.dir, Propose: r.propose,
		Sync: func(context.Context) error { return r.down }, Now: func() time.Time { return r.now },
	})
	return r
}

func (r *rig) propose(_ context.Context, c *pb.Command) (*pb.Result, error) {
	if r.down != nil {
		return nil, r.down
	}
	b, err := command.Encode(c)
	if err != nil {
		return nil, err
	}
	index, _ := r.dir.Applied()
	res, err := r.dir.Apply([]cluster.Entry{{Index: index + 1, Term: 1, Kind: cluster.KindCommand, Time: uint64(r.now.UnixMilli()), Command: b}})
	if err != nil {
		return nil, err
	}
	out, err := command.DecodeResult(res[0].Value)
	if err == nil {
		err = command.Err(out.Code)
	}
	return out, err
}

func (r *rig) list() (out []string) {
	r.t.Helper()
	testkit.NoError(r.t, r.List(r.t.Context(), 0, func(x *Record) bool {
		if x.Node != r.c.Self && !x.Mark || x.Time.UnixMilli() > r.now.UnixMilli() {
			r.t.Errorf("record %d is of %s, %s", x.Seq, x.Node, x.Time)
		}
		out = append(out, strings.Join([]string{x.Who.String(), x.Verb, string(x.Outcome)}, ": "))
		return true
	}))
	return out
}

func newRing(t *testing.T) *keyring.Ring {
	t.Helper()
	dir := t.TempDir()
	key := filepath.Join(dir, "key")
	testkit.NoError(t, keyring.CreateFileKey(key))
	ring, err := keyring.Create(filepath.Join(dir, "keyring"), keyring.FileSource{Path: key})
	if err == nil {
		_, err = ring.NewRoot()
	}
	testkit.NoError(t, err)
	t.Cleanup(ring.Close)
	return ring
}

// An action of many calls gets one record per hour and user, and an action that cannot
// be recorded is refused.
func TestOnce(t *testing.T) {
	r := newRig(t, newRing(t), 1)
	anna, bo := Event{Who: Who{User: "anna"}, Verb: "account import", Account: 5}, Event{Who: Who{User: "bo"}, Verb: "account import", Account: 5}
	testkit.NoError(t, r.Write(t.Context(), anna))
	for _, e := range []Event{anna, anna, bo, bo} {
		testkit.NoError(t, r.Once(t.Context(), e))
	}
	r.now = r.now.Add(onceFor)
	testkit.NoError(t, r.Once(t.Context(), anna))
	testkit.NoError(t, r.Write(t.Context(), Event{Verb: "repair"}))
	want := []string{"anna: account import: begun", "bo: account import: begun", "anna: account import: begun", "node: repair: begun"}
	if got := r.list(); !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
	r.down = cluster.ErrUnavailable
	r.now = r.now.Add(onceFor)
	if err := r.Once(t.Context(), anna); !errors.Is(err, ErrNotRecorded) || !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("not recorded: %v", err)
	}
}

// A head kept elsewhere shows how the log has changed since.
func TestVerifyHead(t *testing.T) {
	ring := newRing(t)
	r, other := newRig(t, ring, 1), newRig(t, ring, 1)
	verify := func(r *rig, kept *Head) Copy {
		t.Helper()
		cs, err := r.Verify(t.Context(), kept)
		if err != nil || len(cs) != 1 || len(cs[0].Bad) > 0 {
			t.Fatalf("%+v, %v", cs, err)
		}
		return cs[0]
	}
	empty := verify(r, nil).End
	testkit.NoError(t, r.Write(t.Context(), Event{Verb: "a"}))
	testkit.NoError(t, other.Write(t.Context(), Event{Verb: "b"}))
	one := verify(r, nil).End
	testkit.NoError(t, r.Write(t.Context(), Event{Verb: "c"}))
	two := verify(r, nil).End
	back, err := ParseHead(two.String())
	if err != nil || back != two || two.Seq != 2 {
		t.Errorf("%v, %v", back, err)
	}
	check := func(r *rig, h Head, want Verdict) {
		t.Helper()
		if got := verify(r, &h).Kept; got != want {
			t.Errorf("record %d %q, want %q", h.Seq, got, want)
		}
	}
	check(r, empty, Intact)
	check(r, one, Intact)
	check(r, two, Intact)
	check(other, one, Differs)
	check(other, two, Ends)
	_, err = other.propose(t.Context(), &pb.Command{Op: &pb.Command_Jump{Jump: &pb.Jump{Uids: 100}}})
	testkit.NoError(t, err)
	check(other, two, Lost)
	testkit.NoError(t, r.Keep(t.Context(), 30))
	r.now = r.now.Add(31 * 24 * time.Hour)
	testkit.NoError(t, r.Write(t.Context(), Event{Verb: "d"}))
	check(r, one, Dropped)
	check(r, two, Intact) // it is the checkpoint
}

// Without a majority the log is refused soon, however long reading it may take.
func TestNoMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Config{Sync: func(ctx context.Context) error {
			<-ctx.Done()
			return cluster.ErrUnavailable
		}})
		begun := time.Now()
		if err := l.List(t.Context(), 0, nil); !errors.Is(err, cluster.ErrUnavailable) {
			t.Error(err)
		}
		if _, err := l.Verify(t.Context(), nil); !errors.Is(err, cluster.ErrUnavailable) {
			t.Error(err)
		}
		if took := time.Since(begun); took > 2*syncTimeout {
			t.Errorf("it took %s", took)
		}
	})
}

func TestMarkRecorded(t *testing.T) {
	r := newRig(t, newRing(t), 1)
	for want, failure := range []string{"", "unavailable"} {
		ctx, action := r.Begin(t.Context(), WithChange, Event{Verb: "cluster leave"})
		MarkRecorded(ctx)
		action.End(ctx, failure)
		if got := r.list(); len(got) != want {
			t.Errorf("with the failure %q, the records are %q", failure, got)
		}
	}
}
