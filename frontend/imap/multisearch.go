package imap

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// cmdMultiSearch implements ESEARCH (RFC 7377). It returns UIDs for each mailbox that
// has matches.
func cmdMultiSearch(c *call) error {
	q := c.args.MultiSearch()
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	selected := func(src imapwire.SearchSource) bool { return src.Filter == imapwire.NotifySelected }
	// alone is set if no other mailbox than the selected one is searched.
	alone := !slices.ContainsFunc(q.Sources, func(src imapwire.SearchSource) bool { return !selected(src) })
	if s.box == nil && (alone || slices.ContainsFunc(q.Sources, selected)) {
		return bad("No mailbox is selected")
	}
	if !alone {
		switch {
		case q.Return&imapwire.ReturnSave != 0:
			return bad("SAVE applies only to the selected mailbox") // section 2.2
		case q.Saved:
			return bad("A saved result applies only to the selected mailbox") // RFC 5182 section 2.1
		case q.Return&imapwire.ReturnUpdate != 0 && s.box == nil:
			return bad("No mailbox is selected") // section 2.2
		case q.Numbered && s.uidonly:
			return errUIDRequired
		}
		return c.searchMany(&q)
	}
	r, err := c.runSearch(&q.Search, false)
	if err != nil {
		c.clearSavedOnFailure(&q.Search, err)
		return err
	}
	r.order = r.found
	box, err := s.box.owner.MailboxByID(s.box.id)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return errBoxGone
	}
	if err != nil {
		return err
	}
	s.asSeen(&box, s.box.owner)
	where := s.writeMailboxCorrelator(&box)
	if q.Return&imapwire.ReturnSave != 0 {
		s.box.saved = r.toSave(&q.Search)
	}
	if q.Return&imapwire.ReturnUpdate != 0 {
		r.startUpdates(&q.Search, nil, where)
	}
	if len(r.order) > 0 {
		r.writeESearch(&q.Search, where)
	}
	return nil
}

// writeMailboxCorrelator names a mailbox in an ESEARCH response (RFC 7377 section 2.1).
func (s *clientSession) writeMailboxCorrelator(box *mailstore.Mailbox) string {
	out := append([]byte(nil), " MAILBOX "...)
	out = imapwire.AppendMailbox(out, box.Name, s.utf8)
	out = append(out, " UIDVALIDITY "...)
	return string(strconv.AppendUint(out, uint64(box.UIDValidity), 10))
}

// searchMany searches in several mailboxes, one after the other.
func (c *call) searchMany(q *imapwire.MultiSearch) error {
	s := c.s
	if q.ModSeq {
		s.enableCondstore()
	}
	c.numbered = q.Numbered
	update := q.Return&imapwire.ReturnUpdate != 0
	if update {
		if err := c.checkUpdateTag(&q.Search); err != nil {
			return err
		}
	}
	boxes, err := c.searchSources(q.Sources)
	if err != nil {
		return err
	}
	if update && !slices.ContainsFunc(boxes, func(f *found) bool { return s.isSelected(f.owner, f.box.ID) }) {
		s.reportNoUpdate("Only for the selected mailbox")
	}
	total := 0
	for _, box := range boxes {
		total += int(box.box.Exists)
	}
	defer c.requestIndexes()
	progress, seen := s.startProgress(total), 0
	ctx, stop, err := s.contextUntilHangup(c.ctx)
	if err != nil {
		return err
	}
	for _, box := range boxes {
		if err = c.searchOne(ctx, q, box, progress, &seen); err != nil {
			break
		}
	}
	if stopErr := stop(); stopErr != nil {
		return stopErr
	}
	return err
}

