package imap

import (
	"maps"
	"slices"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// withoutSeen returns fetch items that do not set \Seen (section 5.2).
func withoutSeen(atts []imapwire.FetchAtt) []imapwire.FetchAtt {
	for i := range atts {
		if sec := atts[i].Section; sec != nil {
			sec.Peek = true
		}
	}
	return atts
}

// recordOwnMessages notes that this session added messages to the selected mailbox.
func (n *notify) recordOwnMessages(uids []mailstore.UID) {
	if n == nil || n.atts == nil {
		return
	}
	for _, u := range uids {
		n.mine = n.mine.Add(u)
	}
	if k := len(n.mine) - maxMine; k > 0 {
		n.mine = n.mine[k:]
	}
}

// reportNew sends one FETCH for each newly announced message, starting at from. It
// contains the items requested by NOTIFY (section 5.2) and by matching searches
// (section 7).
func (s *clientSession) reportNew(from mailstore.UID, news []contextNews) error {
	b := s.box
	if from >= b.next {
		return nil
	}
	fresh := mailstore.Range{First: from, Last: b.next - 1}
	wishes := s.collectWishes(fresh, news)
	if len(wishes) == 0 {
		return nil
	}

	alike := groupByWishes(&b.list, fresh, wishes)
	for _, which := range slices.Sorted(maps.Keys(alike)) {
		f := fetcher{c: &call{s: s, ctx: s.ctx, cmd: commands["UID FETCH"]}, s: s}
		f.planItems(&imapwire.Fetch{Atts: mergeWishes(wishes, which)})
		f.markSeen = false
		err := f.sendBatches(alike[which])
		if isFatal(err) {
			return err
		}
		if err != nil {
			// The message was announced; the client asks for the rest itself.
			s.srv.log.Warn("imap: could not send a notification for a new message", "err", err)
		}
	}
	return nil
}

// wish is a request for fetch items of some new messages.
type wish struct {
	atts []imapwire.FetchAtt
	of   mailstore.UIDSet
}

// collectWishes returns what NOTIFY and the searches in news ask for about the messages in fresh.
func (s *clientSession) collectWishes(fresh mailstore.Range, news []contextNews) []wish {
	n, b := s.notify, s.box
	var wishes []wish
	if n != nil && n.atts != nil {
		rest := mailstore.UIDSet{fresh}
		for _, r := range n.mine {
			rest = rest.Without(mailstore.UIDSet{r})
		}
		n.mine = slices.DeleteFunc(n.mine, func(r mailstore.Range) bool { return r.Last < b.next })
		wishes = append(wishes, wish{n.atts, rest})
	}
	for i := range news {
		if x := news[i].x; x.atts != nil {
			w := wish{atts: x.atts}
			for _, u := range news[i].come {
				if u >= fresh.First {
					w.of = w.of.Add(u)
				}
			}
			wishes = append(wishes, w)
		}
	}
	return wishes
}

// groupByWishes groups the messages in fresh by the wishes that apply to them. Bit i of a key stands
// for wishes[i]. Messages without a wish are left out.
func groupByWishes(list *uidList, fresh mailstore.Range, wishes []wish) map[uint32]mailstore.UIDSet {
	alike := map[uint32]mailstore.UIDSet{}
	list.each(fresh, func(u mailstore.UID) {
		which := uint32(0)
		for i := range wishes {
			if wishes[i].of.Contains(u) {
				which |= 1 << i
			}
		}
		if which != 0 {
			alike[which] = alike[which].Add(u)
		}
	})
	return alike
}

// mergeWishes returns the fetch items of the wishes whose bits are set in which.
func mergeWishes(wishes []wish, which uint32) []imapwire.FetchAtt {
	var atts []imapwire.FetchAtt
	for i := range wishes {
		if which&(1<<i) != 0 {
			atts = appendAtts(atts, wishes[i].atts)
		}
	}
	return atts
}

// appendAtts adds the fetch items that atts lacks.
func appendAtts(atts, more []imapwire.FetchAtt) []imapwire.FetchAtt {
	for _, a := range more {
		isSame := func(b imapwire.FetchAtt) bool {
			if a.Item != b.Item {
				return false
			}
			return a.Section == nil || (a.Section.Name == b.Section.Name && a.Section.Length == b.Section.Length)
		}
		if !slices.ContainsFunc(atts, isSame) {
			atts = append(atts, a)
		}
	}
	return atts
}
