package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
)

// The mailboxes of each account. INBOX receives deliveries. Flags is for clients that
// store flags or watch changes. Only the client that appended a message to Work copies
// or moves it to Done.
var mailboxes = []string{"INBOX", "Flags", "Work", "Done"}

// load is the set of clients that work on a cluster.
type load struct {
	c      *lab.Cluster
	rec    *recorder
	seed   uint64
	think  time.Duration // mean pause of a client between operations
	groups map[string]uint32
	bursts atomic.Int64 // how many have begun

	// gate is read-locked by each client during an operation and write-locked to pause
	// all clients.
	gate sync.RWMutex
	stop context.CancelFunc
	bg   sync.WaitGroup

	mu       sync.Mutex
	nodes    []*lab.Node // where clients connect
	watchers []*watcher
}

// setNodes sets the nodes that clients connect to.
func (l *load) setNodes(nodes []*lab.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = slices.Clone(nodes)
}

func (l *load) pickNode(r *rand.Rand) *lab.Node { return l.pickOtherNode(r, nil) }

// pickOtherNode returns a random node, and avoid only if there is no other.
func (l *load) pickOtherNode(r *rand.Rand, avoid *lab.Node) *lab.Node {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		if n := l.nodes[r.IntN(len(l.nodes))]; n != avoid || len(l.nodes) == 1 {
			return n
		}
	}
}

// start lets the clients work until pause or end.
func (l *load) start() {
	ctx, stop := context.WithCancel(context.Background())
	l.stop = stop
	id := uint64(0)
	run := func(name string, a lab.Account, step func(*worker)) {
		id++
		w := &worker{load: l, name: name, account: a, rng: rand.New(rand.NewPCG(l.seed, id))}
		l.bg.Go(func() { w.run(ctx, step) })
	}
	for i, a := range l.c.Accounts {
		who := func(what string) string { return fmt.Sprintf("%s%d", what, i+1) }
		run(who("deliverer"), a, (*worker).deliver)
		run(who("appender"), a, (*worker).append)
		run(who("storer"), a, (*worker).store)
		run(who("storer'"), a, (*worker).store)
		run(who("mover"), a, (*worker).move)
		run(who("expunger"), a, (*worker).expunge)
		run(who("absent"), a, (*worker).comeBack)
		run(who("reader"), a, (*worker).readMessage)
		run(who("twonodes"), a, (*worker).twoNodes)
		id++
		w := &watcher{load: l, account: a, rng: rand.New(rand.NewPCG(l.seed, id))}
		l.watchers = append(l.watchers, w)
		l.bg.Go(func() { w.run(ctx) })
	}
}

// pauseClients pauses all clients until resume is called.
func (l *load) pauseClients() (resume func()) {
	l.gate.Lock()
	return l.gate.Unlock
}

// stopClients stops the clients for good.
func (l *load) stopClients() {
	l.stop()
	l.bg.Wait()
}

// worker is one client.
type worker struct {
	*load
	name    string
	account lab.Account
	rng     *rand.Rand

	node *lab.Node
	imap *client.IMAP
	uses int                    // of this session
	rows map[string][]check.Row // as last seen, by mailbox
	used map[string]bool        // of Work: copied, moved or expunged
	have map[string]check.Flags // of Work: flags it was appended with
	kept map[string]*replica    // cache of an intermittent client
}

func (w *worker) run(ctx context.Context, step func(*worker)) {
	defer w.dropSession()
	w.rows, w.used, w.have, w.kept = map[string][]check.Row{}, map[string]bool{}, map[string]check.Flags{}, map[string]*replica{}
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		w.gate.RLock()
		if ctx.Err() == nil {
			step(w)
		}
		w.gate.RUnlock()
		t.Reset(w.think/4 + time.Duration(w.rng.Int64N(int64(w.think)*3/2)))
	}
}

// dropSession ends the session.
func (w *worker) dropSession() {
	if w.imap != nil {
		// The close error does not matter.
		_ = w.imap.Close()
	}
	w.imap = nil
	w.node = nil
	w.uses = 0
}

// ensureSession ensures that the worker has a session, and occasionally reconnects to a
// random node. It returns false if it cannot connect.
func (w *worker) ensureSession() bool {
	w.uses++
	if w.imap != nil && w.uses > 10 && w.rng.IntN(20) == 0 {
		w.dropSession()
	}
	return w.imap != nil || w.openSession(w.pickNode(w.rng))
}

