package check

import (
	"slices"
	"testing"
	"time"
)

// burst adds operations that one connection sends together. Each gets the reply that fits
// its outcome, unless it has one.
func (s *story) burst(at int, ops ...Op) *story {
	id := len(s.h.Ops) + 1
	for i, o := range ops {
		o.Burst, o.Seq = id, i+1
		if o.Reply == nil && o.Outcome == "" {
			o.Reply = &Reply{Status: "OK"}
			if len(o.To) > 0 {
				o.Reply.Source = o.UID
			}
		}
		if o.Reply != nil && o.Reply.Tag == "" {
			o.Reply.Tag = FormatTag(id, i+1)
		}
		s.op(at, o)
	}
	return s
}

func TestBursts(t *testing.T) {
	put := func(msg string, uid uint32) Op {
		return Op{Kind: Append, Msg: msg, To: []Place{box}, ToUID: uid, Validity: 9}
	}
	store := func(m Mode, f Flags) Op { return Op{Kind: Store, Msg: "m", From: box, UID: 1, Mode: m, Flags: f} }
	status := func(messages int, next uint32) Op {
		return Op{Kind: Status, From: box, Counts: &Counts{Messages: messages, Next: next, Highest: 1000}}
	}
	unknown := func(o Op) Op { o.Outcome, o.ToUID = Unknown, 0; return o }
	showing := func(o Op, f Flags, modseq uint64) Op { o.Reported = new(flagged(1, "m", f, modseq)); return o }
	replied := func(o Op, r Reply) Op {
		if o.Reply = &r; r.Status != "OK" {
			o.Outcome, o.ToUID = Refused, 0
		}
		return o
	}
	none := func() *story { return new(story) }
	one := func() *story { return none().put(1, "m", 1, Answered) }
	add, remove := store(Add, Seen), store(Remove, Seen)
	invalid, tryCreate := Op{Kind: Invalid, Want: "TRYCREATE"}, Reply{Status: "NO", Code: "TRYCREATE"}
	move := Op{Kind: Move, Msg: "m", From: box, UID: 1, To: []Place{other}, ToUID: 1, Validity: 9, Flags: Seen}
	anyMove := move
	anyMove.AnyFlags = true
	moved := func(f Flags) View { return View{Rows: []Row{flagged(1, "m", f, 0)}} }
	// The first read is sent at second 1, the second read at `second`. Both are answered at 9.
	slowReads := func(second int, o Op) *story {
		s := none().burst(1, status(0, 1), o).put(3, "m", 1, Answered)
		s.h.Ops[0].End, s.h.Ops[1].Start, s.h.Ops[1].End = 9*time.Second, time.Duration(second)*time.Second, 9*time.Second
		return s
	}
	for _, c := range []struct {
		name, rule string // no rule: nothing is broken
		s          *story
	}{
		{"STOREs in order", "", one().burst(2, add, remove).look(3, row(1, "m"))},
		{"STOREs reversed", "flags", one().burst(2, add, remove).look(3, flagged(1, "m", Seen, 0))},
		{"STOREs of two connections", "", one().burst(2, add).burst(2, remove).look(3, flagged(1, "m", Seen, 0))},
		{"two bursts interleave", "", one().burst(2, add, showing(store(Add, Draft), Draft, 0)).burst(2, remove, store(Add, Flagged)).look(3, flagged(1, "m", Draft|Flagged, 0))},
		{"unknown STORE comes later", "", one().burst(2, unknown(add), remove).look(3, flagged(1, "m", Seen, 0))},
		{"unknown STORE comes earlier", "flags", one().burst(2, store(Set, Draft), unknown(store(Add, Seen))).op(2, Op{Kind: Look, From: box, View: new(View{Validity: 9, Rows: moved(Seen).Rows})})},
		{"response from before its STORE", "flags", one().burst(2, add, showing(remove, Seen, 0)).look(3, row(1, "m"))},
		{"response from after the burst", "", one().burst(2, showing(add, 0, 0), showing(remove, 0, 0)).look(3, row(1, "m"))},
		{"STORE lost before MOVE", "flags", one().burst(2, showing(add, 0, 0), move).look(3)},
		{"copy carries the flag", "", one().burst(2, add, move).lookIn(3, other, moved(Seen))},
		{"copy lacks the flag", "flags", one().burst(2, add, move).lookIn(3, other, moved(0))},
		{"copy after an unknown STORE", "", one().burst(2, unknown(add), anyMove).lookIn(3, other, moved(0))},
		{"such a copy changes", "flags", one().burst(2, unknown(add), anyMove).lookIn(3, other, moved(0)).lookIn(4, other, moved(Seen))},

		{"UIDs ascend", "", none().burst(1, put("m", 1), put("l", 2))},
		{"UIDs descend", "burst order", none().burst(1, put("m", 2), put("l", 1))},
		{"unknown APPEND comes later", "", none().burst(1, unknown(put("m", 0)), put("l", 1)).look(2, row(1, "l"), row(2, "m"))},
		{"unknown APPEND comes earlier", "burst order", none().burst(1, put("m", 2), unknown(put("l", 0))).look(2, row(1, "l"), row(2, "m"))},

		{"fails alone", "", none().burst(1, put("m", 1), replied(invalid, tryCreate), put("l", 2))},
		{"fails its neighbor", "replies", none().burst(1, replied(invalid, tryCreate), replied(put("l", 0), tryCreate))},
		{"does not fail", "replies", none().burst(1, invalid)},
		{"another's failure", "replies", none().burst(1, replied(invalid, Reply{Status: "NO", Code: "ALREADYEXISTS"}))},
		{"another's tag", "replies", none().burst(1, replied(put("m", 1), Reply{Tag: FormatTag(1, 2), Status: "OK"}))},
		{"no APPENDUID", "replies", none().burst(1, put("m", 0))},
		{"another's COPYUID", "replies", one().burst(2, replied(move, Reply{Status: "OK", Source: 2}))},
		{"another's MODIFIED", "replies", one().burst(2, Op{Kind: Modified, Msg: "m", From: box, Mode: Add})},
		{"no counts", "replies", none().burst(1, Op{Kind: Status, From: box})},

		{"counted", "", none().burst(1, status(0, 1), put("m", 1), status(1, 2), move, status(0, 2))},
		{"not counted", "status", none().burst(1, put("m", 1), status(0, 2), move)},
		{"UIDNEXT before the APPEND", "status", none().burst(1, put("m", 1), status(1, 1))},
		{"UIDNEXT of a later APPEND", "status", none().burst(1, status(0, 2), put("m", 1))},
		{"counted after MOVE", "status", one().burst(2, move, status(1, 2))},
		{"unknown APPEND", "", none().burst(1, unknown(put("m", 0)), status(0, 1), status(1, 2))},
		{"read sent before the write", "", slowReads(2, status(0, 1))},
		{"read sent after the write", "status", slowReads(4, status(0, 1))},
		{"older than a look", "status", none().lookIn(1, box, View{Next: 5}).burst(2, status(0, 4))},
		{"older than a read", "status", none().burst(2, status(0, 5), status(0, 4))},
		{"older than a STORE", "status", one().op(2, showing(add, Seen, 1001)).burst(3, status(1, 2))},
	} {
		got := All(&c.s.h)
		if c.rule == "" && len(got) > 0 || c.rule != "" && !slices.ContainsFunc(got, func(v Violation) bool { return v.Rule == c.rule }) {
			t.Errorf("%s: want rule %q, got %v", c.name, c.rule, got)
		}
	}
}
