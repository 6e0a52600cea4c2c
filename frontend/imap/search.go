package imap

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// cmdSearch implements RFC 9051 section 6.4.4, RFC 4731, RFC 5182 and RFC 9394.
func cmdSearch(c *call) error {
	q := c.args.Search()
	if err := c.args.End(); err != nil {
		return err
	}
	r, err := c.runSearch(&q, false)
	if err != nil {
		c.clearSavedOnFailure(&q, err)
		return err
	}
	if c.s.rev2 && !q.Extended {
		q.Extended, q.Return = true, imapwire.ReturnAll
	}
	r.order = r.found
	r.sendResult(&q, "SEARCH", nil)
	return nil
}

// runSearch runs a search. whole is set if the command needs the complete result.
func (c *call) runSearch(q *imapwire.Search, whole bool) (*searchRun, error) {
	if q.ModSeq {
		c.s.enableCondstore()
	}
	if err := c.checkUpdateTag(q); err != nil {
		return nil, err
	}
	if q.Numbered && c.s.uidonly {
		return nil, errUIDRequired
	}
	c.numbered = q.Numbered
	r := &searchRun{c: c, box: c.s.box, modseq: q.ModSeq, scored: q.Relevancy, whole: whole}
	var err error
	r.root, err = c.compileSearch(q, r.box)
	if err != nil {
		return nil, err
	}
	return r, r.run()
}

// clearSavedOnFailure handles a failed search with SAVE: NO clears the saved result and BAD keeps
// it (RFC 5182 section 2.1).
func (c *call) clearSavedOnFailure(q *imapwire.Search, err error) {
	if q.Return&imapwire.ReturnSave != 0 && !isBad(err) {
		c.s.box.saved = nil
	}
}

// sendResult saves and sends the ordered result. name is the response name without RETURN,
// and keys are the sort keys of a SORT.
func (r *searchRun) sendResult(q *imapwire.Search, name string, keys []imapwire.SortKey) {
	s := r.c.s
	if q.Return&imapwire.ReturnSave != 0 {
		s.box.saved = r.toSave(q)
	}
	if q.Return&imapwire.ReturnUpdate != 0 {
		r.startUpdates(q, keys, "")
	}
	if q.Extended {
		r.writeESearch(q, "")
		return
	}
	out := append(s.w.Buf(), "* "...)
	out = append(out, name...)
	for _, n := range r.order {
		out = append(out, ' ')
		out = strconv.AppendUint(out, uint64(r.wireNumber(n)), 10)
	}
	if q.ModSeq && len(r.order) > 0 {
		// RFC 7162 section 3.1.5, 3.1.6.
		out = append(out, " (MODSEQ "...)
		out = strconv.AppendUint(out, uint64(r.highest), 10)
		out = append(out, ')')
	}
	s.w.SetBuf(append(out, "\r\n"...))
}

// searchRun is one search in execution.
type searchRun struct {
	c      *call
	box    *view // that is searched
	root   *matcher
	modseq bool
	whole  bool // none may be left out

	found   []mailstore.UID    // ascending
	order   []mailstore.UID    // in response order
	modseqs []mailstore.ModSeq // of found, when asked for
	highest mailstore.ModSeq
	cur     cursor
	// progress is optional.
	progress *progress

	scored bool    // whether relevancies are wanted
	scores []uint8 // of found, if scored

	// queries are the index's queries for the texts of the search. Each text key has its place in it.
	queries []*lookup.Query
}

// searchBatch covers a few messages of a search. Another goroutine may process it.
type searchBatch struct {
	r    *searchRun // read-only
	ctx  context.Context
	uids mailstore.UIDSet
	err  error

	rows     []mailstore.Message
	verdicts []verdict
	scores   []uint8
	ids      []mailstore.ContentID
	indexed  [][]lookup.IndexVerdict // by query, and by row
	gathered lookup.Gathered
	content  lookup.Content
	o        messageReader
	meter    fairshare.Meter
	next     int // of ids, the one after that in o
}

var searchBatches = sync.Pool{New: func() any { return new(searchBatch) }}

func (r *searchRun) wireNumber(u mailstore.UID) uint32 {
	if r.c.isUIDCommand() {
		return uint32(u)
	}
	return r.box.list.seq(u)
}

func (r *searchRun) addMatch(m *mailstore.Message, score uint8) {
	if r.cur.seq(m.UID) == 0 || r.box.isGone(m.UID) {
		return // not announced, or expunged
	}
	r.found = append(r.found, m.UID)
	if r.scored {
		r.scores = append(r.scores, score)
	}
	if r.modseq {
		r.modseqs = append(r.modseqs, m.ModSeq)
		r.highest = max(r.highest, m.ModSeq)
	}
}

