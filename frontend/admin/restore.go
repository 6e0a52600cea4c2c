package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// RiskDuplicates is the risk of restoring into a mailbox that holds messages.
const RiskDuplicates = "duplicate-messages"

// An import call whose request has the field restoreField set is audited as restoreVerb.
const (
	restoreField = "restore"
	restoreVerb  = "backup restore"
)

// maxMessage bounds the bytes of one message that a call takes, as in an import.
const maxMessage = 128 << 20

// errHasMessages means that the target mailbox of a restore is not empty.
var errHasMessages = fmt.Errorf(
	"%w: the mailbox holds messages already; name another folder, or accept duplicates (--into, --accept-risk=%s)",
	mailstore.ErrNotPermitted, RiskDuplicates)

// openForRestore opens the account of an import call that stores mail from a backup.
func (s *Server) openForRestore(ctx context.Context, address string) (*lookup.Account, error) {
	audit.SetVerb(ctx, restoreVerb) // the auditor does not see the requests of a stream
	a, err := s.c.Provision.Accounts.OpenForImport(ctx, address)
	if err != nil {
		return nil, err
	}
	return a, a.CheckWritable()
}

// openRestoredMailbox is OpenImport for mail from a backup.
func (s *Server) openRestoredMailbox(ctx context.Context, r *adminpb.OpenImportRequest) (*adminpb.ImportPlace, error) {
	a, err := s.openForRestore(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	_, err = s.c.Commit.Create(ctx, a, r.Mailbox, 0)
	if err != nil && !errors.Is(err, mailstore.ErrMailboxExists) {
		return nil, err
	}
	if err := a.Sync(ctx); err != nil {
		return nil, err
	}
	box, err := a.Mailbox(r.Mailbox)
	if err != nil {
		return nil, err
	}
	if box.Exists > 0 && !slices.Contains(r.AcceptRisk, RiskDuplicates) {
		return nil, errHasMessages
	}
	// Many clients show only subscribed mailboxes, and only below subscribed ones.
	for _, name := range append(lookup.Superiors(r.Mailbox), r.Mailbox) {
		err := s.c.Commit.Subscribe(ctx, a, name, true)
		if err != nil && !errors.Is(err, mailstore.ErrLimit) { // the mail matters more
			return nil, err
		}
	}
	return importPosition(a, box.ID)
}