// openSession logs in at a node. It returns false if that fails.
func (w *worker) openSession(n *lab.Node) bool {
	c, err := client.DialIMAP(n.IMAP, w.account.Address, w.account.Password, answerTime)
	if err != nil {
		w.recordDenial(n, err)
		return false
	}
	w.node, w.imap = n, c
	return true
}

// recordDenial records an error if it is a permanent refusal. All requests of a worker
// are valid.
func (w *worker) recordDenial(n *lab.Node, err error) {
	if client.Denied(err) {
		op, done := w.beginOp(check.Denial)
		op.Node = n.Name
		done(op, err, check.Refused)
	}
}

// classifyFailure returns the outcome of a failed command and drops the session if it is
// unusable.
func (w *worker) classifyFailure(err error) check.Outcome {
	if err == nil {
		return check.Answered
	}
	w.recordDenial(w.node, err)
	if client.Refused(err) {
		return check.Refused
	}
	// The session is broken, or the node replied UNAVAILABLE and may be isolated.
	w.dropSession()
	return check.Unknown
}

func (w *worker) place(box string) check.Place {
	return check.Place{Account: w.account.Address, Mailbox: box}
}

// beginOp begins an operation; done records it.
func (w *worker) beginOp(k check.Kind) (op check.Op, done func(check.Op, error, check.Outcome) *check.Op) {
	node := ""
	if w.node != nil {
		node = w.node.Name
	}
	op = check.Op{Client: w.name, Node: node, Kind: k, Start: w.rec.now()}
	return op, func(op check.Op, err error, o check.Outcome) *check.Op {
		op.End, op.Outcome = w.rec.now(), o
		if err != nil {
			op.Note = err.Error()
		}
		op.ID = w.rec.add(op)
		return &op
	}
}

func (w *worker) randomSize() int {
	if w.rng.IntN(60) == 0 {
		return 300_000
	}
	return 300 + w.rng.IntN(5000)
}

// deliver sends a message to its account, now and then to others as well.
func (w *worker) deliver() {
	to := []string{w.account.Address}
	if w.rng.IntN(5) == 0 {
		for _, a := range w.c.Accounts {
			if a != w.account && w.rng.IntN(2) == 0 {
				to = append(to, a.Address)
			}
		}
	}
	w.deliverTo(w.pickNode(w.rng), to)
}

func (w *worker) deliverTo(n *lab.Node, to []string) bool {
	name := w.rec.newMessageName()
	groups := map[uint32]bool{}
	for _, a := range to {
		groups[w.groups[a]] = true
	}
	op, done := w.beginOp(check.Deliver)
	op.Node = n.Name
	op.Msg = name
	op.Later = len(groups) > 1
	lmtp := w.rng.IntN(3) == 0
	addr := n.SMTP
	if lmtp {
		addr = n.LMTP
	}
	answers := client.Deliver(addr, lmtp, sender, to, client.Octets(name, w.randomSize()), answerTime)
	verdict := func(a client.Answer) check.Outcome {
		w.recordDenial(n, a.Err)
		switch {
		case a.Done:
			return check.Answered
		case a.Refused:
			return check.Refused
		}
		return check.Unknown
	}
	inbox := func(a string) check.Place { return check.Place{Account: a, Mailbox: "INBOX"} }
	if lmtp {
		for i, a := range answers {
			op.To = []check.Place{inbox(to[i])}
			done(op, a.Err, verdict(a))
		}
	} else {
		for _, a := range to {
			op.To = append(op.To, inbox(a))
		}
		done(op, answers[0].Err, verdict(answers[0]))
	}
	return answers[0].Done
}

var usualFlags = []check.Flags{check.Seen, check.Flagged, check.AnsweredFlag, check.Draft, check.KeywordA, check.KeywordB}

func (w *worker) randomFlags() check.Flags {
	var f check.Flags
	for _, x := range usualFlags {
		if w.rng.IntN(3) == 0 {
			f |= x
		}
	}
	return f
}

func (w *worker) append() {
	switch {
	case !w.ensureSession():
	case w.rng.IntN(8) == 0:
		w.appendBurst("Flags")
	default:
		w.appendTo("Flags")
	}
}

func (w *worker) appendTo(box string) (uint32, check.Flags, string, bool) {
	op, done := w.beginOp(check.Append)
	op.Msg, op.To, op.Flags = w.rec.newMessageName(), []check.Place{w.place(box)}, w.randomFlags()
	var err error
	op.Validity, op.ToUID, err = w.imap.Append(box, flagNames(op.Flags), client.Octets(op.Msg, w.randomSize()))
	o := w.classifyFailure(err)
	done(op, err, o)
	return op.ToUID, op.Flags, op.Msg, o == check.Answered
}

