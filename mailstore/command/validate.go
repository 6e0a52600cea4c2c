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

func checkDirectoryCommand(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_PutNode:
		n := o.PutNode
		return firstError(checkLength("node id", n.GetId(), 16), checkBetween("node name", len(n.GetName()), 1, 255),
			checkBetween("node address", len(n.GetAddress()), 1, 255), atMost("public key", n.GetPublicKey(), MaxVerifier))
	case *pb.Command_RemoveNode:
		return checkLength("node id", o.RemoveNode.GetId(), 16)
	case *pb.Command_PutToken:
		return firstError(checkLength("token id", o.PutToken.GetId(), 16), atMost("verifier", o.PutToken.GetVerifier(), MaxVerifier))
	case *pb.Command_RemoveToken:
		return checkLength("token id", o.RemoveToken.GetId(), 16)
	case *pb.Command_UseToken:
		return firstError(checkLength("token id", o.UseToken.GetId(), 16),
			checkBetween("public key", len(o.UseToken.GetPublicKey()), 1, MaxVerifier))
	case *pb.Command_PutDomain:
		return checkName(o.PutDomain.GetDomain())
	case *pb.Command_RemoveDomain:
		return checkLength("domain hash", o.RemoveDomain.GetHash(), 16)
	case *pb.Command_AddAccount:
		a := o.AddAccount
		if a.GetId() == 0 || a.GetGroup() == 0 {
			return invalidError("account id or group")
		}
		if a.Record != nil {
			if err := checkRecord(a.Record); err != nil {
				return err
			}
		}
		return firstError(checkBetween("wrapped keys", len(a.GetWrappedKeys()), 1, MaxBlob), checkName(a.GetAddress()), checkTraits(a.GetTraits()), checkCredential(a.GetCredential()))
	case *pb.Command_SetAccountStatus:
		s := o.SetAccountStatus
		if s.GetStatus() < pb.AccountStatus_OPENING || s.GetStatus() > pb.AccountStatus_CLOSED || len(s.GetFrom()) > 8 {
			return invalidError("account status")
		}
		return nil
	case *pb.Command_ShredAccount:
		return nil
	case *pb.Command_SetCredential:
		return checkCredential(o.SetCredential.GetCredential())
	case *pb.Command_RemoveCredential:
		return checkLength("credential id", o.RemoveCredential.GetId(), 16)
	case *pb.Command_ChangeAccount:
		return checkAccountChange(o.ChangeAccount)
	case *pb.Command_ReleaseHold:
		return checkRelease(o.ReleaseHold)
	case *pb.Command_PutGroup:
		return checkGroup(o.PutGroup)
	case *pb.Command_PutShare:
		return checkShare(o.PutShare.GetOwner(), o.PutShare.GetGrantee())
	case *pb.Command_RemoveShare:
		return checkShare(o.RemoveShare.GetOwner(), o.RemoveShare.GetGrantee())
	case *pb.Command_PutSetting:
		return firstError(checkBetween("setting name", len(o.PutSetting.GetName()), 1, MaxText), atMost("setting", o.PutSetting.GetValue(), MaxBlob))
	case *pb.Command_PutRecord:
		return checkRecord(o.PutRecord)
	case *pb.Command_Audit:
		return checkAudit(o.Audit)
	case *pb.Command_KeepAudit:
		return checkBetween("days", int(o.KeepAudit.GetDays()), MinAuditDays, MaxAuditDays)
	case *pb.Command_BeginRoot:
		return firstError(rootEpoch(o.BeginRoot.GetEpoch()), checkLength("mark", o.BeginRoot.GetMark(), 16))
	case *pb.Command_UseRoot:
		return rootEpoch(o.UseRoot.GetEpoch())
	case *pb.Command_DropRoot:
		return rootEpoch(o.DropRoot.GetEpoch())
	case *pb.Command_Reseal:
		return checkReseal(o.Reseal.GetItems())
	}
	return invalidError("no operation")
}

// checkAudit checks a record and its wrapped command, which must be a directory command and
// takes the outer command's level.
func checkAudit(a *pb.Audit) error {
	err := firstError(checkLength("node id", a.GetNode(), 16), checkBetween("record", len(a.GetSealed()), 1, MaxRecord))
	if err != nil {
		return err
	}
	c := a.Command
	if c == nil {
		return nil
	}
	if _, again := c.Op.(*pb.Command_Audit); again || c.Level != 0 || c.As != nil {
		return invalidError("audited command")
	}
	return checkDirectoryCommand(&pb.Command{Op: c.Op})
}

func rootEpoch(e uint32) error { return checkBetween("root epoch", int(e), 1, 1<<31-1) }

func checkReseal(items []*pb.Reseal_Item) error {
	if err := checkBetween("values to reseal", len(items), 1, MaxReseal); err != nil {
		return err
	}
	for _, it := range items {
		if err := firstError(checkBetween("what to reseal", int(it.GetWhat()), int(pb.Reseal_ACCOUNT), int(pb.Reseal_SETTING)),
			checkBetween("key to reseal", len(it.GetKey()), 1, MaxText),
			checkBetween("value to reseal", len(it.GetOld()), 1, MaxBlob), checkBetween("resealed value", len(it.GetSealed()), 1, MaxBlob)); err != nil {
			return err
		}
	}
	return nil
}

