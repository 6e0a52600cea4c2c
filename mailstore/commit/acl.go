package commit

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// need lists the rights on a mailbox that a non-owner must have when a command is
// executed.
type need struct {
	box    mailstore.MailboxID
	rights mailstore.Rights
}

// withActor adds the acting user and the needed rights to a command. An owner's command is
// unchanged.
func withActor(a *lookup.Account, c *commandpb.Command, needs ...need) *commandpb.Command {
	h, ok := a.Actor()
	if !ok {
		return c
	}
	c.As = &commandpb.Actor{Hash: h[:]}
	for _, n := range needs {
		c.As.Needs = append(c.As.Needs, &commandpb.Actor_Need{Mailbox: uint32(n.box), Rights: uint32(n.rights)})
	}
	return c
}

// proposeAsUser proposes a command on behalf of the account's acting user.
func (w *Writer) proposeAsUser(
	ctx context.Context, a *lookup.Account, c *commandpb.Command, needs ...need,
) (*commandpb.Result, error) {
	return w.proposeOperationAsUser(ctx, a, NewOp(), c, needs...)
}

// proposeOperationAsUser is proposeAsUser under a given operation id.
func (w *Writer) proposeOperationAsUser(
	ctx context.Context, a *lookup.Account, op cluster.OpID, c *commandpb.Command, needs ...need,
) (*commandpb.Result, error) {
	err := w.checkMayChange(a)
	if errors.Is(err, mailstore.ErrReadOnly) {
		err = checkInReadOnly(a, c)
	}
	if err != nil {
		return nil, err
	}
	at := w.cfg.Lookup.Now()
	res, err := w.propose(ctx, a.Group(), op, withActor(a, c, needs...), nil)
	if err != nil {
		return res, err
	}
	w.cfg.Lookup.RecordSync(a.Group(), at)
	return res, nil
}

// checkInReadOnly returns mailstore.ErrReadOnly unless a command is one that a read-only account
// still allows, so that the restriction does not block its own notice (H28). Such a command sets
// flags, deletes messages, or puts them into the trash, which is how many clients delete. It may
// also create a mailbox, because offlineimap 8.0.0 fetches nothing until the server has all of its
// folders.
func checkInReadOnly(a *lookup.Account, c *commandpb.Command) error {
	err := a.CheckDeletable()
	if err != nil {
		return err
	}
	if c.GetStoreFlags() != nil || c.GetExpunge() != nil || c.GetCreateMailbox() != nil {
		return nil
	}
	if c.GetCopy().GetToTrash() {
		return nil
	}
	return mailstore.ErrReadOnly
}

// checkMayChange stops a suspended user from changing another account, whose mail group
// does not know of the suspension. It also refuses changes by and of a read-only account.
func (w *Writer) checkMayChange(a *lookup.Account) error {
	if err := a.CheckWritable(); err != nil {
		return err
	}
	if a.User() == a.ID() {
		return nil // decided when it is executed
	}
	row, ok, err := w.readAccountRow(a.User())
	if err != nil {
		return err
	}
	if !ok || lookup.Status(row.Status) != lookup.Active {
		return fmt.Errorf("%w: the user's own account is not active", mailstore.ErrNotPermitted)
	}
	return nil
}

// flagRights are the rights to change flags (RFC 4314 section 4).
const flagRights = mailstore.RightSeen | mailstore.RightWrite | mailstore.RightDeleted

// writeFlags are the system flags that RightWrite allows to change.
const writeFlags = mailstore.AllFlags &^ (mailstore.FlagSeen | mailstore.FlagDeleted)

// changeableFlags returns the system flags that rights allow to change; keywords are
// with RightWrite.
func changeableFlags(r mailstore.Rights) (f mailstore.Flags) {
	if r.Has(mailstore.RightSeen) {
		f |= mailstore.FlagSeen
	}
	if r.Has(mailstore.RightDeleted) {
		f |= mailstore.FlagDeleted
	}
	if r.Has(mailstore.RightWrite) {
		f |= writeFlags
	}
	return f
}

// rightsFor returns the rights that it takes to change flags.
func rightsFor(f mailstore.Flags, words bool) (r mailstore.Rights) {
	if f&mailstore.FlagSeen != 0 {
		r |= mailstore.RightSeen
	}
	if f&mailstore.FlagDeleted != 0 {
		r |= mailstore.RightDeleted
	}
	if f&writeFlags != 0 || words {
		r |= mailstore.RightWrite
	}
	return r
}