// listMailbox selects and lists a mailbox, with full messages if bodies is set, and records
// the result.
func (w *worker) listMailbox(box string, bodies, rest bool) (*check.Op, error) {
	op, done := w.beginOp(check.Look)
	op.From = w.place(box)
	sel, err := w.imap.Select(box, "CONDSTORE")
	if err != nil {
		w.classifyFailure(err)
		return nil, err
	}
	v := &check.View{Validity: sel.Validity, Next: sel.Next, Highest: sel.Highest, Rest: rest}
	if sel.Exists > 0 {
		v.Rows, err = w.listSelected(box, bodies)
		if err != nil {
			w.classifyFailure(err)
			return nil, err
		}
	}
	op.View = v
	w.rows[box] = v.Rows
	return done(op, nil, check.Answered), nil
}

// listSelected lists the open mailbox.
func (w *worker) listSelected(box string, bodies bool) ([]check.Row, error) {
	item := "BODY.PEEK[HEADER.FIELDS (SUBJECT)]"
	if bodies {
		item = "BODY.PEEK[]"
	}
	got, err := w.imap.Fetch("1:*", "UID FLAGS MODSEQ "+item, "")
	if err != nil {
		return nil, err
	}
	var rows []check.Row
	for _, f := range got {
		if f.Data == nil {
			continue // unsolicited response for another session's change
		}
		rows = append(rows, rowFromFetch(&f, box, bodies))
	}
	return rows, nil
}

// rowFromFetch converts a FETCH response to a Row.
func rowFromFetch(f *client.Fetched, box string, bodies bool) check.Row {
	r := check.Row{UID: f.UID, ModSeq: f.ModSeq}
	for _, s := range f.Flags {
		x, err := check.ParseFlag(s)
		if err != nil {
			r.Bad = err.Error()
		}
		r.Flags |= x
	}
	switch {
	case f.Data == nil:
	case bodies:
		var bad string
		r.Msg, bad = client.Judge(f.Data, box == "INBOX")
		if bad != "" {
			r.Bad = bad
		}
	default:
		r.Msg = client.Header(f.Data, "Subject")
	}
	return r
}

// flagNames are flags as they go over the wire.
func flagNames(f check.Flags) []string {
	if f == 0 {
		return nil
	}
	return []string{f.String()}
}

// readMessage looks into a mailbox and reads one message in full, and searches for it.
func (w *worker) readMessage() {
	if !w.ensureSession() {
		return
	}
	box := mailboxes[w.rng.IntN(len(mailboxes))]
	l, err := w.listMailbox(box, false, false)
	if err != nil || len(l.View.Rows) == 0 {
		return
	}
	uid := l.View.Rows[w.rng.IntN(len(l.View.Rows))].UID
	op, done := w.beginOp(check.Fetch)
	op.From, op.UID = w.place(box), uid
	got, err := w.imap.Fetch(fmt.Sprint(uid), "UID BODY.PEEK[]", "")
	if err != nil {
		w.classifyFailure(err)
		return
	}
	for _, f := range got {
		if f.UID == uid && f.Data != nil {
			r := rowFromFetch(&f, box, true)
			op.Reported, op.Msg = &r, r.Msg
			done(op, nil, check.Answered)
		}
	}
	if op.Reported != nil && op.Reported.Bad == "" {
		w.searchMessage(box, uid, op.Msg)
	}
}

// twoNodes changes something at one node and looks for it at another.
func (w *worker) twoNodes() {
	if w.rng.IntN(2) == 0 {
		if w.deliverTo(w.pickNode(w.rng), []string{w.account.Address}) && w.ensureSession() {
			_, _ = w.listMailbox("INBOX", false, false) // look records the result
		}
		return
	}
	if !w.ensureSession() {
		return
	}
	if w.rng.IntN(2) == 0 {
		w.readBehindWrites()
	} else if _, _, _, ok := w.appendTo("Flags"); ok {
		w.dropSession()
		if w.ensureSession() {
			_, _ = w.listMailbox("Flags", false, false)
		}
	}
}

