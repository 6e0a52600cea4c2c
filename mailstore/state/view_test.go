package state

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

func fill(r *rig, n int) {
	r.applyOK(openAccount(alice, "Archive"))
	for i := range n {
		r.applyOK(deliver(alice, "INBOX", placed(uint64(i+1), 500, fmt.Sprint(i))))
	}
}

// A state streamed while its source goes on applying is the state at the
// view's index, and the receiver goes on from there to the same digest.
func TestInstallUnderLoad(t *testing.T) {
	src := newRig(t, vfs.NewMem())
	fill(src, 300)
	v, err := src.m.View()
	testkit.NoError(t, err)
	at, term := v.Index()

	dst := newRig(t, vfs.NewMem())
	dst.applyOK(openAccount(bob)) // to be replaced
	events := 0
	dst.m.OnEvents = func(es []mailstore.Event) {
		for _, e := range es {
			if e.Reset {
				events++
			}
		}
	}
	before := dst.m.Read()
	stage, err := dst.m.Stage(at, term)
	testkit.NoError(t, err)
	var more []cluster.Entry
	for i := range 50 {
		more = append(more, src.entry(deliver(alice, "Archive", placed(uint64(1000+i), 10))))
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for _, e := range more {
			if _, err := src.m.Apply([]cluster.Entry{e}); err != nil {
				t.Error(err)
			}
		}
	})
	statetest.Stream(t, v, stage)
	wg.Wait()
	want := v.Digest()
	if err := stage.Install(); !errors.Is(err, machine.ErrStage) {
		t.Fatalf("an install without a proof of the digest: %v", err)
	}
	if err := stage.Verify(cluster.Digest{1}); !errors.Is(err, machine.ErrBadBlock) {
		t.Fatalf("a wrong digest was accepted: %v", err)
	}
	testkit.NoError(t, stage.Verify(want))
	testkit.NoError(t, stage.Install())
	testkit.NoError(t, stage.Abort())
	testkit.NoError(t, v.Close())
	got, idx := dst.m.Digest()
	statetest.Equal(t, "installed", []any{got, idx, dst.m.Durable()}, []any{want, at, at})
	statetest.Equal(t, "reset events", events, 1)
	if _, found, err := before.Account(bob); err != nil || !found {
		t.Errorf("a reader from before the install lost its view: %v %v", found, err)
	}
	if _, found, _ := before.Account(alice); found {
		t.Error("a reader from before the install sees what came after")
	}
	testkit.NoError(t, before.Close())
	dst.apply(more...)
	a, ai := src.m.Digest()
	b, bi := dst.m.Digest()
	statetest.Equal(t, "after the same entries", []any{b, bi}, []any{a, ai})
	dst.index = src.index
}
