package group

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
)

func panicOnPoison(entries []cluster.Entry) error {
	for _, e := range entries {
		if strings.Contains(string(e.Command), "poison") {
			panic("a secret")
		}
	}
	return nil
}

var skipAdvice = regexp.MustCompile(`cluster skip --dry-run (\S+)`)

// awaitNamedEntry waits until some node has stopped and named an entry.
func (w *world) awaitNamedEntry() (name EntryName) {
	w.eventually("a node names the entry", func() bool {
		for _, n := range w.nodes {
			failure := errors.Join(n.fatals()...)
			if failure == nil {
				continue
			}
			if strings.Contains(failure.Error(), "secret") {
				w.t.Errorf("the error has the panic's value: %v", failure)
			}
			match := skipAdvice.FindStringSubmatch(failure.Error())
			if match != nil {
				var err error
				name, err = ParseEntryName(match[1])
				return err == nil
			}
		}
		return false
	})
	return name
}

func TestSkipEntry(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	for _, n := range w.nodes {
		n.m.ApplyErr = panicOnPoison
	}
	w.start()
	w.leader().proposeOK("append k before")
	w.same()
	absent := w.followers()[0]
	absent.kill()
	_, err := w.leader().propose(time.Second, "append k poison")
	if err == nil {
		t.Fatal("the entry was acknowledged")
	}
	name := w.awaitNamedEntry()
	keepNothing := func([]byte) error { return nil }
	for _, n := range w.nodes {
		if n == absent {
			continue
		}
		n.kill()
		o := n.options()
		mistyped := name
		mistyped.Sum++
		found, err := SkipEntry(o, mistyped, keepNothing)
		if err != nil || found.Skipped {
			t.Fatalf("a mistyped name: %+v, %v", found, err)
		}
		found, err = TryEntry(o, name)
		if err != nil || found.Failure == nil || string(found.Command) != "append k poison" {
			t.Fatalf("try: %+v, %v", found, err)
		}
		for range 2 { // the second time as after an interruption
			found, err = SkipEntry(o, name, keepNothing)
			if err != nil || !found.Skipped {
				t.Fatalf("skip: %+v, %v", found, err)
			}
		}
		n.closeJournal()
	}
	// The absent node never had the entry, and receives the empty one.
	for _, n := range w.nodes {
		n.open(false, false)
	}
	absent.proposeOK("append k after")
	w.same()
	got := absent.m.Get("k")
	if !strings.Contains(got, "before") || strings.Contains(got, "poison") {
		t.Errorf("the value is %q", got)
	}
}

func TestAppliedEntryCannotBeSkipped(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	healthy, faulty := w.leader(), w.followers()[0]
	faulty.kill()
	faulty.m.ApplyErr = panicOnPoison
	healthy.proposeOK("append k first")
	healthy.proposeOK("append k poison")
	healthy.proposeOK("append k last")
	// The three entries arrive as one batch. The next start applies them one by one.
	faulty.open(false, false)
	w.eventually("the node stops", func() bool { return len(faulty.fatals()) > 0 })
	faulty.kill()
	faulty.open(false, false)
	name := w.awaitNamedEntry()

	healthy.kill() // its state may fall back behind the entry
	o := healthy.options()
	_, err := TryEntry(o, name)
	if !errors.Is(err, ErrApplied) {
		t.Errorf("try: %v", err)
	}
	_, err = SkipEntry(o, name, func([]byte) error { return nil })
	if !errors.Is(err, ErrApplied) {
		t.Errorf("skip: %v", err)
	}
}

// A repair applies entries on its caller's goroutine, which may be within a boundary.
func TestBoundaryCannotSwallowPanicOfApply(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	n := w.nodes[0]
	n.m.ApplyErr = panicOnPoison
	w.start()
	entry := appendEntry(nil, &cluster.Entry{Kind: cluster.KindCommand, Command: []byte("set k poison")})
	var err error
	caught := boundary.Catch(func() {
		n.g.fsm.mu.Lock()
		defer n.g.fsm.mu.Unlock()
		err = n.g.fsm.applyEntries([]*raft.Log{{Index: 1000, Term: 1, Type: raft.LogCommand, Data: entry}}, nil)
	})
	if caught != nil || err == nil || boundary.IsPanic(err) {
		t.Errorf("got the panic %v and the error %v, want only an error that stops the group", caught, err)
	}
}

func TestEntryNameGolden(t *testing.T) {
	name := nameEntry(1, &cluster.Entry{Index: 57, Term: 2, Time: 1798506537273})
	if name.String() != "1-57-6435c7ca" {
		t.Errorf("got %s", name)
	}
}

func FuzzEntryName(f *testing.F) {
	for _, text := range []string{"1-57-9f86d081", "1-57", "1-57-9f86d0811", "1-57-9f86d081 x"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		name, err := ParseEntryName(text)
		if err == nil && name.String() != text {
			t.Errorf("%q became %s", text, name)
		}
	})
}
