package imap

import (
	"slices"
	"strconv"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// searchContext is a search result whose changes are sent to the client (RFC 5267
// section 4.3).
type searchContext struct {
	tag    string
	where  string // additional correlators for its responses
	uid    bool
	root   *matcher
	keys   []imapwire.SortKey  // of a SORT
	atts   []imapwire.FetchAtt // fetch items for new messages, RFC 5465 section 7
	result []mailstore.UID     // in order
	// modseq is the last mailbox change that result reflects.
	modseq mailstore.ModSeq
}

// Bounds of the contexts of a session.
const (
	maxContexts      = 16
	maxContextResult = 100000 // messages
)

// checkUpdateTag refuses a search with UPDATE under the tag of another (RFC 5267
// section 4.3).
func (c *call) checkUpdateTag(q *imapwire.Search) error {
	if q.Return&imapwire.ReturnUpdate != 0 {
		for _, x := range c.s.box.contexts {
			if x.tag == c.s.frame.Tag {
				return bad("Tag is in use by an update")
			}
		}
	}
	return nil
}

// startUpdates starts sending updates for a result, or sends NOUPDATE.
func (r *searchRun) startUpdates(q *imapwire.Search, keys []imapwire.SortKey, where string) {
	s := r.c.s
	refuse := ""
	switch {
	case len(s.box.contexts) >= maxContexts:
		refuse = "Too many contexts"
	case len(r.order) > maxContextResult, r.c.cut:
		refuse = "Too many messages"
	case r.scored:
		refuse = "Updates are not supported with RELEVANCY"
	case r.root.cost >= costBody:
		refuse = "Updates are not supported for body searches"
	}
	if refuse != "" {
		s.reportNoUpdate(refuse)
		return
	}
	s.box.contexts = append(s.box.contexts, &searchContext{
		tag:    s.frame.Tag,
		where:  where,
		uid:    r.c.isUIDCommand(),
		root:   r.root,
		keys:   keys,
		atts:   withoutSeen(q.UpdateAtts),
		result: slices.Clone(r.order),
		modseq: s.box.modseq,
	})
}

// reportNoUpdate reports that a result gets no updates (RFC 5267 section 4.3.1). The search
// itself continues.
func (s *clientSession) reportNoUpdate(why string) {
	s.w.Status("*", goimap.StatusResponseTypeNo, withArgs(codeNoUpdate, `"%s"`, s.frame.Tag), why)
}

// cmdCancelUpdate implements RFC 5267 section 4.3.5.
func cmdCancelUpdate(c *call) error {
	var tags []string
	for c.args.Err() == nil && !c.args.AtEnd() {
		c.args.SP()
		if !c.args.Peek('"') {
			c.args.Fail("expected a quoted tag")
		}
		tags = append(tags, string(c.args.Octets()))
		if len(tags) > maxContexts {
			c.args.Fail("too many tags")
		}
	}
	if len(tags) == 0 {
		c.args.Fail("expected a quoted tag")
	}
	if err := c.args.End(); err != nil {
		return err
	}
	b := c.s.box
	for _, t := range tags {
		if !slices.ContainsFunc(b.contexts, func(x *searchContext) bool { return x.tag == t }) {
			return bad("No update has that tag")
		}
	}
	b.contexts = slices.DeleteFunc(b.contexts, func(x *searchContext) bool { return slices.Contains(tags, x.tag) })
	return nil
}

// reportRemoved reports expunged messages as removed from the results. It runs before
// the EXPUNGE responses, while the sequence numbers are still valid (section 4.3.4).
func (s *clientSession) reportRemoved() {
	for _, x := range s.box.contexts {
		x.removeUIDs(s, s.box.gone)
	}
}

// contextNews holds the unreported changes of a result, in ascending order.
type contextNews struct {
	x          *searchContext
	left, come []mailstore.UID
}

// reportUpdates reports the new messages, from UID first on, and the changes to all
// results. It examines only changed messages. A result that can no longer be updated
// ends with NOUPDATE.
func (s *clientSession) reportUpdates(first mailstore.UID) error {
	b := s.box
	var news []contextNews
	for _, x := range slices.Clone(b.contexts) {
		if x.modseq >= b.modseq {
			continue
		}
		n, err := x.findChanges(s)
		x.modseq = b.modseq
		if err != nil {
			if err := s.stopUpdates(x, err); err != nil {
				return err
			}
			continue
		}
		news = append(news, n)
	}
	// RFC 5465 section 7: FETCH comes before ESEARCH.
	if err := s.reportNew(first, news); err != nil {
		return err
	}
	for _, n := range news {
		n.x.removeUIDs(s, n.left)
		if err := n.x.addUIDs(s, n.come); err != nil {
			if err = s.stopUpdates(n.x, err); err != nil {
				return err
			}
		}
	}
	return s.w.Err()
}

// stopUpdates stops updating a result because of err. It returns err if the session must
// end.
func (s *clientSession) stopUpdates(x *searchContext, err error) error {
	if isFatal(err) {
		return err
	}
	s.srv.log.Warn("imap: could not update a search result", "err", err)
	s.box.contexts = slices.DeleteFunc(s.box.contexts, func(y *searchContext) bool { return x == y })
	s.w.Status("*", goimap.StatusResponseTypeNo, withArgs(codeNoUpdate, `"%s"`, x.tag), "No more updates")
	return nil
}

// newCall returns a call in which to rerun the search.
func (x *searchContext) newCall(s *clientSession) *call {
	return &call{s: s, cmd: &command{uid: x.uid}, ctx: s.ctx}
}

// findChanges finds the messages that left or entered the result.
func (x *searchContext) findChanges(s *clientSession) (n contextNews, err error) {
	n.x = x
	uids, err := s.changedSince(x.modseq)
	if err != nil || len(uids) == 0 {
		return n, err
	}
	r := searchRun{c: x.newCall(s), box: s.box, root: x.root}
	r.cur.list = &s.box.list
	rs := mailstore.UIDSetOf(uids)
	if err := r.scanBatches(s.ctx, rs); err != nil {
		return n, err
	}
	in := make(map[mailstore.UID]bool, len(x.result))
	for _, u := range x.result {
		in[u] = true
	}
	for _, u := range uids {
		_, matches := slices.BinarySearch(r.found, u)
		switch {
		case in[u] && !matches && !s.box.isGone(u):
			n.left = append(n.left, u)
		case !in[u] && matches:
			n.come = append(n.come, u)
		}
	}
	if len(x.result)+len(n.come) > maxContextResult {
		return n, no(goimap.ResponseCodeLimit, "Too many messages")
	}
	return n, nil
}

// changedSince returns the announced messages that changed or arrived after m.
func (s *clientSession) changedSince(m mailstore.ModSeq) ([]mailstore.UID, error) {
	v := s.box.owner.Read()
	defer v.Close()
	ch, err := v.Changes(s.box.id, m)
	if err != nil {
		return nil, err
	}
	var uids []mailstore.UID
	for i := range ch.Messages {
		if u := ch.Messages[i].UID; s.box.list.seq(u) != 0 {
			uids = append(uids, u)
		}
	}
	return uids, nil
}

// removeUIDs deletes ascending UIDs from the result and notifies the client.
func (x *searchContext) removeUIDs(s *clientSession, uids []mailstore.UID) {
	var pairs []contextPair
	kept := x.result[:0]
	for i, u := range x.result {
		if _, ok := slices.BinarySearch(uids, u); ok {
			pairs = append(pairs, contextPair{uint32(i + 1), u})
		} else {
			kept = append(kept, u)
		}
	}
	x.result = kept
	// Go backwards, so the client's positions stay valid.
	slices.Reverse(pairs)
	x.reportUpdate(s, "REMOVEFROM", pairs)
}

// addUIDs inserts ascending UIDs into the result and notifies the client.
func (x *searchContext) addUIDs(s *clientSession, uids []mailstore.UID) error {
	if len(uids) == 0 {
		return nil
	}
	all := slices.Concat(x.result, uids)
	slices.Sort(all)
	if len(x.keys) > 0 {
		var err error
		all, err = x.newCall(s).sortByKeys(s.ctx, all, x.keys, nil)
		if err != nil {
			return err
		}
		all = withGone(all, x.result, uids)
	}
	var pairs []contextPair
	for i, u := range all {
		if _, ok := slices.BinarySearch(uids, u); ok {
			pairs = append(pairs, contextPair{uint32(i + 1), u})
		}
	}
	x.result = all
	x.reportUpdate(s, "ADDTO", pairs)
	return nil
}

// withGone inserts the expunged messages of the old result into the new order. They
// can no longer be sorted, but keep their positions until the expunge is announced.
// fresh lists the UIDs that are not in old, ascending.
func withGone(order, old, fresh []mailstore.UID) []mailstore.UID {
	if len(order) == len(old)+len(fresh) {
		return order
	}
	out := make([]mailstore.UID, 0, len(old)+len(fresh))
	for _, u := range order {
		if _, ok := slices.BinarySearch(fresh, u); !ok {
			// The others are in the order they had.
			at := slices.Index(old, u)
			out = append(out, old[:at]...)
			old = old[at+1:]
		}
		out = append(out, u)
	}
	return append(out, old...)
}

// contextPair is a message and its place in the result, from 1.
type contextPair struct {
	at  uint32
	uid mailstore.UID
}

// reportUpdate writes an ESEARCH response with changes that the client applies in order.
func (x *searchContext) reportUpdate(s *clientSession, what string, pairs []contextPair) {
	if len(pairs) == 0 {
		return
	}
	out := append(s.w.Buf(), "* ESEARCH (TAG "...)
	out = imapwire.AppendString(out, x.tag, false)
	out = append(append(out, x.where...), ')')
	if x.uid {
		out = append(out, " UID"...)
	}
	out = append(out, ' ')
	out = append(append(out, what...), " ("...)
	r := searchRun{c: x.newCall(s), box: s.box}
	if len(x.keys) == 0 {
		// Sections 4.3.3 and 4.3.4: in mailbox order, the client can work out the
		// position.
		var uids []mailstore.UID
		for _, p := range pairs {
			uids = append(uids, p.uid)
		}
		slices.Sort(uids)
		out = r.appendOrder(append(out, "0 "...), uids)
	} else {
		for i, p := range pairs {
			if i > 0 {
				out = append(out, ' ')
			}
			out = append(strconv.AppendUint(out, uint64(p.at), 10), ' ')
			out = strconv.AppendUint(out, uint64(r.wireNumber(p.uid)), 10)
		}
	}
	s.w.SetBuf(append(out, ")\r\n"...))
}
