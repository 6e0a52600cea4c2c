package state

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

// A replica that restarts has no cached numbers, and must still write the same rows.
func TestTraceRing(t *testing.T) {
	run := func(cached bool) (numbers []uint64, refused int) {
		r := newRig(t, vfs.NewMem())
		r.applyOK(openAccount(1))
		add := func(ring mailstore.TraceRing, n int) {
			if !cached {
				r.m.traceHeads = nil
			}
			events := slices.Repeat([]*pb.AddTrace_Event{{Account: 1, Ring: uint32(ring), Sealed: []byte("sealed")}}, n)
			r.applyOK(&pb.Command{Op: &pb.Command_AddTrace{AddTrace: &pb.AddTrace{Events: events}}})
		}
		add(mailstore.RingSent, 3)
		r.applyOK(&pb.Command{Op: &pb.Command_ExpireTrace{ExpireTrace: &pb.ExpireTrace{Limit: 10}}})
		add(mailstore.RingRefused, 1)
		for range 6 {
			add(mailstore.RingSent, 1000)
		}
		r.read(func(rd *Reader) {
			statetest.NoError(t, rd.Trace(r.m.Time()/TraceHour, 1, func(row *TraceRow) error {
				if row.Ring == mailstore.RingRefused {
					refused++
				} else {
					numbers = append(numbers, row.Number)
				}
				return nil
			}))
		})
		r.check()
		return numbers, refused
	}
	for _, cached := range []bool{true, false} {
		if numbers, refused := run(cached); len(numbers) != 5000 || numbers[0] != 1000 || refused != 1 {
			t.Errorf("cached %v: %d events from %v, and %d of another ring", cached, len(numbers), numbers[:min(len(numbers), 1)], refused)
		}
	}
}
