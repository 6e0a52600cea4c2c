package faults

import (
	"fmt"
	"slices"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab/client"
)

// storesPerBurst limits the STOREs of one message in a burst. All may end unknown, and
// the search for their order is exponential in that number.
const storesPerBurst = 3

var storeVerbs = map[check.Mode]string{check.Set: "FLAGS", check.Add: "+FLAGS", check.Remove: "-FLAGS"}

func (w *worker) buildAppend(box string) command {
	op := check.Op{
		Kind:  check.Append,
		Msg:   w.rec.newMessageName(),
		To:    []check.Place{w.place(box)},
		Flags: w.randomFlags(),
	}
	raw := client.Octets(op.Msg, w.randomSize())
	return command{fmt.Sprintf("APPEND %s (%s) {%d+}\r\n%s", box, op.Flags, len(raw), raw), op}
}

func (w *worker) buildStatus(box string) command {
	return command{"STATUS " + box + " (MESSAGES UIDNEXT HIGHESTMODSEQ)", check.Op{Kind: check.Status, From: w.place(box)}}
}

// buildInvalid returns a write that must fail.
func (w *worker) buildInvalid() command {
	if w.rng.IntN(2) == 0 {
		return command{"CREATE Done", check.Op{Kind: check.Invalid, Want: "ALREADYEXISTS"}}
	}
	return command{w.buildAppend("Missing").text, check.Op{Kind: check.Invalid, Want: "TRYCREATE"}}
}

// buildOn returns a command on one message of the selected mailbox.
func (w *worker) buildOn(kind check.Kind, box string, r check.Row, verb, arguments string) command {
	return command{fmt.Sprintf("UID %s %d%s", verb, r.UID, arguments), check.Op{
		Kind: kind,
		Msg:  r.Msg,
		From: w.place(box),
		UID:  r.UID,
	}}
}

// buildStore returns a STORE; since is its UNCHANGEDSINCE, or 0.
func (w *worker) buildStore(box string, r check.Row, mode check.Mode, flags check.Flags, since uint64) command {
	condition := ""
	if since != 0 {
		condition = fmt.Sprintf(" (UNCHANGEDSINCE %d)", since)
	}
	c := w.buildOn(check.Store, box, r, "STORE", fmt.Sprintf("%s %s (%s)", condition, storeVerbs[mode], flags))
	c.op.Mode = mode
	c.op.Flags = flags
	c.op.Since = since
	return c
}

// buildStores returns up to storesPerBurst STOREs of one message. They share a flag, so
// their order matters.
func (w *worker) buildStores(box string, r check.Row) (script []command) {
	shared := usualFlags[w.rng.IntN(len(usualFlags))]
	modes := []check.Mode{check.Add, check.Remove, check.Set}
	for _, i := range w.rng.Perm(len(modes))[:1+w.rng.IntN(storesPerBurst)] {
		var since uint64
		if box != "Work" && w.rng.IntN(6) == 0 {
			since = r.ModSeq
		}
		script = append(script, w.buildStore(box, r, modes[i], shared|w.randomFlags(), since))
	}
	return script
}

// mergeScripts interleaves scripts at random and keeps the order within each. It inserts
// a few commands that must fail, and STATUS commands for the boxes.
func (w *worker) mergeScripts(scripts [][]command, boxes ...string) (commands []command) {
	for len(scripts) > 0 {
		i := w.rng.IntN(len(scripts))
		commands = append(commands, scripts[i][0])
		scripts[i] = scripts[i][1:]
		if len(scripts[i]) == 0 {
			scripts = slices.Delete(scripts, i, i+1)
		}
		switch n := w.rng.IntN(10); {
		case n == 0:
			commands = append(commands, w.buildInvalid())
		case n == 1 || (len(scripts) == 0 && (n < 6 || len(commands) == 1)):
			commands = append(commands, w.buildStatus(boxes[w.rng.IntN(len(boxes))]))
		}
	}
	return commands
}

// pickRows returns between one and most of the rows, which it shuffles.
func (w *worker) pickRows(rows []check.Row, most int) []check.Row {
	w.rng.Shuffle(len(rows), func(i, j int) { rows[i], rows[j] = rows[j], rows[i] })
	return rows[:1+w.rng.IntN(min(most, len(rows)))]
}

func (w *worker) recordAll(ops []check.Op) {
	for _, op := range ops {
		w.rec.add(op)
	}
}

// appendBurst pipelines APPENDs.
func (w *worker) appendBurst(box string) {
	var script []command
	for range 2 + w.rng.IntN(6) {
		script = append(script, w.buildAppend(box))
	}
	w.recordAll(w.runBurst(w.mergeScripts([][]command{script}, box)))
}

