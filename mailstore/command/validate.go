package command

import (
	"fmt"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// The bounds of a command. They are part of what every replica decides alike:
// a build may only change one together with Level.
const (
	MaxRanges     = 10_000  // UID ranges in one command
	MaxKeywords   = 100     // keywords in one command, or of one message in it
	MaxThreads    = 64      // hashes of one content, its own included
	MaxSummary    = 1 << 20 // bytes of a sealed summary
	MaxWrapped    = 1 << 10 // bytes of a wrapped message key
	MaxSealedName = 4 << 10 // bytes of a sealed mailbox name, address or keyword
	MaxRecipients = 1_000   // of one Deliver
	MaxAppend     = 1_000   // messages of one Append
	MaxItems      = 10_000  // mailboxes renamed at once
	MaxFirstBoxes = 64      // mailboxes of OpenAccount
	MaxHandoff    = 1_000   // commands kept by one handoff
	MaxPurge      = 10_000  // records removed by one Purge
	MaxBlob       = 1 << 20 // bytes of a setting or of an account's wrapped keys
	MaxText       = 1_000   // bytes of a clear name, scope or host address
	MaxVerifier   = 4 << 10 // bytes of a sealed verifier or of a public key

	MaxMetadataEntries = 100      // annotations of one SetMetadata
	MaxMetadata        = 34 << 10 // bytes of one annotation, sealed

	// The highest counter values that an import may set. The rest is left for normal
	// use.
	MaxImportUID    = 1<<32 - 1 - 1<<24 // UIDs, UIDNEXT and UIDVALIDITY
	MaxImportModSeq = 1 << 60

	MaxRecord    = 8 << 10 // bytes of a record of the audit log, sealed
	MinAuditDays = 30      // prevents hiding actions with a very short retention
	MaxAuditDays = 36_500

	MaxIdentifier = 512 // bytes of an identifier of an access list, sealed
	MaxNeeds      = 4   // mailboxes an Actor needs rights on

	MaxReseal = 1_000 // values of one Reseal or ResealMail
)

const (
	minDate = -62135596800 // 0001-01-01
	maxDate = 253402300799 // 9999-12-31, the end of what date-time can say
)

func invalidError(what string) error { return fmt.Errorf("%w: %s", ErrInvalid, what) }

// Validate checks everything about a command that can be known without the
// state. Machines answer INVALID for one that fails.
func Validate(c *pb.Command) error {
	if c == nil {
		return invalidError("no command")
	}
	if c.Level < requiredLevel(c) || c.Level > Level {
		return invalidError("level")
	}
	if err := checkActor(c); err != nil {
		return err
	}
	return firstError(checkOperation(c), checkTrace(c))
}

func checkOperation(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_OpenAccount:
		return openAccount(o.OpenAccount)
	case *pb.Command_UpdateAccount, *pb.Command_CloseAccount, *pb.Command_TouchRecent:
		return nil
	case *pb.Command_Deliver:
		return firstError(checkDeliver(o.Deliver), checkFilters(o.Deliver))
	case *pb.Command_Append:
		return firstError(appendTo(o.Append), checkDestination(c, o.Append.GetMailbox(), o.Append.GetMailboxName()))
	case *pb.Command_StoreFlags:
		return storeFlags(o.StoreFlags)
	case *pb.Command_Expunge:
		return checkRanges(o.Expunge.GetUids())
	case *pb.Command_Copy:
		return firstError(checkRanges(o.Copy.GetUids()), checkFlags(o.Copy.GetDrop()), checkDestination(c, o.Copy.GetTarget(), o.Copy.GetTargetName()))
	case *pb.Command_Batch:
		return checkBatch(o.Batch)
	case *pb.Command_CreateMailbox:
		return firstError(checkNewMailbox(o.CreateMailbox), checkDestination(c, o.CreateMailbox.GetInherit(), o.CreateMailbox.GetInheritName()))
	case *pb.Command_DeleteMailbox:
		return nil
	case *pb.Command_RenameMailboxes:
		return checkRename(o.RenameMailboxes)
	case *pb.Command_Subscribe:
		return checkName(o.Subscribe.GetName())
	case *pb.Command_Purge:
		return checkBetween("purge limit", int(o.Purge.GetLimit()), 1, MaxPurge)
	case *pb.Command_OpenHandoff:
		return openHandoff(o.OpenHandoff)
	case *pb.Command_CloseHandoff:
		return checkLength("handoff id", o.CloseHandoff.GetId(), 16)
	case *pb.Command_BodyLost, *pb.Command_SetOffload, *pb.Command_Offload, *pb.Command_Recall:
		return checkBodyCommand(c)
	case *pb.Command_Jump:
		if o.Jump.GetModseqs() > 1<<40 || o.Jump.GetUids() > 1<<28 {
			return invalidError("jump too far")
		}
		return nil
	case *pb.Command_SetMetadata:
		return setMetadata(o.SetMetadata)
	case *pb.Command_SetAcl:
		return setACL(o.SetAcl)
	case *pb.Command_BeginImport:
		return checkLength("source", o.BeginImport.GetSource(), 16)
	case *pb.Command_AdoptMailbox:
		return adoptMailbox(o.AdoptMailbox)
	case *pb.Command_ResealMail:
		return resealMail(o.ResealMail)
	case *pb.Command_Enqueue, *pb.Command_Begin, *pb.Command_Claim, *pb.Command_Finish, *pb.Command_ChangeQueue, *pb.Command_SetSending:
		return checkQueueCommand(c)
	case *pb.Command_AddTrace, *pb.Command_ExpireTrace:
		return nil // see checkTrace
	case *pb.Command_PutScript, *pb.Command_ChangeScript:
		return checkScriptCommand(c)
	case *pb.Command_SetUndelete, *pb.Command_Undelete, *pb.Command_PurgeDeleted:
		return checkUndeleteCommand(c)
	case *pb.Command_DropContents:
		return checkDropContents(o.DropContents)
	case *pb.Command_SetLevel:
		return checkBetween("level", int(o.SetLevel.GetLevel()), 1, 1<<20)
	default:
		return checkDirectoryCommand(c)
	}
}

