package faults

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab/client"
)

// command is one command of a burst and the operation that it stands for.
type command struct {
	text string // without tag and line end
	op   check.Op
}

// burst sends commands on a worker's session without waiting for their responses.
type burst struct {
	w        *worker
	id       int
	ops      []check.Op // of the commands whose last byte may have been sent
	answered int        // how many of them have a tagged response
	unsure   bool       // some outcome is unknown, so no more is sent
	err      error      // of the connection
}

func (w *worker) newBurst() *burst { return &burst{w: w, id: int(w.bursts.Add(1))} }

// runBurst sends commands, all at once or through a sliding window, and returns the
// operations of those that it sent. The caller records them.
func (w *worker) runBurst(commands []command) []check.Op {
	b, window := w.newBurst(), len(commands)
	if w.rng.IntN(3) == 0 {
		window = 2 + w.rng.IntN(6)
	}
	for len(b.ops) < len(commands) && !b.unsure {
		b.send(commands[len(b.ops):min(len(commands), b.answered+window)]...)
		b.readReply()
	}
	return b.finish()
}

// send writes commands in one piece, or at times in several that end at random bytes. An
// operation starts just before the piece with its last byte.
func (b *burst) send(commands ...command) {
	var out []byte
	var ends []int
	for i, c := range commands {
		out = fmt.Appendf(out, "%s %s\r\n", check.FormatTag(b.id, len(b.ops)+i+1), c.text)
		ends = append(ends, len(out))
	}
	cuts := []int{len(out)}
	if b.w.rng.IntN(3) == 0 {
		for range 1 + b.w.rng.IntN(4) {
			cuts = append(cuts, b.w.rng.IntN(len(out)))
		}
		slices.Sort(cuts)
	}
	for from := 0; len(cuts) > 0 && b.err == nil; from, cuts = cuts[0], cuts[1:] {
		if from > 0 {
			// Without a pause the server would read the pieces together.
			waitInRound(context.Background(), randomDuration(b.w.rng, 0, 3*time.Millisecond))
		}
		for ; len(ends) > 0 && ends[0] <= cuts[0]; ends, commands = ends[1:], commands[1:] {
			op := commands[0].op
			op.Client, op.Node, op.Burst, op.Seq, op.Start = b.w.name, b.w.node.Name, b.id, len(b.ops)+1, b.w.rec.now()
			b.ops = append(b.ops, op)
		}
		b.err = b.w.imap.SetWriteDeadline(time.Now().Add(answerTime))
		if b.err == nil {
			_, b.err = b.w.imap.Write(out[from:cuts[0]])
		}
	}
	b.unsure = b.unsure || b.err != nil
}

// readReply reads the response to the oldest unanswered command.
func (b *burst) readReply() {
	if b.err != nil {
		return
	}
	t, err := b.w.imap.ReadTagged()
	if err != nil {
		b.err, b.unsure = err, true
		return
	}
	op := &b.ops[b.answered]
	b.answered++
	op.End = b.w.rec.now()
	applyReply(op, t)
	b.unsure = b.unsure || op.Outcome == check.Unknown
}

// finish reads the remaining responses and returns the operations. It also reads on after
// NO [UNAVAILABLE], because the later commands may succeed.
func (b *burst) finish() []check.Op {
	for b.answered < len(b.ops) && b.err == nil {
		b.readReply()
	}
	for i := b.answered; i < len(b.ops); i++ {
		b.ops[i].End, b.ops[i].Outcome, b.ops[i].Note = b.w.rec.now(), check.Unknown, b.err.Error()
	}
	if b.unsure {
		b.w.dropSession()
	}
	return b.ops
}

// applyReply fills in an operation from the responses to its command.
func applyReply(op *check.Op, t *client.Tagged) {
	op.Reply = &check.Reply{Tag: t.Tag, Status: t.Reply.Status, Code: t.Reply.Code}
	if t.Reply.Status != "OK" {
		op.Outcome, op.Note = check.Unknown, t.Reply.Error()
		if client.Refused(&t.Reply) {
			op.Outcome = check.Refused
		}
		return
	}
	op.Outcome = check.Answered
	for _, code := range t.Codes {
		switch f := strings.Fields(code); {
		case len(f) == 3 && f[0] == "APPENDUID":
			op.Validity, op.ToUID = parseNumber(f[1]), parseNumber(f[2])
		case len(f) == 4 && f[0] == "COPYUID":
			op.Validity, op.Reply.Source, op.ToUID = parseNumber(f[1]), parseNumber(f[2]), parseNumber(f[3])
		case code == "UNAVAILABLE": // a FETCH could not set \Seen
			op.Outcome, op.Note = check.Unknown, code
		}
	}
	switch {
	case op.Kind == check.Status && t.Counts["UIDNEXT"] != 0:
		op.Counts = &check.Counts{
			Messages: int(t.Counts["MESSAGES"]),
			Next:     uint32(t.Counts["UIDNEXT"]),
			Highest:  t.Counts["HIGHESTMODSEQ"],
		}
	case op.Kind == check.Store && t.Reply.Code == "MODIFIED":
		op.Kind = check.Modified
	case op.Kind == check.Store && op.Outcome == check.Answered && !op.ByFetch:
		for _, f := range t.Fetched {
			if f.UID == op.UID && f.HasFlags {
				op.Reported = new(rowFromFetch(&f, op.From.Mailbox, false))
				op.Reported.Msg = op.Msg
			}
		}
	}
}

// parseNumber returns 0 for anything but one UID. The rules report that.
func parseNumber(s string) uint32 {
	n, err := strconv.ParseUint(s, 10, 32)
	if err != nil {
		return 0
	}
	return uint32(n)
}