// storeBurst pipelines STOREs of messages that other clients change too.
func (w *worker) storeBurst(box string, rows []check.Row) {
	var scripts [][]command
	for _, r := range w.pickRows(slices.Clone(rows), 7) {
		scripts = append(scripts, w.buildStores(box, r))
	}
	w.recordAll(w.runBurst(w.mergeScripts(scripts, box)))
}

// moveBurst pipelines commands on messages of Work that only this client changes, and
// appends their replacements.
func (w *worker) moveBurst(rows []check.Row) {
	var scripts [][]command
	for _, r := range w.pickRows(rows, 4) {
		w.used[r.Msg] = true
		next := w.buildAppend("Work")
		w.have[next.op.Msg] = next.op.Flags
		scripts = append(scripts, w.buildMoveScript(r), []command{next})
	}
	ops := w.runBurst(w.mergeScripts(scripts, "Work", "Done"))
	predictEffects(ops, w.have)
	w.recordAll(ops)
}

// buildMoveScript returns commands on one message of Work whose effect depends on their order.
func (w *worker) buildMoveScript(r check.Row) []command {
	transfer := func(kind check.Kind, verb string) command {
		c := w.buildOn(kind, "Work", r, verb, " Done")
		c.op.To = []check.Place{w.place("Done")}
		return c
	}
	mark := w.buildStore("Work", r, check.Add, check.Deleted, 0)
	unmark := w.buildStore("Work", r, check.Remove, check.Deleted, 0)
	expunge := w.buildOn(check.Expunge, "Work", r, "EXPUNGE", "")
	switch w.rng.IntN(6) {
	case 0, 1:
		return append(w.buildStores("Work", r), transfer(check.Move, "MOVE"))
	case 2, 3:
		stores := w.buildStores("Work", r)
		return slices.Insert(stores, w.rng.IntN(len(stores)+1), transfer(check.Copy, "COPY"))
	case 4:
		read := w.buildOn(check.Store, "Work", r, "FETCH", " BODY[HEADER.FIELDS (SUBJECT)]")
		read.op.Mode = check.Add
		read.op.Flags = check.Seen
		read.op.ByFetch = true
		return []command{w.buildStore("Work", r, check.Remove, check.Seen, 0), read, transfer(check.Move, "MOVE")}
	}
	return [][]command{{mark, expunge}, {mark, unmark, expunge}, {expunge, mark}}[w.rng.IntN(3)]
}

// predictEffects completes the operations of a moveBurst with what their order implies:
// the flags of each copy, and whether an EXPUNGE removed its message. flags holds the
// messages' flags before the burst and is updated.
func predictEffects(ops []check.Op, flags map[string]check.Flags) {
	unsure := map[string]bool{} // some STORE was not acknowledged
	for i := range ops {
		switch op := &ops[i]; op.Kind {
		case check.Store:
			if op.ByFetch && unsure[op.Msg] && op.Outcome == check.Answered {
				op.Outcome = check.Unknown // a FETCH writes nothing if it finds \Seen
			}
			flags[op.Msg] = op.Mode.Apply(flags[op.Msg], op.Flags)
			unsure[op.Msg] = unsure[op.Msg] || op.Outcome != check.Answered
		case check.Copy, check.Move:
			// An unknown COPY may take effect after later STOREs.
			op.Flags = flags[op.Msg]
			op.AnyFlags = unsure[op.Msg] || op.Outcome == check.Unknown
		case check.Expunge:
			switch {
			case op.Outcome != check.Answered:
			case unsure[op.Msg]:
				op.Outcome = check.Unknown
			case flags[op.Msg]&check.Deleted == 0:
				op.Outcome = check.Refused
				op.Note = `not \Deleted`
			}
		}
	}
}

// readBehindWrites pipelines reads, and between them appends through another node. If
// this node lags, each read arrives while an earlier one waits for its read index, which
// is too old for it.
func (w *worker) readBehindWrites() {
	writer := &worker{load: w.load, name: w.name + "'", account: w.account, rng: w.rng}
	defer writer.dropSession()
	if !writer.openSession(w.pickOtherNode(w.rng, w.node)) {
		return
	}
	b := w.newBurst()
	for writes := 1 + w.rng.IntN(3); ; writes-- {
		read := w.buildStatus("Flags")
		if w.rng.IntN(3) == 0 {
			read.text = "SELECT Flags (CONDSTORE)"
		}
		b.send(read)
		if writes == 0 || b.unsure {
			break
		}
		if _, _, _, ok := writer.appendTo("Flags"); !ok {
			break
		}
	}
	w.recordAll(b.finish())
}