// flagRestriction says how a user's rights limit a flag change.
type flagRestriction struct {
	keep         mailstore.Flags  // the flags that must stay as they are
	keepKeywords bool             // whether the keywords must stay as they are
	needs        mailstore.Rights // the rights that the change takes
}

// restrictFlags restricts a flag change to the flags that the user may change, and refuses it
// only if none remain (RFC 4314 section 4).
func restrictFlags(a *lookup.Account, box mailstore.MailboxID, ch *FlagChange) (flagRestriction, error) {
	if _, shared := a.Actor(); !shared {
		return flagRestriction{}, nil
	}
	rights, err := a.Rights(box)
	if err != nil {
		return flagRestriction{}, err
	}
	changeable := changeableFlags(rights)
	if ch.Mode == Set {
		if rights&flagRights == 0 {
			return flagRestriction{}, mailstore.ErrNotPermitted
		}
		return flagRestriction{
			keep:         mailstore.AllFlags &^ changeable,
			keepKeywords: !rights.Has(mailstore.RightWrite),
			needs:        rights & flagRights,
		}, nil
	}

	asked := ch.Flags != 0 || len(ch.Keywords) > 0
	ch.Flags &= changeable
	if !rights.Has(mailstore.RightWrite) {
		ch.Keywords = nil
	}
	if asked && ch.Flags == 0 && len(ch.Keywords) == 0 {
		return flagRestriction{}, mailstore.ErrNotPermitted
	}
	needs := rightsFor(ch.Flags, len(ch.Keywords) > 0)
	if needs == 0 {
		needs = mailstore.RightRead // nothing is to be changed
	}
	return flagRestriction{needs: needs}, nil
}

var aclModes = map[Mode]commandpb.SetACL_Mode{
	Set:    commandpb.SetACL_SET,
	Add:    commandpb.SetACL_ADD,
	Remove: commandpb.SetACL_REMOVE,
}

// SetACL changes another account's rights on a mailbox (RFC 4314 section 3.1). It
// returns mailstore.ErrNoAccount for an unknown grantee, and ErrNotPermitted if the
// grantee is the owner or the account is locked. Other errors are ErrAppPassword,
// ErrNoMailbox, ErrLimit and those of cluster.
func (w *Writer) SetACL(
	ctx context.Context, a *lookup.Account, box mailstore.MailboxID, who mailstore.AccountID, mode Mode,
	rights mailstore.Rights,
) error {
	if who == a.ID() {
		return fmt.Errorf("%w: the owner keeps all rights", mailstore.ErrNotPermitted)
	}
	pbMode, ok := aclModes[mode]
	if !ok {
		return fmt.Errorf("unknown mode %d", mode)
	}
	if a.Locked() && mode != Remove && rights != 0 {
		return fmt.Errorf("%w: mail locked with a password cannot be shared", mailstore.ErrNotPermitted)
	}
	s := a.Keys().SealIdentifier(who)
	c := &commandpb.Command{Op: &commandpb.Command_SetAcl{SetAcl: &commandpb.SetACL{
		Account: uint64(a.ID()),
		Mailbox: uint32(box),
		Hash:    s.Hash[:],
		Sealed:  s.Sealed,
		Mode:    pbMode,
		Rights:  uint32(rights),
	}}}

	var err error
	switch {
	case mode == Set && rights == 0 && a.User() == a.ID():
		// The owner and the operator can end a share whatever restricts the account.
		_, err = w.propose(ctx, a.Group(), NewOp(), c, nil)
	case mode == Remove || rights == 0:
		_, err = w.proposeAsUser(ctx, a, c, need{box, mailstore.RightAdminister})
	default:
		return w.grantRights(ctx, a, c, box, who, rights)
	}
	if err != nil {
		return err
	}
	w.settleShares(ctx, a, who)
	return nil
}