// store changes flags of messages it saw before, at times under a condition.
func (w *worker) store() {
	box := "Flags"
	if w.rng.IntN(4) == 0 {
		box = "INBOX"
	}
	if !w.ensureSession() {
		return
	}
	l, err := w.listMailbox(box, false, false)
	if err != nil || len(l.View.Rows) == 0 {
		return
	}
	if w.rng.IntN(4) == 0 {
		w.storeBurst(box, l.View.Rows)
		return
	}
	for range 1 + w.rng.IntN(8) {
		i := w.rng.IntN(len(l.View.Rows))
		r := &l.View.Rows[i]
		op, done := w.beginOp(check.Store)
		op.Msg, op.From, op.UID, op.Flags = r.Msg, w.place(box), r.UID, w.randomFlags()
		op.Mode = []check.Mode{check.Set, check.Add, check.Remove}[w.rng.IntN(3)]
		if w.rng.IntN(4) == 0 && r.ModSeq > 1 {
			op.Since = r.ModSeq - uint64(w.rng.IntN(2))
		}
		shown, modified, err := w.imap.Store(r.UID, storeVerbs[op.Mode], flagNames(op.Flags), op.Since)
		o := w.classifyFailure(err)
		if modified {
			op.Kind = check.Modified
		}
		if shown != nil && !modified {
			x := rowFromFetch(shown, box, false)
			x.Msg = r.Msg
			op.Reported = &x
		}
		done(op, err, o)
		if err != nil {
			return
		}
	}
}

// move appends to Work and copies or moves from there to Done, or expunges.
func (w *worker) move() {
	if !w.ensureSession() {
		return
	}
	if w.rng.IntN(3) == 0 || len(w.rows["Work"]) == 0 {
		_, f, msg, ok := w.appendTo("Work")
		w.have[msg] = f
		if !ok || w.imap == nil {
			return
		}
	}
	l, err := w.listMailbox("Work", false, false)
	if err != nil {
		return
	}
	rows := slices.DeleteFunc(slices.Clone(l.View.Rows), func(r check.Row) bool {
		_, mine := w.have[r.Msg]
		return !mine || w.used[r.Msg]
	})
	if len(rows) == 0 {
		return
	}
	if w.rng.IntN(3) == 0 {
		w.moveBurst(rows)
		return
	}
	rows = w.pickRows(rows, 4)
	if w.rng.IntN(4) == 0 {
		w.expungeRow("Work", rows[0])
		return
	}
	kind := check.Copy
	if w.rng.IntN(2) == 0 {
		kind = check.Move
	}
	op, done := w.beginOp(kind)
	var set []uint32
	for _, r := range rows {
		set = append(set, r.UID)
		w.used[r.Msg] = true
	}
	got, err := w.imap.Copy(kind == check.Move, client.FormatSet(set), "Done")
	o := w.classifyFailure(err)
	copiedTo := map[uint32]uint32{}
	if got != nil {
		for i, u := range got.From {
			copiedTo[u] = got.To[i]
		}
	}
	for _, r := range rows {
		op.Msg, op.From, op.UID, op.To, op.Flags = r.Msg, w.place("Work"), r.UID, []check.Place{w.place("Done")}, w.have[r.Msg]
		op.ToUID = copiedTo[r.UID]
		if got != nil {
			op.Validity = got.Validity
		}
		oo := o
		if o == check.Answered && op.ToUID == 0 {
			oo = check.Unknown // the reply suggests that the message was already gone
		}
		done(op, err, oo)
	}
}

// expunge removes one message of some mailbox.
func (w *worker) expunge() {
	if !w.ensureSession() || w.rng.IntN(2) == 0 {
		return
	}
	box := []string{"INBOX", "Flags", "Done"}[w.rng.IntN(3)]
	l, err := w.listMailbox(box, false, false)
	if err != nil || len(l.View.Rows) == 0 {
		return
	}
	w.expungeRow(box, l.View.Rows[w.rng.IntN(len(l.View.Rows))])
}

// expungeRow flags a message of the selected mailbox as \Deleted and expunges it. The
// message counts as removed only if the session no longer sees it, because another
// client may have cleared the flag.
func (w *worker) expungeRow(box string, r check.Row) {
	w.used[r.Msg] = true
	op, done := w.beginOp(check.Store)
	op.Msg, op.From, op.UID, op.Mode, op.Flags = r.Msg, w.place(box), r.UID, check.Add, check.Deleted
	_, _, err := w.imap.Store(r.UID, "+FLAGS", flagNames(op.Flags), 0)
	o := w.classifyFailure(err)
	done(op, err, o)
	if o != check.Answered {
		return
	}
	op, done = w.beginOp(check.Expunge)
	op.Msg, op.From, op.UID = r.Msg, w.place(box), r.UID
	err = w.imap.Expunge(fmt.Sprint(r.UID))
	o = w.classifyFailure(err)
	if o == check.Answered {
		left, serr := w.imap.Search(fmt.Sprintf("UID %d", r.UID))
		err = serr
		if err != nil || len(left) > 0 {
			o = check.Unknown
			w.classifyFailure(err)
		}
	}
	done(op, err, o)
}
