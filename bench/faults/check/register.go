package check

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// register is a message's flags and mod-sequence as a linearizable register.
type register struct {
	flags Flags
	// modseq is its mod-sequence if exact, else a lower bound.
	modseq uint64
	exact  bool
	// unsure holds the flags whose value is not known yet.
	unsure Flags
	// progress has a byte for each burst: how many of its acknowledged STOREs took effect.
	progress string
}

// access is one operation on a register.
type access struct {
	op   *Op
	read *Row // the value read; nil for a write
	// void means that the message may have been expunged, so OK proves nothing.
	void bool
	// The access comes after the first `after` acknowledged STOREs of the burst with index
	// lane in register.progress. counts is set if it is the next of them.
	lane   int
	after  byte
	counts bool
}

func (a access) String() string {
	if a.read != nil {
		return fmt.Sprintf("op %d saw (%s) at %d", a.op.ID, a.read.Flags, a.read.ModSeq)
	}
	return fmt.Sprintf("op %d %s %s (%s) since %d", a.op.ID, a.op.Kind, a.op.Mode, a.op.Flags, a.op.Since)
}

var model = porcupine.Model{
	Step: func(state, input, _ any) (bool, any) {
		s, a := state.(register), input.(access)
		if a.after > 0 && s.progress[a.lane] < a.after {
			return false, s
		}
		if a.counts {
			progress := []byte(s.progress)
			progress[a.lane]++
			s.progress = string(progress)
		}
		if a.read != nil {
			r := a.read
			if (r.Flags^s.flags)&^s.unsure != 0 || (r.ModSeq != 0 && (r.ModSeq < s.modseq || (s.exact && r.ModSeq != s.modseq))) {
				return false, s
			}
			s.flags, s.unsure = r.Flags, 0
			if r.ModSeq != 0 {
				s.modseq, s.exact = r.ModSeq, true
			}
			return true, s
		}
		op := a.op
		if op.Since != 0 {
			newer := s.modseq > op.Since
			switch {
			case op.Kind == Modified:
				return newer || !s.exact || a.void, s
			case newer && op.Outcome == Answered && !a.void:
				return false, s
			case newer:
				return true, s // the condition failed, but no reply reported it
			}
		}
		after := op.Mode.Apply(s.flags, op.Flags)
		if (after^s.flags)&^s.unsure != 0 {
			s.modseq++
		}
		s.unsure &^= op.Flags
		if op.Mode == Set {
			s.unsure = 0
		}
		s.flags, s.exact = after, false
		return true, s
	},
	DescribeOperation: func(input, _ any) string { return input.(access).String() },
}

// registerTime limits the search for a valid order of one message's STOREs. A timeout
// is not a violation.
const registerTime = 3 * time.Second

// checkFlags checks that each message's flags and mod-sequence are linearizable: some order
// of the STOREs, each between its start and its reply, must explain all reads. The
// order must keep the acknowledged STOREs of a burst as they were sent.
func checkFlags(x *index) (out []Violation) {
	x.eachCopy(func(c copyOf, seen []sighting) {
		op := x.create[c]
		if op == nil {
			return // the presence rule reports this
		}
		var ops []porcupine.Operation
		add := func(a access, from, to time.Duration) {
			ops = append(ops, porcupine.Operation{ClientId: len(ops), Input: a, Call: int64(from), Return: int64(to)})
		}
		lanes, acknowledged := map[int]int{}, map[int]byte{} // by burst
		for _, s := range slices.SortedStableFunc(slices.Values(x.stores[c]), func(a, b *Op) int { return a.Seq - b.Seq }) {
			end, void := s.End, x.mayBeRemoved(c, s)
			switch {
			case s.Kind == Store && s.Outcome == Refused:
				continue
			case s.Outcome == Unknown || void:
				end = math.MaxInt64
			}
			if _, ok := lanes[s.Burst]; !ok && s.Burst != 0 {
				lanes[s.Burst] = len(lanes)
			}
			write := access{op: s, void: void, lane: lanes[s.Burst], after: acknowledged[s.Burst]}
			write.counts = s.Burst != 0 && end == s.End
			if write.counts {
				acknowledged[s.Burst]++
			}
			add(write, s.Start, end)
			if s.Reported != nil {
				// The answer shows the message at some moment from the
				// change to the answer.
				add(access{op: s, read: s.Reported, lane: write.lane, after: acknowledged[s.Burst]}, s.Start, s.End)
			}
		}
		for _, s := range seen {
			if s.row != nil {
				add(access{op: s.look, read: s.row}, s.look.Start, s.look.End)
			}
		}
		initial := register{flags: op.Flags, progress: string(make([]byte, len(lanes)))}
		if op.AnyFlags {
			initial.unsure = ^Flags(0)
		}
		m := model
		m.Init = func() any { return initial }
		if porcupine.CheckOperationsTimeout(m, ops, registerTime) != porcupine.Illegal {
			return
		}
		// The shortest non-linearizable prefix ends with the operation to report.
		slices.SortFunc(ops, func(a, b porcupine.Operation) int { return int(a.Return/2 - b.Return/2) })
		n := len(ops)
		for n > 1 && porcupine.CheckOperationsTimeout(m, begunOperations(ops, n-1), registerTime) == porcupine.Illegal {
			n--
		}
		last := ops[n-1].Input.(access)
		out = append(out, Violation{
			Rule:  "flags",
			Place: c.place,
			Msg:   c.msg,
			UID:   op.ToUID,
			At:    last.op.Start,
			Text:  fmt.Sprintf("%s: no order of the STOREs explains that %s", c.msg, last),
		})
	})
	return out
}

// begunOperations returns the first n operations by return time, plus later writes that may have
// taken effect by then.
func begunOperations(ops []porcupine.Operation, n int) []porcupine.Operation {
	out := slices.Clone(ops[:n])
	for _, o := range ops[n:] {
		if o.Input.(access).read == nil {
			o.Return = math.MaxInt64
			out = append(out, o)
		}
	}
	return out
}

// checkModSeqs checks that a message's mod-sequence never decreases and never exceeds the
// HIGHESTMODSEQ of a later look.
func checkModSeqs(x *index) (out []Violation) {
	x.eachCopy(func(c copyOf, seen []sighting) {
		for i, s := range seen {
			if s.row == nil || s.row.ModSeq == 0 {
				continue
			}
			for _, e := range slices.Backward(seen[:i]) {
				if e.row == nil || e.row.ModSeq == 0 || e.look.End >= s.look.Start {
					continue
				}
				if s.row.ModSeq < e.row.ModSeq || (s.row.Flags != e.row.Flags && s.row.ModSeq == e.row.ModSeq) || s.look.View.Highest < e.row.ModSeq {
					out = append(out, Violation{
						Rule:  "modseqs",
						Place: c.place,
						Msg:   c.msg,
						UID:   s.row.UID,
						At:    s.look.Start,
						Text:  fmt.Sprintf("%s: (%s) at %d of %d in look %d after (%s) at %d in look %d", c.msg, s.row.Flags, s.row.ModSeq, s.look.View.Highest, s.look.ID, e.row.Flags, e.row.ModSeq, e.look.ID),
					})
				}
				break
			}
		}
	})
	return out
}