// run searches. This may take long: a client that goes away ends it.
func (r *searchRun) run() error {
	s := r.c.s
	uids, err := r.limitSearch(r.findCandidates())
	if err != nil {
		return err
	}
	if r.root.cost < costSummary {
		return r.findMatches(r.c.ctx, uids)
	}
	defer r.c.requestIndexes()
	r.progress = s.startProgress(r.box.countKnown(uids))
	ctx, stop, err := s.contextUntilHangup(r.c.ctx)
	if err != nil {
		return err
	}
	err = r.findMatches(ctx, uids)
	if stopErr := stop(); stopErr != nil {
		return stopErr
	}
	return err
}

// findCandidates returns the messages that can match.
func (r *searchRun) findCandidates() mailstore.UIDSet {
	if narrow, ok := r.root.candidateRanges(); ok {
		return r.box.clipToKnown(narrow)
	}
	return r.box.clipToKnown(mailstore.UIDSet{{First: 1, Last: r.box.list.last()}})
}

// findMatches finds what matches among the candidates.
func (r *searchRun) findMatches(ctx context.Context, uids mailstore.UIDSet) error {
	r.cur.list = &r.box.list
	if r.root.cost == costNone && !r.modseq {
		// The UIDs alone decide.
		meter := r.c.s.budget.Meter(ctx)
		defer meter.Pay()
		cand := candidate{row: &mailstore.Message{}, meter: &meter}
		for _, rg := range uids {
			r.box.list.each(rg, func(u mailstore.UID) {
				cand.row.UID = u
				if r.root.eval(&cand) == yes {
					r.addMatch(cand.row, 100)
				}
			})
		}
		return nil
	}
	return r.scanBatches(ctx, uids)
}

// contextUntilHangup returns a context that ends when the client goes away. stop has to
// be called before anything else is read.
func (s *clientSession) contextUntilHangup(parent context.Context) (ctx context.Context, stop func() error, err error) {
	if err := s.conn.SetReadDeadline(time.Time{}); err != nil {
		return nil, nil, &connError{err}
	}
	if err := s.link.Ending(); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancel(parent)
	news := s.rd.Watch(true)
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-news:
			if s.rd.Broken() {
				cancel()
			}
		case <-ctx.Done():
		}
	}()
	return ctx, func() error {
		cancel()
		<-done
		if err := s.rd.Unwatch(); err != nil {
			return &connError{err}
		}
		return s.link.Ending()
	}, nil
}

// scanBatches examines the messages in batches. Each batch holds a view only while it reads
// the sealed data.
func (r *searchRun) scanBatches(ctx context.Context, uids mailstore.UIDSet) error {
	uids, err := r.prepareIndex(ctx, uids)
	if err != nil {
		return err
	}
	size := uint32(rowBatch)
	reserved := int64(rowBatch) << 8
	if r.root.cost >= costSummary {
		size, reserved = summaryBatch, summaryBatch<<10
	}
	next := func() (*searchBatch, int64, bool, error) {
		b := searchBatches.Get().(*searchBatch)
		b.r, b.ctx = r, ctx
		b.uids, uids = r.box.list.cutRanges(uids, size)
		return b, reserved, len(uids) == 0, ctx.Err()
	}
	put := func(b *searchBatch) error {
		if b.err != nil {
			return b.err
		}
		for i := range b.rows {
			if b.verdicts[i] == yes {
				r.addMatch(&b.rows[i], b.scores[i])
			}
		}
		n := len(b.rows)
		b.r = nil
		b.ctx = nil
		b.o = messageReader{}
		b.meter = fairshare.Meter{}
		clear(b.rows)
		searchBatches.Put(b)
		return r.progress.step(n)
	}
	if len(uids) == 0 {
		return nil
	}
	return inOrder(&r.c.s.srv.ahead, next, (*searchBatch).evaluateBatch, put)
}

func (b *searchBatch) evaluateBatch() {
	b.meter = b.r.c.s.budget.Meter(b.ctx)
	b.err = b.evaluateRows()
	b.meter.Pay()
}

