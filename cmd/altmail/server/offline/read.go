package offline

import (
	"context"
	"errors"
	"fmt"
	"io"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/upkeep"
)

// MailRead is the result of ReadMail.
type MailRead struct {
	// Accounts counts the accounts that are not locked. Messages counts their messages that were
	// read to the end, and Bytes is the size of those. Deleted is how many of them are recoverable or
	// preserved.
	Accounts, Messages, Deleted int
	Bytes                       int64
	// LockedAccounts and LockedMessages count the mail that only its user can decrypt.
	LockedAccounts, LockedMessages int
	// Lost counts, by the address of their account, the messages whose bodies are recorded as lost.
	Lost map[string]int
	// Problems has a sentence for each inconsistency, and for each account with other unreadable mail.
	Problems []string
}

// ReadMail checks the stores of a stopped node and the hash of every body, as Check does. It then
// decrypts every message of every account that is not locked, and calls reportProgress with the
// number of messages so far. It asks no other node and no bucket. For abort, see RestoreOptions.
func ReadMail(
	ctx context.Context, cfg *config.Config, ring *keyring.Ring, groups []cluster.GroupID,
	abort func(error), reportProgress func(done int),
) (_ MailRead, err error) {
	o, err := openStoresWithAbort(cfg, ring, groups, abort)
	if err != nil {
		return MailRead{}, err
	}
	defer func() { err = errors.Join(err, o.close()) }()
	checked, err := upkeep.CheckStates(ctx, o.states, &upkeep.BodyCheck{Bodies: o.bodies, Live: o.states, Read: true})
	if err != nil {
		return MailRead{}, fmt.Errorf("check the stores: %w", err)
	}

	r := &mailReader{
		lookup:         restore.NewLookup(ring, o.states, o.bodies),
		reportProgress: reportProgress,
		sum:            MailRead{Lost: map[string]int{}, Problems: checked.Problems},
	}
	rows := o.states.Directory().Read()
	err = rows.Accounts(func(row *directory.AccountRow) error {
		if lookup.Status(row.Status) >= lookup.Closing {
			return nil
		}
		if err := r.readAccount(ctx, row.ID); err != nil { // the other accounts may be intact
			r.sum.Problems = append(r.sum.Problems, fmt.Sprintf("%s: %v", r.lookup.NameAccount(row.ID), err))
		}
		return ctx.Err()
	})
	return r.sum, errors.Join(err, rows.Close())
}

// mailReader is one run of ReadMail.
type mailReader struct {
	lookup         *lookup.Reader
	reportProgress func(done int)
	sum            MailRead
}

// readAccount reads and counts an account's mail. It returns an error at the first message whose
// body is there and cannot be read.
func (r *mailReader) readAccount(ctx context.Context, id mailstore.AccountID) error {
	a, err := r.lookup.Open(ctx, id)
	if err != nil {
		return fmt.Errorf("open the account: %w", err)
	}
	if a.Locked() {
		return r.countLockedAccount(a)
	}
	r.sum.Accounts++
	present, deleted, err := export.ListAllMail(a)
	if err != nil {
		return fmt.Errorf("list the mailboxes: %w", err)
	}
	_, lostPresent, err := r.readMessages(ctx, a, present)
	if err != nil {
		return err
	}
	readDeleted, lostDeleted, err := r.readMessages(ctx, a, deleted)
	if err != nil {
		return err
	}
	r.sum.Deleted += readDeleted
	if lost := lostPresent + lostDeleted; lost > 0 {
		r.sum.Lost[a.Address()] = lost
	}
	return nil
}

func (r *mailReader) countLockedAccount(a *lookup.Account) error {
	quota, err := a.Quota()
	if err != nil {
		return fmt.Errorf("count the messages: %w", err)
	}
	r.sum.LockedAccounts++
	r.sum.LockedMessages += int(quota.UsedMessages)
	return nil
}

// readMessages reads the listed messages to their ends. It returns how many it has read, and how
// many have a body that is recorded as lost.
func (r *mailReader) readMessages(
	ctx context.Context, a *lookup.Account, listings []export.Listing,
) (read, lost int, err error) {
	readMessage := func(m *mailstore.Message, b *lookup.Body) error {
		if b == nil {
			lost++
			return checkRecordedAsLost(ctx, a, m)
		}
		if err := b.WriteRange(io.Discard, 0, b.Size()); err != nil {
			return fmt.Errorf("read message %d: %w", m.UID, err)
		}
		if b.Size() != int64(m.Size) {
			return fmt.Errorf("message %d has %d bytes instead of %d", m.UID, b.Size(), m.Size)
		}
		read++
		r.sum.Messages++
		r.sum.Bytes += b.Size()
		r.reportProgress(r.sum.Messages)
		return nil
	}
	for _, list := range listings {
		if err := export.ReadMessages(ctx, a, list, readMessage); err != nil {
			return 0, 0, err
		}
	}
	return read, lost, nil
}

// checkRecordedAsLost returns nil if a message's body is recorded as lost, and else why it does not open.
func checkRecordedAsLost(ctx context.Context, a *lookup.Account, m *mailstore.Message) error {
	content, err := a.ReadContent(m.Content)
	if err != nil {
		return fmt.Errorf("read message %d: %w", m.UID, err)
	}
	b, err := a.OpenBody(ctx, content)
	if errors.Is(err, mailstore.ErrLost) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open message %d: %w", m.UID, err)
	}
	return errors.Join(fmt.Errorf("message %d opens only at the second attempt", m.UID), b.Close())
}