// grantRights proposes c, which gives rights on a mailbox to another account, and records the share
// in the directory.
func (w *Writer) grantRights(
	ctx context.Context, a *lookup.Account, c *commandpb.Command, box mailstore.MailboxID,
	who mailstore.AccountID, rights mailstore.Rights,
) error {
	if err := a.CheckMayGrant(); err != nil {
		return err
	}
	added, err := w.describeNewShare(a, box, who, rights)
	if err != nil {
		return err
	}

	// Write the directory's record first, so that the grantee can always find the grant.
	if err := w.putShare(ctx, a.ID(), who); err != nil {
		return err
	}
	_, err = w.proposeAsUser(ctx, a, c, need{box, mailstore.RightAdminister})
	defer w.ReportGrants(ctx, a.ID(), err, added...)
	if err != nil {
		if !errors.Is(err, cluster.ErrUnavailable) {
			w.settleShares(ctx, a, who)
		}
		return err
	}

	// Renew the record, so that a concurrent cleanup that saw no grant does not remove it.
	err = w.putShare(ctx, a.ID(), who)
	if errors.Is(err, mailstore.ErrNoAccount) {
		// The other account is being closed.
		if revokeErr := w.revokeRights(ctx, a, who); revokeErr != nil {
			return revokeErr
		}
	}
	return err
}

// putShare records in the directory that owner shares mailboxes with grantee.
func (w *Writer) putShare(ctx context.Context, owner, grantee mailstore.AccountID) error {
	c := &commandpb.PutShare{Owner: uint64(owner), Grantee: uint64(grantee)}
	_, err := w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_PutShare{PutShare: c}})
	return err
}

// describeNewShare returns the Grant of a change, or none if the grantee has these rights already.
func (w *Writer) describeNewShare(
	a *lookup.Account, box mailstore.MailboxID, who mailstore.AccountID, rights mailstore.Rights,
) ([]Grant, error) {
	had, err := a.As(who).Rights(box)
	if err != nil {
		return nil, err
	}
	if had.Has(rights) {
		return nil, nil
	}
	mailbox, err := a.MailboxByID(box)
	if err != nil {
		return nil, err
	}
	return []Grant{{GrantShare, mailbox.Name, w.cfg.Lookup.NameAccount(who)}}, nil
}

// revokeRights takes every right on every mailbox of an account from another.
func (w *Writer) revokeRights(ctx context.Context, a *lookup.Account, who mailstore.AccountID) error {
	h := a.Keys().IdentifierHash(who)
	c := &commandpb.SetACL{Account: uint64(a.ID()), Hash: h[:]}
	_, err := w.propose(ctx, a.Group(), NewOp(), &commandpb.Command{Op: &commandpb.Command_SetAcl{SetAcl: c}}, nil)
	return err
}

// EndSharing takes all rights on an account's mailboxes from another account, even if the owner is
// suspended or read-only.
func (w *Writer) EndSharing(ctx context.Context, a *lookup.Account, who mailstore.AccountID) error {
	err := w.revokeRights(ctx, a, who)
	if err != nil {
		return err
	}
	w.settleShares(ctx, a, who)
	return nil
}

// revokeAll removes a closing account's rights on other accounts' mailboxes.
func (w *Writer) revokeAll(ctx context.Context, who mailstore.AccountID) error {
	owners, err := w.cfg.Lookup.SharedWith(who)
	if err != nil {
		return err
	}
	for _, id := range owners {
		a, err := w.cfg.Lookup.Open(ctx, id)
		if errors.Is(err, mailstore.ErrNoAccount) {
			continue
		}
		if err != nil {
			return err
		}
		err = w.revokeRights(ctx, a, who)
		if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
			return err
		}
	}
	return nil
}

// settleShares removes directory records of shares that no longer exist. A leftover
// record is harmless, so failure is not an error.
func (w *Writer) settleShares(ctx context.Context, a *lookup.Account, whom ...mailstore.AccountID) {
	for _, who := range whom {
		if err := w.settleShare(ctx, a, who); err != nil {
			w.cfg.Logger.Debug("a record of shared mailboxes is left", "group", a.Group(), "error", err)
			return
		}
	}
}

// settleShare removes the directory's record of a share with who, unless who still has rights.
func (w *Writer) settleShare(ctx context.Context, a *lookup.Account, who mailstore.AccountID) error {
	// Read the record before the grants: a later grant changes its version.
	if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	version, ok, err := w.cfg.Lookup.Share(a.ID(), who)
	if err != nil {
		return err
	}
	if !ok {
		return nil
	}
	if err := a.Sync(ctx); err != nil {
		return err
	}
	granted, err := a.Grants(a.Keys().IdentifierHash(who))
	if err != nil {
		return err
	}
	if granted {
		return nil
	}
	c := &commandpb.RemoveShare{Owner: uint64(a.ID()), Grantee: uint64(who), Version: version}
	_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_RemoveShare{RemoveShare: c}})
	if errors.Is(err, ErrNoSuch) || errors.Is(err, mailstore.ErrConflict) {
		return nil
	}
	return err
}