// evaluateRows finds the verdict on each row.
func (b *searchBatch) evaluateRows() error {
	s := b.r.c.s
	v := b.r.box.owner.Read()
	defer v.Close()
	if _, err := collectRows(v, b.r.box.id, &b.rows, b.uids, rowBatch); err != nil {
		return err
	}
	cand := candidate{ctx: b.ctx, recentFrom: b.r.box.recentFrom}
	if s.rev2 {
		cand.recentFrom = 1<<32 - 1
	}
	// A search that may take long pays as it goes, and must not wait with a view open.
	long := b.r.root.keys > fewKeys || b.r.root.cost >= costBody
	if long {
		v.Close()
		cand.meter = &b.meter
	}
	if err := b.evalRows(&cand); err != nil {
		return err
	}
	if len(b.ids) > 0 && len(b.r.queries) > 0 {
		if err := b.queryIndex(); err != nil {
			return err
		}
		cand.indexed = b.indexed
		if err := b.evalRows(&cand); err != nil {
			return err
		}
	}
	if len(b.ids) == 0 {
		return nil
	}
	if long {
		v = b.r.box.owner.Read()
		defer v.Close()
	}
	if err := v.Gather(&b.gathered, b.ids); err != nil {
		return err
	}
	v.Close()
	cand.meter = &b.meter
	return b.evaluateContents(&cand)
}

// evaluateContents finds the verdict and the score of each row that needs its content.
func (b *searchBatch) evaluateContents(cand *candidate) error {
	k := 0 // the index in b.ids
	for i := range b.rows {
		if !b.needsContent(b.verdicts[i]) {
			continue
		}
		if err := b.ctx.Err(); err != nil {
			return err
		}
		cand.row = &b.rows[i]
		cand.position = i
		var err error
		b.verdicts[i], b.scores[i], err = b.evaluateContent(k, cand)
		if err != nil {
			return err
		}
		k++
	}
	return nil
}

// needsContent reports whether a message must be opened, to match or to score it.
func (b *searchBatch) needsContent(v verdict) bool {
	return v == maybe || (v == yes && b.r.scored && len(b.r.c.scorers) > 0)
}

// evalRows evaluates the search using only the rows and the index.
func (b *searchBatch) evalRows(cand *candidate) error {
	b.verdicts = b.verdicts[:0]
	b.scores = b.scores[:0]
	b.ids = b.ids[:0]
	for i := range b.rows {
		cand.row = &b.rows[i]
		cand.position = i
		if b.r.root.keys > fewKeys && b.ctx.Err() != nil {
			return b.ctx.Err()
		}
		answer := b.r.root.eval(cand)
		b.verdicts = append(b.verdicts, answer)
		b.scores = append(b.scores, 100)
		if b.needsContent(answer) {
			b.ids = append(b.ids, cand.row.Content)
		}
	}
	return nil
}

// prefetchBodies begins to read the offloaded messages that are examined next.
func (b *searchBatch) prefetchBodies() {
	ids := b.ids[b.next:]
	b.r.box.owner.Prefetch(b.ctx, len(ids), func(i int) mailstore.ContentID { return ids[i] }, false)
}

// evaluateContent evaluates a message by its summary or, if needed, its content.
func (b *searchBatch) evaluateContent(i int, cand *candidate) (answer verdict, score uint8, err error) {
	ok, err := b.gathered.Open(i, &b.content)
	if !ok || err != nil {
		return never, 0, err
	}
	b.o, err = b.r.c.s.newMessageReader(b.ctx, &b.meter, b.r.box.owner, &b.content)
	if err != nil {
		return never, 0, err
	}
	defer func() {
		err = errors.Join(err, b.o.close())
		if err != nil {
			answer, score = never, 0
		}
		// A lost message has no text to match, and must not make every search fail.
		if errors.Is(err, mailstore.ErrExpunged) || isLost(err) {
			err = nil
		}
	}()
	b.o.batch, b.next = b, i+1
	cand.o = &b.o
	cand.deep = false
	cand.err = nil
	answer = b.r.root.eval(cand)
	if answer == maybe {
		cand.deep = true
		answer = b.r.root.eval(cand)
	}
	if answer == yes && b.r.scored {
		cand.deep = true
		score = b.r.c.computeRelevancy(cand)
	}
	return answer, score, cand.err
}

// toSave returns the set that SAVE keeps. With only MIN, MAX or PARTIAL, that is just
// the returned messages (RFC 5182 section 2.4, RFC 9394 section 3.2).
func (r *searchRun) toSave(q *imapwire.Search) mailstore.UIDSet {
	var rs mailstore.UIDSet
	for _, u := range r.singleResults(q, r.found) {
		rs = rs.Add(u)
	}
	return rs
}

