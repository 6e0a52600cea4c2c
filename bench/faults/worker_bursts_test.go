package faults

import (
	"testing"

	"altmail.se/altmail/bench/faults/check"
)

func TestPredictEffects(t *testing.T) {
	op := func(k check.Kind, o check.Outcome, m check.Mode, f check.Flags) check.Op {
		return check.Op{Kind: k, Msg: "m", Outcome: o, Mode: m, Flags: f}
	}
	mark, unmark := op(check.Store, check.Answered, check.Add, check.Deleted), op(check.Store, check.Answered, check.Remove, check.Deleted)
	lost := op(check.Store, check.Unknown, check.Add, check.Deleted)
	expunge, move := op(check.Expunge, check.Answered, "", 0), op(check.Move, check.Answered, "", 0)
	fetch := op(check.Store, check.Answered, check.Add, check.Seen)
	fetch.ByFetch = true
	for name, c := range map[string]struct {
		ops      []check.Op
		outcome  check.Outcome // this and the following: of the last operation
		flags    check.Flags
		anyFlags bool
	}{
		"expunged":              {[]check.Op{mark, expunge}, check.Answered, 0, false},
		"not expunged":          {[]check.Op{mark, unmark, expunge}, check.Refused, 0, false},
		"perhaps expunged":      {[]check.Op{lost, unmark, expunge}, check.Unknown, 0, false},
		"moved with its flags":  {[]check.Op{fetch, move}, check.Answered, check.Draft | check.Seen, false},
		"moved with some flags": {[]check.Op{lost, move}, check.Answered, check.Draft | check.Deleted, true},
		"perhaps copied":        {[]check.Op{op(check.Copy, check.Unknown, "", 0)}, check.Unknown, check.Draft, true},
		"perhaps seen":          {[]check.Op{lost, fetch}, check.Unknown, check.Seen, false},
	} {
		predictEffects(c.ops, map[string]check.Flags{"m": check.Draft})
		if got := c.ops[len(c.ops)-1]; got.Outcome != c.outcome || got.Flags != c.flags || got.AnyFlags != c.anyFlags {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
