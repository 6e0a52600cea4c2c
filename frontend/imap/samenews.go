package imap

import (
	"slices"
	"sync"

	"altmail.se/altmail/mailstore"
)

// sameNews caches the changes last sent to idle sessions. Sessions at the same state
// of the same mailbox then share one read.
type sameNews [64]struct {
	sync.Mutex
	account mailstore.AccountID
	box     mailstore.MailboxID
	since   mailstore.ModSeq // the sessions' state before the changes
	news    news
}

// maxSameNews bounds the messages of news that are kept.
const maxSameNews = 16

// sameNews is readNews for an idle session in its user's own mailbox, after events
// that hinted at changes up to hint.
func (s *clientSession) sameNews(o *announce, hint mailstore.ModSeq) (news, error) {
	b := s.box
	m := &s.srv.same[(uint64(b.owner.ID())^uint64(b.id))%uint64(len(s.srv.same))]
	m.Lock()
	defer m.Unlock()
	if m.account == b.owner.ID() && m.box == b.id && m.since == b.modseq && m.news.HighestModSeq >= hint &&
		!slices.ContainsFunc(m.news.Messages, func(r mailstore.Message) bool { return !b.knowsKeywords(r.Keywords) }) {
		n := m.news
		n.Messages = slices.Clone(n.Messages) // the caller filters them in place
		return n, nil
	}
	n, err := s.readNews(o)
	if err == nil && n.keywords == nil && len(n.Messages) <= maxSameNews && len(n.Vanished) <= maxSameNews {
		m.account, m.box, m.since, m.news = b.owner.ID(), b.id, b.modseq, n
		m.news.Messages = slices.Clone(n.Messages)
	}
	return n, err
}