// singleResults returns the individually reported messages, ascending, unless an option covers
// the whole result.
func (r *searchRun) singleResults(q *imapwire.Search, all []mailstore.UID) []mailstore.UID {
	const some = imapwire.ReturnMin | imapwire.ReturnMax | imapwire.ReturnPartial
	n := len(r.order)
	if q.Return&some == 0 || q.Return&(imapwire.ReturnAll|imapwire.ReturnCount) != 0 || n == 0 {
		return all
	}
	var few []mailstore.UID
	if q.Return&imapwire.ReturnMin != 0 {
		few = append(few, r.order[0])
	}
	if q.Return&imapwire.ReturnMax != 0 {
		few = append(few, r.order[n-1])
	}
	if q.Return&imapwire.ReturnPartial != 0 {
		from, to := q.Partial.Of(n)
		few = append(few, r.order[from:to]...)
	}
	slices.Sort(few)
	return slices.Compact(few)
}

// writeESearch writes an ESEARCH response with only the requested items (RFC 4731 section
// 3.1; for SORT, RFC 5267 section 3.2). where names the mailbox, unless the selected
// one is implied.
func (r *searchRun) writeESearch(q *imapwire.Search, where string) {
	s, ret := r.c.s, q.Return
	if ret&^(imapwire.ReturnUpdate|imapwire.ReturnContext) == imapwire.ReturnSave {
		return // RFC 5182 section 2.1: nothing is returned
	}
	out := append(s.w.Buf(), "* ESEARCH (TAG "...)
	// The tag is a string: some clients want its quotes.
	out = imapwire.AppendString(out, s.frame.Tag, false)
	out = append(append(out, where...), ')')
	if r.c.isUIDCommand() {
		out = append(out, " UID"...)
	}
	out = r.appendReturnItems(out, q)
	s.w.SetBuf(append(out, "\r\n"...))
}

// appendReturnItems appends the items of an ESEARCH response. An empty result has only PARTIAL and
// COUNT.
func (r *searchRun) appendReturnItems(out []byte, q *imapwire.Search) []byte {
	count := len(r.order)
	if count > 0 && q.Return&imapwire.ReturnMin != 0 {
		out = appendNumberItem(out, "MIN", uint64(r.wireNumber(r.order[0])))
	}
	if count > 0 && q.Return&imapwire.ReturnMax != 0 {
		out = appendNumberItem(out, "MAX", uint64(r.wireNumber(r.order[count-1])))
	}
	if count > 0 && q.Return&imapwire.ReturnAll != 0 {
		out = append(out, " ALL "...)
		out = r.appendOrder(out, r.order)
	}
	page := r.order
	if q.Return&imapwire.ReturnPartial != 0 {
		page = nil
		if from, to := q.Partial.Of(count); from < to {
			page = r.order[from:to]
		}
		out = r.appendPartialItem(out, q, page)
	}
	if len(page) > 0 && q.Return&imapwire.ReturnRelevancy != 0 {
		out = r.appendRelevancy(out, page)
	}
	if q.Return&imapwire.ReturnCount != 0 {
		out = appendNumberItem(out, "COUNT", uint64(count))
	}
	if count > 0 && r.modseq {
		out = appendNumberItem(out, "MODSEQ", uint64(r.findHighestReported(q)))
	}
	return out
}

func appendNumberItem(out []byte, name string, n uint64) []byte {
	out = append(out, ' ')
	out = append(out, name...)
	out = append(out, ' ')
	return strconv.AppendUint(out, n, 10)
}

// appendPartialItem appends the requested range and the messages in it (RFC 9394 section 3.1).
func (r *searchRun) appendPartialItem(out []byte, q *imapwire.Search, page []mailstore.UID) []byte {
	out = append(out, " PARTIAL ("...)
	out = append(q.Partial.Append(out), ' ')
	if len(page) == 0 {
		return append(out, "NIL)"...)
	}
	return append(r.appendOrder(out, page), ')')
}

// findHighestReported returns the highest MODSEQ among the individually reported messages, or
// else among all (RFC 4731 section 3.2).
func (r *searchRun) findHighestReported(q *imapwire.Search) mailstore.ModSeq {
	highest := mailstore.ModSeq(0)
	for _, u := range r.singleResults(q, nil) {
		if i, ok := slices.BinarySearch(r.found, u); ok {
			highest = max(highest, r.modseqs[i])
		}
	}
	if highest == 0 {
		return r.highest
	}
	return highest
}
