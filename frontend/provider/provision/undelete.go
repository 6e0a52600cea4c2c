package provision

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/frontend/provider/provision/litter"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Deleted is an account's recoverable mail.
type Deleted struct {
	Keep      time.Duration    // the undelete time; 0 is off
	Mailboxes []DeletedMailbox // by name
}

// DeletedMailbox describes the recoverable mail of one mailbox.
type DeletedMailbox struct {
	Name     string    `json:"name"`
	Gone     bool      `json:"gone"` // the mailbox itself was deleted
	Messages int       `json:"messages"`
	Bytes    uint64    `json:"bytes"`
	Last     time.Time `json:"last"` // of its latest deletion
}

// UndeleteRequest says which deleted mail is wanted back.
type UndeleteRequest struct {
	Since   time.Duration // only what was deleted within this time; 0 for any time
	Mailbox string        // only this mailbox and its inferiors; empty for all
	All     bool          // also replaced drafts, and mail that a client has uploaded elsewhere
}

// Undeleted is the result of Undelete.
type Undeleted struct {
	Messages  int // that came back
	Mailboxes int // that were created for them
	LeftOut   int // messages that come back only with UndeleteRequest.All
}

// SyncAccount brings an account's mail group up to date.
func SyncAccount(ctx context.Context, a *lookup.Account) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return a.Sync(ctx)
}

// ListDeleted returns what Undelete can bring back.
func (s *Mailboxes) ListDeleted(ctx context.Context, a *lookup.Account) (Deleted, error) {
	if err := SyncAccount(ctx, a); err != nil {
		return Deleted{}, err
	}
	state, err := a.ReadUndelete()
	if err != nil {
		return Deleted{}, err
	}
	all, err := a.ListDeletions()
	if err != nil {
		return Deleted{}, err
	}
	out := Deleted{Keep: state.Keep}
	for i, from := range all {
		if i == 0 || all[i-1].Name != from.Name {
			out.Mailboxes = append(out.Mailboxes, DeletedMailbox{Name: from.Name})
		}
		box := &out.Mailboxes[len(out.Mailboxes)-1]
		for _, d := range from.Deletions {
			box.Gone = box.Gone || d.Whole
			box.Messages += d.Messages
			box.Bytes += d.Bytes
			box.Last = FindLatest(box.Last, d.Time.UTC())
		}
	}
	return out, nil
}

// Undelete brings back deleted mail; see commit.Writer.Undelete. With an error it also returns what
// came back before it, and a later call continues.
func (s *Mailboxes) Undelete(ctx context.Context, a *lookup.Account, r UndeleteRequest) (Undeleted, error) {
	selected, err := s.Commit.SelectDeletions(ctx, a, r.Since, r.Mailbox)
	if err != nil {
		return Undeleted{}, err
	}
	leftOut := 0
	if !r.All {
		leftOut, err = litter.Remove(ctx, a, selected)
		if err != nil {
			return Undeleted{}, err
		}
	}
	done, err := s.Commit.Undelete(ctx, a, selected)
	switch {
	case errors.Is(err, mailstore.ErrOverQuota):
		err = mailstore.NewError(err,
			"the account is full (messages restored: %d); the rest can be restored once there is space", done.Messages)
	case errors.Is(err, mailstore.ErrLimit):
		err = mailstore.NewError(err,
			"the account has too many folders, or a folder is full (messages restored: %d)", done.Messages)
	case errors.Is(err, mailstore.ErrNoMailbox):
		err = mailstore.NewError(mailstore.ErrConflict,
			"a folder was deleted meanwhile (messages restored: %d); try again", done.Messages)
	}
	return Undeleted{Messages: done.Messages, Mailboxes: done.Mailboxes, LeftOut: leftOut}, err
}

// UndeleteOwn is Undelete for the account's user, who may not use it while the account is read-only.
func (s *Mailboxes) UndeleteOwn(ctx context.Context, a *lookup.Account, r UndeleteRequest) (Undeleted, error) {
	_, i, err := s.Directory.openOwn(ctx, a.ID())
	if err != nil {
		return Undeleted{}, err
	}
	if i.Step >= lookup.StepReadOnly {
		return Undeleted{}, errReadOnly
	}
	return s.Undelete(ctx, a, r)
}

// PurgeDeleted makes all of an account's deleted mail unrecoverable. The time within which deleted
// mail is erased (P6) counts from then.
func (s *Mailboxes) PurgeDeleted(ctx context.Context, a *lookup.Account) error {
	return s.Commit.PurgeDeleted(ctx, a)
}

// SetUndeleteTime sets how long an account's deleted mail stays recoverable. 0 turns that off,
// and nil returns to the plan's time.
func (s *Mailboxes) SetUndeleteTime(ctx context.Context, a *lookup.Account, keep *time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := s.Commit.SetUndeleteTime(ctx, a, keep)
	if errors.Is(err, mailstore.ErrLimit) {
		err = mailstore.NewError(mailstore.ErrTooBig,
			"the undelete time is at most %d days", lookup.MaxUndeleteTime/(24*time.Hour))
	}
	return err
}
