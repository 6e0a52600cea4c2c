package faults

import (
	"fmt"
	"slices"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab/client"
)

// searchMessage searches for the name of a message of the selected mailbox, and records a miss. This
// makes all nodes index the account during the faults. The search names the message's UID, because
// reading all others would repair missing bodies before the checks can notice them.
func (w *worker) searchMessage(box string, uid uint32, name string) {
	op, done := w.beginOp(check.Miss)
	op.From, op.UID, op.Msg = w.place(box), uid, name
	found, err := w.imap.Search(fmt.Sprintf("UID %d TEXT %q", uid, name))
	if err != nil {
		w.classifyFailure(err)
		return
	}
	if slices.Contains(found, uid) {
		return
	}
	// The message may have been expunged before the search.
	got, err := w.imap.Fetch(fmt.Sprint(uid), "UID BODY.PEEK[]", "")
	if err != nil {
		w.classifyFailure(err)
		return
	}
	if slices.ContainsFunc(got, func(f client.Fetched) bool { return f.UID == uid && len(f.Data) > 0 }) {
		done(op, nil, check.Answered)
	}
}
