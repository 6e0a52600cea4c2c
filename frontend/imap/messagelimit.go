package imap

import (
	"strconv"
	"strings"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// limitCapability is the prefix of the capability that announces the limit.
const limitCapability = "MESSAGELIMIT="

// limitMessages sets the session's per-command message limit (RFC 9738) to the
// account's, or else the server's. If the capability is masked there is no limit,
// because the client cannot know it.
func (s *clientSession) limitMessages() {
	s.most = 0
	own := ""
	for _, c := range s.optional {
		if n, ok := strings.CutPrefix(c, limitCapability); ok {
			own = n
		}
	}
	if n := s.srv.config().Limits.MessagesPerCommand; own == "" && n > 0 {
		own = strconv.Itoa(n)
		s.optional = append(s.optional, limitCapability+own)
	}
	if own == "" || s.isMasked("MESSAGELIMIT") {
		return
	}
	if n, err := strconv.ParseUint(own, 10, 32); err == nil {
		s.most = uint32(n)
	}
}

// tooMany refuses a command that cannot be done in part (RFC 9738 section 3.1).
func (s *clientSession) tooMany() error {
	return no(withArgs(codeMessageLimit, "%d", s.most), "Too many messages for one command")
}

// exceedsMessageLimit reports whether uids exceeds the message limit.
func (s *clientSession) exceedsMessageLimit(uids mailstore.UIDSet) bool {
	return s.most > 0 && s.box.countKnown(uids) > int(s.most)
}

// applyMessageLimit reduces uids to the newest messages within the limit. The response then names
// the UID from which to continue (RFC 9738 section 3.1).
func (c *call) applyMessageLimit(uids mailstore.UIDSet) mailstore.UIDSet {
	s := c.s
	if !s.exceedsMessageLimit(uids) {
		return uids
	}
	list := &s.box.list
	_, uids = list.cutRanges(uids, uint32(s.box.countKnown(uids))-s.most)
	c.markLimited(list.at(list.countBefore(uids[0].First) + 1))
	return uids
}

// markLimited marks the tagged response of a partly executed command.
func (c *call) markLimited(lowest mailstore.UID) {
	c.cut = true
	c.code = withArgs(codeMessageLimit, "%d %d", c.s.most, lowest)
	c.text = "Done for the newest messages only"
}

// expungeIssued returns the response for concurrently expunged messages. A response has only
// one code, so if the limit applied too, that code is sent first and the command
// succeeds (RFC 9738 section 3.1).
func (c *call) expungeIssued() error {
	const text = "Some of the messages were expunged meanwhile"
	if c.cut {
		c.s.w.Status("*", goimap.StatusResponseTypeNo, c.code, c.text)
		c.code, c.text = codeExpungeIssued, text
		return nil
	}
	return no(codeExpungeIssued, text)
}

// limitSearch applies the limit to the candidates. It refuses commands that need the
// whole result, such as SORT and THREAD.
func (r *searchRun) limitSearch(uids mailstore.UIDSet) (mailstore.UIDSet, error) {
	if r.whole && r.c.s.exceedsMessageLimit(uids) {
		return nil, r.c.s.tooMany()
	}
	return r.c.applyMessageLimit(uids), nil
}

// mayAppendMany refuses more messages than one APPEND may have.
func (s *clientSession) mayAppendMany(n int) error {
	if s.most > 0 && n > int(s.most) {
		return s.tooMany()
	}
	if n > commit.MaxAppend {
		return mailstore.ErrLimit
	}
	return nil
}