func firstError(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func checkLength(what string, b []byte, n int) error {
	if len(b) != n {
		return invalidError(what)
	}
	return nil
}

func atMost(what string, b []byte, n int) error {
	if len(b) > n {
		return invalidError(what + " too long")
	}
	return nil
}

func checkBetween(what string, n, low, high int) error {
	if n < low || n > high {
		return invalidError(what)
	}
	return nil
}

func checkName(n *pb.Name) error {
	return firstError(checkLength("name hash", n.GetHash(), 16), atMost("name", n.GetSealed(), MaxSealedName))
}

func openAccount(a *pb.OpenAccount) error {
	if a.GetAccount() == 0 {
		return invalidError("account id")
	}
	if err := checkBetween("first mailboxes", len(a.Mailboxes), 1, MaxFirstBoxes); err != nil {
		return err
	}
	seen := make(map[string]bool, len(a.Mailboxes))
	for _, m := range a.Mailboxes {
		if err := createMailbox(m); err != nil {
			return err
		}
		if seen[string(m.Name.Hash)] {
			return invalidError("a mailbox twice")
		}
		seen[string(m.Name.Hash)] = true
	}
	return nil
}

// createMailbox checks a CreateMailbox within another operation.
func createMailbox(m *pb.CreateMailbox) error {
	if len(m.GetInheritName()) > 0 {
		return invalidError("parent by name")
	}
	return checkNewMailbox(m)
}

func checkNewMailbox(m *pb.CreateMailbox) error {
	if m.GetSpecialUse() > 0x7f {
		return invalidError("special use")
	}
	return checkName(m.GetName())
}

func adoptMailbox(m *pb.AdoptMailbox) error {
	if m.GetUidValidity() > MaxImportUID || m.GetModSeq() > MaxImportModSeq {
		return invalidError("counter too high")
	}
	return atMostUID(m.GetUidNext())
}

func atMostUID(u uint32) error {
	if u > MaxImportUID {
		return invalidError("UID too high")
	}
	return nil
}

func checkRename(r *pb.RenameMailboxes) error {
	if err := checkBetween("items", len(r.GetItems()), 1, MaxItems); err != nil {
		return err
	}
	boxes := make(map[uint32]bool, len(r.Items))
	names := make(map[string]bool, len(r.Items))
	for _, it := range r.Items {
		if err := checkName(it.GetName()); err != nil {
			return err
		}
		if boxes[it.Mailbox] || names[string(it.Name.Hash)] {
			return invalidError("a mailbox or name twice")
		}
		boxes[it.Mailbox], names[string(it.Name.Hash)] = true, true
	}
	return nil
}

func setMetadata(s *pb.SetMetadata) error {
	if err := checkBetween("entries", len(s.GetEntries()), 1, MaxMetadataEntries); err != nil {
		return err
	}
	seen := make(map[string]bool, len(s.Entries))
	for _, e := range s.Entries {
		if err := firstError(checkLength("entry hash", e.GetHash(), 16), atMost("entry", e.GetSealed(), MaxMetadata)); err != nil {
			return err
		}
		if seen[string(e.Hash)] {
			return invalidError("an entry twice")
		}
		seen[string(e.Hash)] = true
	}
	return nil
}

func setACL(s *pb.SetACL) error {
	if m := s.GetMode(); m < pb.SetACL_SET || m > pb.SetACL_REMOVE {
		return invalidError("mode")
	}
	if s.GetMailbox() == 0 && (s.GetMode() != pb.SetACL_SET || s.GetRights() != 0) {
		return invalidError("rights on every mailbox")
	}
	return firstError(checkLength("identifier hash", s.GetHash(), 16), atMost("identifier", s.GetSealed(), MaxIdentifier), checkRights(s.GetRights()))
}

func checkRights(r uint32) error {
	if r&^uint32(mailstore.AllRights) != 0 {
		return invalidError("rights")
	}
	return nil
}

// checkActor validates the Actor. Only commands on the mailboxes of one account may have
// one.
func checkActor(c *pb.Command) error {
	if c.As == nil {
		return nil
	}
	switch c.Op.(type) {
	case *pb.Command_Append, *pb.Command_StoreFlags, *pb.Command_Expunge, *pb.Command_Copy, *pb.Command_CreateMailbox,
		*pb.Command_DeleteMailbox, *pb.Command_RenameMailboxes, *pb.Command_SetMetadata, *pb.Command_SetAcl:
	default:
		return invalidError("an actor")
	}
	if len(c.GetAppend().GetSourceUids()) > 0 {
		return invalidError("an import by an actor")
	}
	if err := firstError(checkLength("actor", c.As.GetHash(), 16), checkBetween("needs", len(c.As.GetNeeds()), 1, MaxNeeds)); err != nil {
		return err
	}
	for _, n := range c.As.Needs {
		if n.GetMailbox() == 0 || n.GetRights() == 0 {
			return invalidError("need")
		}
		if err := checkRights(n.Rights); err != nil {
			return err
		}
	}
	return nil
}