// searchOne searches one mailbox and sends its result. seen counts the messages
// examined.
func (c *call) searchOne(ctx context.Context, q *imapwire.MultiSearch, f *found, progress *progress, seen *int) error {
	s := c.s
	if err := ctx.Err(); err != nil {
		return err
	}
	b, box := s.box, &f.box
	if !s.isSelected(f.owner, box.ID) {
		if box.Exists == 0 {
			return nil
		}
		v := f.owner.Read()
		defer v.Close()
		uids, err := v.UIDRuns(box.ID)
		v.Close()
		if errors.Is(err, mailstore.ErrNoMailbox) {
			return nil // deleted since
		}
		if err != nil {
			return err
		}
		// Unannounced messages stay \Recent; only SELECT clears that (RFC 7377 section 2).
		b = &view{owner: f.owner, rights: f.rights, id: box.ID, list: newUIDList(uids), recentFrom: box.RecentFrom}
	}
	r := &searchRun{c: c, box: b, modseq: q.ModSeq, progress: progress, scored: q.Relevancy}
	var err error
	r.root, err = c.compileSearch(&q.Search, b)
	if err != nil {
		return err
	}
	uids := r.findCandidates()
	*seen += b.countKnown(uids)
	if s.most > 0 && *seen > int(s.most) {
		// A continuation UID would not identify the mailbox.
		return s.tooMany()
	}
	err = r.findMatches(ctx, uids)
	if errors.Is(err, errBoxGone) && b != s.box {
		return nil
	}
	if err != nil {
		return err
	}
	r.order = r.found
	if b == s.box && q.Return&imapwire.ReturnUpdate != 0 {
		r.startUpdates(&q.Search, nil, s.writeMailboxCorrelator(box)) // section 2.2: of this mailbox alone
	}
	if len(r.order) > 0 {
		r.writeESearch(&q.Search, s.writeMailboxCorrelator(box))
	}
	if s.w.Err() != nil {
		return &connError{s.w.Err()}
	}
	return nil
}

// searchSources returns the mailboxes that are to be searched, each once, in the order of
// LIST. Names without a mailbox are skipped (RFC 7377 section 2.2).
func (c *call) searchSources(srcs []imapwire.SearchSource) ([]*found, error) {
	nodes, err := c.syncHierarchy([]string{"*"})
	if err != nil {
		return nil, err
	}
	var out []*found
	for _, n := range nodes {
		if n.box == nil || !n.rights.Has(mailstore.RightRead) {
			continue
		}
		if slices.ContainsFunc(srcs, func(src imapwire.SearchSource) bool { return c.sourceHas(&src, n) }) {
			out = append(out, n.asFound())
		}
	}
	return c.addNamedShared(srcs, out)
}

// addNamedShared adds other users' mailboxes that are given by name and may be read, though not
// listed (RFC 7377 section 2.2).
func (c *call) addNamedShared(srcs []imapwire.SearchSource, out []*found) ([]*found, error) {
	for _, src := range srcs {
		for _, name := range src.Mailboxes {
			if !isOther(name) || slices.ContainsFunc(out, func(f *found) bool { return f.box.Name == name }) {
				continue
			}
			f, err := c.findMailbox(name, mailstore.RightRead)
			if errors.Is(err, mailstore.ErrNoMailbox) || errors.Is(err, mailstore.ErrNotPermitted) {
				continue
			}
			if err != nil {
				return nil, err
			}
			out = append(out, &f)
		}
	}
	return out, nil
}

// sourceHas reports whether a mailbox is in a source.
func (c *call) sourceHas(src *imapwire.SearchSource, n *node) bool {
	switch src.Filter {
	case imapwire.NotifySelected:
		return c.s.isSelected(n.owner, n.box.ID)
	case imapwire.NotifySubtreeOne:
		return slices.ContainsFunc(src.Mailboxes, func(top string) bool {
			rest, below := strings.CutPrefix(n.name, top+"/")
			return n.name == top || (below && !strings.Contains(rest, "/"))
		})
	}
	onlyOwn := src.Filter == imapwire.NotifyPersonal || src.Filter == imapwire.NotifyInboxes
	if onlyOwn && c.s.isShared(n.owner) {
		return false
	}
	return groupMatches(&imapwire.NotifyGroup{Filter: src.Filter, Mailboxes: src.Mailboxes}, n.name, n.subscribed)
}
