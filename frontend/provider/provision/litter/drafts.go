package litter

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// replaceWithin is the longest time between the saving of a version and the removal of the
	// former one, in either order, if their Message-IDs differ.
	replaceWithin = time.Minute
	// maxSuccessors is how many of the next versions are asked whether they replace a draft.
	maxSuccessors = 16
	// maxVersions bounds the versions in memory. Further ones replace no draft.
	maxVersions = 4 * maxBatch
)

// draftKey is what the versions of a draft have in common. Some clients keep the Message-ID. Others
// make a new one each time, so only the envelope relates their versions.
type draftKey struct {
	hash       mailstore.Hash
	isEnvelope bool
}

// draftSet has the messages with one draftKey.
type draftSet struct {
	candidates []*candidate
	versions   []item // drafts and sent mail
}

// draftIndex finds the drafts that were replaced or sent.
type draftIndex struct {
	view     *lookup.View
	sets     map[draftKey]*draftSet
	oldest   time.Time // the first arrival of a candidate
	versions int       // in all sets
}

func newDraftIndex(view *lookup.View) *draftIndex {
	return &draftIndex{view: view, sets: map[draftKey]*draftSet{}}
}

func (x *draftIndex) addCandidate(c *candidate, id lookup.Identity) error {
	if !c.isDraft {
		return nil
	}
	if len(x.sets) == 0 || c.content.Time().Before(x.oldest) {
		x.oldest = c.content.Time()
	}
	keys, err := x.listKeys(c.content, id)
	if err != nil {
		return err
	}
	for _, key := range keys {
		if x.sets[key] == nil {
			x.sets[key] = &draftSet{}
		}
		x.sets[key].candidates = append(x.sets[key].candidates, c)
	}
	return nil
}

// noteMessage records a message if it may be a later version of a candidate. Received mail never
// is, whatever its Message-ID.
func (x *draftIndex) noteMessage(it item, id lookup.Identity) error {
	isOwn := it.isDraft || it.use&mailstore.UseSent != 0
	if !isOwn || len(x.sets) == 0 || it.content.Time().Before(x.oldest) {
		return nil
	}
	keys, err := x.listKeys(it.content, id)
	if err != nil {
		return err
	}
	for _, key := range keys {
		set := x.sets[key]
		if set != nil && x.versions < maxVersions {
			set.versions = append(set.versions, it)
			x.versions++
		}
	}
	return nil
}

// listKeys returns the keys of a message. Without a readable envelope, as in a locked account, only
// its Message-ID counts.
func (x *draftIndex) listKeys(content mailstore.ContentID, id lookup.Identity) (keys []draftKey, err error) {
	if id.MessageID != (mailstore.Hash{}) {
		keys = append(keys, draftKey{hash: id.MessageID})
	}
	c, err := x.view.Content(content)
	if errors.Is(err, mailstore.ErrLocked) || errors.Is(err, mailstore.ErrDamaged) {
		return keys, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read a summary: %w", err)
	}
	summary, err := message.OpenSummary(c.Summary)
	if err != nil {
		return nil, fmt.Errorf("decode a summary: %w", err)
	}
	var envelope message.Envelope
	if !summary.Envelope(&envelope) || isBlank(&envelope) {
		return keys, nil
	}
	return append(keys, draftKey{hash: hashEnvelope(&envelope), isEnvelope: true}), nil
}

// isBlank reports whether an envelope has nothing that sets its draft apart from other drafts.
func isBlank(e *message.Envelope) bool {
	return len(e.Subject)+len(e.InReplyTo)+len(e.To)+len(e.Cc)+len(e.Bcc) == 0
}

// hashEnvelope hashes the subject of a message, what it answers, and its recipients.
func hashEnvelope(e *message.Envelope) mailstore.Hash {
	text := fmt.Appendf(nil, "%q %q", e.Subject, e.InReplyTo)
	for _, to := range slices.Concat(e.To, e.Cc, e.Bcc) {
		text = fmt.Appendf(text, " %q@%q", bytes.ToLower(to.Mailbox), bytes.ToLower(to.Host))
	}
	digest := sha256.Sum256(text)
	return mailstore.Hash(digest[:len(mailstore.Hash{})])
}

// markReplaced marks the candidates that one of the next versions has replaced.
func (x *draftIndex) markReplaced() {
	for key, set := range x.sets {
		slices.SortFunc(set.versions, compareVersions)
		for _, c := range set.candidates {
			at, _ := slices.BinarySearchFunc(set.versions, c.item, compareVersions)
			next := set.versions[at:min(at+1+maxSuccessors, len(set.versions))]
			if slices.ContainsFunc(next, func(v item) bool { return isReplacedBy(c.item, v, key) }) {
				c.isLitter = true
			}
		}
	}
}

// compareVersions orders messages by arrival, and within a millisecond by their deletion and UID.
func compareVersions(a, b item) int {
	return cmp.Or(
		a.content.Time().Compare(b.content.Time()),
		cmp.Compare(a.deletion, b.deletion),
		cmp.Compare(a.uid, b.uid),
	)
}

// isReplacedBy reports whether a version that is not older than a draft has taken its place.
func isReplacedBy(draft, version item, key draftKey) bool {
	// If the later version was deleted first, the user chose to keep the draft.
	if version.content == draft.content || version.deletion < draft.deletion {
		return false
	}
	if !key.isEnvelope {
		return true
	}
	removedAt := draft.deletedAt
	if draft.use&mailstore.UseTrash != 0 {
		removedAt = draft.savedAt
	} else if version.deletion == draft.deletion {
		return false // they were two drafts, side by side
	}
	return version.content.Time().Sub(removedAt).Abs() <= replaceWithin
}