func resealMail(r *pb.ResealMail) error {
	if err := checkBetween("messages to reseal", len(r.GetItems()), 1, MaxReseal); err != nil {
		return err
	}
	for _, it := range r.Items {
		if err := firstError(checkLength("content id", it.GetContent(), 16), checkBetween("key to replace", len(it.GetOldKey()), 1, MaxWrapped),
			checkBetween("wrapped key", len(it.GetWrappedKey()), 1, MaxWrapped), checkBetween("summary", len(it.GetSummary()), 1, MaxSummary)); err != nil {
			return err
		}
	}
	return nil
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

func checkTraits(t *pb.AddressTraits) error {
	if t == nil {
		return nil
	}
	return checkLength("skeleton", t.Skeleton, 16)
}

func checkKeywords(ks []*pb.Keyword) error {
	if len(ks) > MaxKeywords {
		return invalidError("too many keywords")
	}
	for _, k := range ks {
		err := firstError(checkLength("keyword hash", k.GetHash(), 16), atMost("keyword", k.GetSealed(), MaxSealedName))
		if err != nil {
			return err
		}
	}
	return nil
}

func checkFlags(f uint32) error {
	if f&^uint32(mailstore.AllFlags) != 0 {
		return invalidError("flags")
	}
	return nil
}

// checkRanges must be non-empty, ascending and apart from each other, so that the
// machine walks the mailbox once.
func checkRanges(rs []*pb.UIDRange) error {
	if len(rs) == 0 || len(rs) > MaxRanges {
		return invalidError("number of ranges")
	}
	last := uint64(0)
	for _, r := range rs {
		if uint64(r.GetFirst()) <= last || r.GetLast() < r.GetFirst() {
			return invalidError("ranges not sorted and merged")
		}
		last = uint64(r.GetLast())
	}
	return nil
}

func checkContent(c *pb.Content) error {
	if c == nil {
		return invalidError("no content")
	}
	err := firstError(checkLength("content id", c.Id, 16), checkLength("body id", c.Body, 32),
		atMost("wrapped key", c.WrappedKey, MaxWrapped), atMost("summary", c.Summary, MaxSummary))
	if err != nil {
		return err
	}
	if c.BodySize == 0 {
		return invalidError("body size")
	}
	if len(c.Subject) != 0 && len(c.Subject) != 16 {
		return invalidError("subject hash")
	}
	if len(c.Threads) > MaxThreads {
		return invalidError("too many thread hashes")
	}
	for i, t := range c.Threads {
		if len(t) != 16 && (i != 0 || len(t) != 0) {
			return invalidError("thread hash")
		}
	}
	return nil
}

func checkPlaced(p *pb.Placed) error {
	if p == nil {
		return invalidError("no message")
	}
	if p.InternalDate < minDate || p.InternalDate > maxDate || p.Zone < -1439 || p.Zone > 1439 {
		return invalidError("internal date")
	}
	return firstError(checkContent(p.Content), checkFlags(p.Flags), checkKeywords(p.Keywords))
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

func checkDeliver(d *pb.Deliver) error {
	if err := checkBetween("recipients", len(d.GetTo()), 1, MaxRecipients); err != nil {
		return err
	}
	for _, t := range d.To {
		if len(t.GetMailbox()) != 0 && len(t.GetMailbox()) != 16 {
			return invalidError("mailbox hash")
		}
		if err := checkPlaced(t.GetMessage()); err != nil {
			return err
		}
	}
	return nil
}

func appendTo(a *pb.Append) error {
	if err := checkBetween("messages", len(a.GetMessages()), 1, MaxAppend); err != nil {
		return err
	}
	for _, m := range a.Messages {
		if err := checkPlaced(m); err != nil {
			return err
		}
	}
	if len(a.SourceUids) == 0 {
		if a.KeepUids {
			return invalidError("no UIDs to keep")
		}
		return nil
	}
	if len(a.SourceUids) != len(a.Messages) || a.Replace != 0 {
		return invalidError("source UIDs")
	}
	last := uint32(0)
	for _, u := range a.SourceUids {
		if u <= last {
			return invalidError("source UIDs not ascending")
		}
		last = u
	}
	return atMostUID(last)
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

func storeFlags(s *pb.StoreFlags) error {
	if m := s.GetMode(); m < pb.StoreFlags_SET || m > pb.StoreFlags_REMOVE {
		return invalidError("mode")
	}
	return firstError(checkRanges(s.GetUids()), checkFlags(s.GetFlags()), checkFlags(s.GetKeep()), checkKeywords(s.GetKeywords()))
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

func checkShare(owner, grantee uint64) error {
	if owner == 0 || grantee == 0 || owner == grantee {
		return invalidError("share")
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

func openHandoff(h *pb.OpenHandoff) error {
	if err := firstError(checkLength("handoff id", h.GetId(), 16), checkLength("body id", h.GetBody(), 32),
		checkBetween("items", len(h.GetItems()), 1, MaxHandoff)); err != nil {
		return err
	}
	if h.BodySize == 0 {
		return invalidError("body size")
	}
	for _, it := range h.Items {
		if err := firstError(checkLength("operation id", it.GetOp(), 16), checkBetween("command", len(it.GetCommand()), 1, 64<<20)); err != nil {
			return err
		}
	}
	return nil
}

func checkCredential(c *pb.Credential) error {
	return firstError(checkLength("credential id", c.GetId(), 16), checkBetween("scope", len(c.GetScope()), 0, 255),
		atMost("label", c.GetLabel(), MaxSealedName), checkBetween("verifier", len(c.GetVerifier()), 1, MaxVerifier))
}
