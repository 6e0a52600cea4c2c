package faults

import (
	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab/client"
)

// expungeOld expunges the older messages, so that rounds stay of one size.
func (r *trial) expungeOld() error {
	resume := r.load.pauseClients()
	defer resume()
	defer r.watch.dropSession()
	for _, a := range r.c.Accounts {
		if err := r.sessionAt(r.c.Nodes[r.res.Rounds%len(r.c.Nodes)], a); err != nil {
			return err
		}
		for _, box := range mailboxes {
			l, err := r.watch.listMailbox(box, false, false)
			if err != nil {
				return err
			}
			old := l.View.Rows[:max(0, len(l.View.Rows)-keepRows)]
			if len(old) == 0 {
				continue
			}
			if err := r.expungeAll(box, old); err != nil {
				return err
			}
		}
	}
	return nil
}

// expungeAll removes messages of the open mailbox in two commands.
func (r *trial) expungeAll(box string, rows []check.Row) error {
	w := r.watch
	var set []uint32
	for _, row := range rows {
		set = append(set, row.UID)
	}
	op, _ := w.beginOp(check.Expunge)
	_, err := w.imap.Do("UID STORE " + client.FormatSet(set) + " +FLAGS.SILENT (\\Deleted)")
	mark := w.classifyFailure(err)
	marked := w.rec.now()
	gone := check.Refused
	if mark == check.Answered {
		err = w.imap.Expunge(client.FormatSet(set))
		gone = w.classifyFailure(err)
	}
	end := w.rec.now()
	for _, row := range rows {
		op.Msg, op.From, op.UID = row.Msg, w.place(box), row.UID
		s := op
		s.Kind = check.Store
		s.Mode = check.Add
		s.Flags = check.Deleted
		s.End = marked
		s.Outcome = mark
		w.rec.add(s)
		if mark != check.Answered {
			continue
		}
		e := op
		e.Start = marked
		e.End = end
		e.Outcome = gone
		w.rec.add(e)
	}
	return err
}
