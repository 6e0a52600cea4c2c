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
	MaxBlob       = 1 << 20 // bytes of a record or of an account's wrapped keys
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
	maxZone = 24*60 - 1    // minutes east or west

	idLen     = 16 // bytes of a keyed hash, and of every id but a body's
	bodyIDLen = 32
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
	if len(c.After) != 0 && len(c.After) != idLen {
		return invalidError("id of the previous operation")
	}
	if err := checkActor(c); err != nil {
		return err
	}
	if err := checkOperation(c); err != nil {
		return err
	}
	return checkTrace(c)
}

func checkOperation(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_OpenAccount:
		return checkOpenAccount(o.OpenAccount)
	case *pb.Command_UpdateAccount, *pb.Command_CloseAccount, *pb.Command_TouchRecent, *pb.Command_SetPreserved:
		return nil
	case *pb.Command_Deliver:
		if err := checkDeliver(o.Deliver); err != nil {
			return err
		}
		return checkFilters(o.Deliver)
	case *pb.Command_Append:
		if err := checkAppend(o.Append); err != nil {
			return err
		}
		return checkDestination(c, o.Append.GetMailbox(), o.Append.GetMailboxName())
	case *pb.Command_StoreFlags:
		return checkStoreFlags(o.StoreFlags)
	case *pb.Command_Expunge:
		return checkRanges(o.Expunge.GetUids())
	case *pb.Command_Copy:
		return checkCopy(c, o.Copy)
	case *pb.Command_Batch:
		return checkBatch(o.Batch)
	case *pb.Command_CreateMailbox:
		if err := checkNewMailbox(o.CreateMailbox); err != nil {
			return err
		}
		return checkDestination(c, o.CreateMailbox.GetInherit(), o.CreateMailbox.GetInheritName())
	case *pb.Command_DeleteMailbox:
		return nil
	case *pb.Command_RenameMailboxes:
		return checkRename(o.RenameMailboxes)
	case *pb.Command_Subscribe:
		return checkName(o.Subscribe.GetName())
	case *pb.Command_Purge:
		return checkBetween("purge limit", int(o.Purge.GetLimit()), 1, MaxPurge)
	case *pb.Command_OpenHandoff:
		return checkOpenHandoff(o.OpenHandoff)
	case *pb.Command_CloseHandoff:
		return checkLength("handoff id", o.CloseHandoff.GetId(), idLen)
	case *pb.Command_BodyLost, *pb.Command_SetOffload, *pb.Command_Offload, *pb.Command_Recall:
		return checkBodyCommand(c)
	case *pb.Command_Jump:
		if o.Jump.GetModseqs() > 1<<40 || o.Jump.GetUids() > 1<<28 {
			return invalidError("jump too far")
		}
		return nil
	case *pb.Command_SetMetadata:
		return checkSetMetadata(o.SetMetadata)
	case *pb.Command_SetAcl:
		return checkSetACL(o.SetAcl)
	case *pb.Command_BeginImport:
		return checkLength("source", o.BeginImport.GetSource(), idLen)
	case *pb.Command_AdoptMailbox:
		return checkAdoptMailbox(o.AdoptMailbox)
	case *pb.Command_ResealMail:
		return checkResealMail(o.ResealMail)
	case *pb.Command_Enqueue, *pb.Command_Begin, *pb.Command_Claim, *pb.Command_Finish,
		*pb.Command_ChangeQueue, *pb.Command_SetSending:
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

// isHashOrEmpty reports whether b is a valid value of an optional hash.
func isHashOrEmpty(b []byte) bool { return len(b) == 0 || len(b) == idLen }

func checkLength(what string, b []byte, n int) error {
	if len(b) != n {
		return invalidError(what)
	}
	return nil
}

func checkMaxLength(what string, b []byte, n int) error {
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
	if err := checkLength("name hash", n.GetHash(), idLen); err != nil {
		return err
	}
	return checkMaxLength("name", n.GetSealed(), MaxSealedName)
}

func checkOpenAccount(a *pb.OpenAccount) error {
	if a.GetAccount() == 0 {
		return invalidError("account id")
	}
	if err := checkBetween("first mailboxes", len(a.Mailboxes), 1, MaxFirstBoxes); err != nil {
		return err
	}
	seen := make(map[string]bool, len(a.Mailboxes))
	for _, m := range a.Mailboxes {
		if err := checkNestedMailbox(m); err != nil {
			return err
		}
		if seen[string(m.Name.Hash)] {
			return invalidError("a mailbox twice")
		}
		seen[string(m.Name.Hash)] = true
	}
	return nil
}

// checkNestedMailbox checks a CreateMailbox within another operation.
func checkNestedMailbox(m *pb.CreateMailbox) error {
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

func checkAdoptMailbox(m *pb.AdoptMailbox) error {
	if m.GetUidValidity() > MaxImportUID || m.GetModSeq() > MaxImportModSeq {
		return invalidError("counter too high")
	}
	return checkImportUID(m.GetUidNext())
}

func checkImportUID(u uint32) error {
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

func checkSetMetadata(s *pb.SetMetadata) error {
	if err := checkBetween("entries", len(s.GetEntries()), 1, MaxMetadataEntries); err != nil {
		return err
	}
	seen := make(map[string]bool, len(s.Entries))
	for _, e := range s.Entries {
		if err := checkLength("entry hash", e.GetHash(), idLen); err != nil {
			return err
		}
		if err := checkMaxLength("entry", e.GetSealed(), MaxMetadata); err != nil {
			return err
		}
		if seen[string(e.Hash)] {
			return invalidError("an entry twice")
		}
		seen[string(e.Hash)] = true
	}
	return nil
}

func checkSetACL(s *pb.SetACL) error {
	if s.GetMode() < pb.SetACL_SET || s.GetMode() > pb.SetACL_REMOVE {
		return invalidError("mode")
	}
	revokesAll := s.GetMode() == pb.SetACL_SET && s.GetRights() == 0
	if s.GetMailbox() == 0 && !revokesAll {
		return invalidError("rights on every mailbox")
	}
	if err := checkLength("identifier hash", s.GetHash(), idLen); err != nil {
		return err
	}
	if err := checkMaxLength("identifier", s.GetSealed(), MaxIdentifier); err != nil {
		return err
	}
	return checkRights(s.GetRights())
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
	if err := checkLength("actor", c.As.GetHash(), idLen); err != nil {
		return err
	}
	if err := checkBetween("needs", len(c.As.GetNeeds()), 1, MaxNeeds); err != nil {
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
