package state

import (
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

type coded interface {
	encode([]byte) []byte
	decode([]byte) error
}

// sampleRows holds a row of each kind.
func sampleRows() map[string]statetest.Sample[coded] {
	h := func(b byte) (h mailstore.Hash) { copy(h[:], slices.Repeat([]byte{b}, 16)); return h }
	cid := func(b byte) mailstore.ContentID { return mailstore.ContentID(h(b)) }
	body := cluster.BodyRef{ID: cluster.BodyID(slices.Repeat([]byte{0xbb}, 32)), Size: 4321}
	box := &MailboxRow{NameRow: NameRow{Hash: h(1), Sealed: []byte("sealed")}, full: 44}
	box.UIDValidity, box.UIDNext, box.HighestModSeq, box.Exists, box.Unseen, box.Deleted = 1_800_000_000, 300, 9_000, 5, 4, 3
	box.Size, box.DeletedSize, box.RecentFrom, box.SpecialUse = 1<<33, 70_000, 299, 64
	return map[string]statetest.Sample[coded]{
		"account": {Row: &AccountRow{QuotaBytes: 1 << 30, QuotaMessages: 1000, UsedBytes: 12345, UsedMessages: 6, NextMailbox: 7, NextValidity: 1_800_000_007,
			ModSeq: 1 << 40, List: 8, Keywords: 1000, Mailboxes: 5, Subscriptions: 4, Newest: cid(3), Frozen: true, Closed: true}, Empty: &AccountRow{}},
		"account_vacant": {
			Row:   &AccountRow{NextMailbox: 7, vacant: vacancies{4: {mailstore.Hash(cid(1)), 4}, 6: {mailstore.Hash(cid(2)), 300}}},
			Empty: &AccountRow{},
		},
		"preservation":     {Row: &PreservationRow{true, 1_800_000_000_000, 2, 300, 4, 5}, Empty: &PreservationRow{}},
		"preserved_folder": {Row: &PreservedFolder{NameRow: box.NameRow}, Empty: &PreservedFolder{}},
		"mailbox":          {Row: box, Empty: &MailboxRow{}},
		"message": {Row: &MessageRow{ModSeq: 77, Flags: 0x1f, Keywords: []uint16{0, 1, 500, 999}, InternalDate: -1, Zone: -720, SaveDate: 1_800_000_000,
			Size: 1<<32 - 1, Content: cid(4), Thread: cid(5)}, Empty: &MessageRow{}},
		"message_thread": {Row: &MessageRow{ModSeq: 1, Content: cid(4), Thread: cid(4), Keywords: []uint16{3}}, Empty: &MessageRow{}},
		"content": {Row: &ContentRow{ID: cid(4), Body: body, Size: 5, Thread: cid(5), WrappedKey: []byte("key"), Threads: []mailstore.Hash{h(6), h(7)}, Own: true,
			Subject: h(8), HasSubject: true, Summary: []byte("summary")}, Empty: &ContentRow{ID: cid(4)}},
		"content_fingerprint": {
			Row:   &ContentRow{ID: cid(4), Body: body, Thread: cid(4), WrappedKey: []byte("k"), Fingerprint: h(9), Summary: []byte("s")},
			Empty: &ContentRow{ID: cid(4)},
		},
		"content_bare":   {Row: &ContentRow{ID: cid(4), Body: body, Thread: cid(4), WrappedKey: []byte("k"), Summary: []byte{}}, Empty: &ContentRow{ID: cid(4)}},
		"modseq":         {Row: &modSeqRow{uids: 1<<63 | 5}, Empty: &modSeqRow{}},
		"thread":         {Row: &threadRow{refs: 3, thread: cid(9)}, Empty: &threadRow{}},
		"body":           {Row: &bodyRow{refs: 2, size: 99, lost: true}, Empty: &bodyRow{}},
		"body_offloaded": {Row: &bodyRow{refs: 2, size: 99, suffix: 0x0102030405060708, excerpt: 5}, Empty: &bodyRow{}},
		"offload":        {Row: &OffloadRow{1_800_000_000_000, true, 2, 3, 400, 5}, Empty: &OffloadRow{}},
		"vanished": {Row: &vanishedRow{time: 1_800_000_000, ranges: []mailstore.Range{{First: 1, Last: 1}, {First: 3, Last: 400}, {First: 1<<32 - 1, Last: 1<<32 - 1}}},
			Empty: &vanishedRow{}},
		"metadata":     {Row: &MetadataRow{ModSeq: 300, Sealed: []byte("sealed")}, Empty: &MetadataRow{}},
		"acl":          {Row: &ACLRow{Rights: mailstore.AllRights, Sealed: []byte("sealed")}, Empty: &ACLRow{}},
		"acl_sum":      {Row: &aclSum{300}, Empty: &aclSum{}},
		"import":       {Row: &importRow{h(7)}, Empty: &importRow{}},
		"imported":     {Row: &importedRow{Last: 300, Kept: true}, Empty: &importedRow{}},
		"validity_0":   {Row: &firstValidityRow{1_800_000_000}, Empty: &firstValidityRow{}},
		"metadata_sum": {Row: &metadataSum{entries: 2, bytes: 300}, Empty: &metadataSum{}},
		"trace":        {Row: &TraceRow{Time: 300, Hold: mailstore.HoldLimit, Skip: mailstore.SkipRepeated, Mailboxes: []mailstore.MailboxID{1, 200}, Sealed: []byte("sealed")}, Empty: &TraceRow{}},
		"handoff":      {Row: &HandoffRow{Time: 5, Body: body, Items: []HandoffItem{{Group: 2, Op: statetest.OpID(3), Command: []byte("command")}}}, Empty: &HandoffRow{}},
		"entry": {Row: &EntryRow{
			Schedule: mailstore.Schedule{Account: 1, Created: 2, Due: 3, Node: cluster.NodeID(h(4)), Passes: 5, Hold: mailstore.HoldLimit, Urgent: true, Attempts: 6, HasPermit: true, Lost: 2},
			Forward:  true, Body: body, Size: 7, Key: []byte("key"), Envelope: []byte("envelope"),
			Recipients: []EntryRecipient{{Hash: h(8), Status: mailstore.Failed, Reply: []byte("reply")}},
		}, Empty: &EntryRow{}},
		"sender": {Row: &SenderRow{Delay: 1, Frozen: mailstore.HoldStolen, Entries: 2, Bytes: 3, Day: 4, DayCounts: DayCounts{Recipients: 5, New: 6, Refused: 7}},
			Empty: &SenderRow{}},
		"entry_released": {Row: &EntryRow{
			Schedule: mailstore.Schedule{Account: 1, Created: 2, Released: 300, Hold: mailstore.HoldSuspended}, Body: body, Key: []byte("key"), Envelope: []byte("envelope"),
		}, Empty: &EntryRow{}},
		"entry_cause": {Row: &EntryRow{
			Schedule: mailstore.Schedule{Limit: mailstore.LimitNewRecipients, Done: true}, Forward: true, Cause: pb.Enqueue_WARNING,
			Envelope: []byte("e"), Recipients: []EntryRecipient{{Hash: h(1), Reply: []byte("r")}},
		}, Empty: &EntryRow{}},
		"sender_indirect": {Row: &SenderRow{DayCounts: DayCounts{
			FreeTargets: 1, FreeScriptTargets: 2, Indirect: 3, NewReplies: 4, Exceeded: mailstore.LimitRecipients, RepliesStopped: mailstore.LimitNewRecipients,
		}}, Empty: &SenderRow{}},
		"sender_targets": {Row: &SenderRow{DayCounts: DayCounts{Distinct: 1}, Targets: []Target{{h(2), 3}}}, Empty: &SenderRow{}},
		"known":          {Row: &knownRow{entries: 1, day: 20_000, refused: true, forwards: 2, waiting: 4, targetDay: 3, free: true}, Empty: &knownRow{}},
		"memory_use":     {Row: &memoryUse{keys: 1, day: 20_000, sent: 3}, Empty: &memoryUse{}},
		"undelete":       {Row: &UndeleteRow{259_200, 2, 300, 4, 5, 6, 7, 1_800_000_000_000}, Empty: &UndeleteRow{}},
		"hidden_copies":  {Row: &copiesRow{[]hiddenID{{300, 1}, {2, 400}}}, Empty: &copiesRow{}},
		"deletion": {Row: &DeletionRow{Time: 1_800_000_000_000, Mailbox: 2, Messages: 3, Bytes: 400, Whole: true, UIDNext: 5, SpecialUse: 64,
			NameRow: NameRow{Hash: h(1), Sealed: []byte("sealed")}}, Empty: &DeletionRow{}},
		"scripts": {Row: &ScriptsRow{Changes: 1, Scripts: []ScriptRow{{Hash: h(2), Name: []byte("name"), Active: true,
			Versions: []ScriptVersion{{Number: 3, Time: 4, Text: h(5), Size: 6}}}}}, Empty: &ScriptsRow{}},
	}
}

func TestGoldenRows(t *testing.T) {
	statetest.GoldenRows(t, sampleRows(), coded.encode, coded.decode, machine.ErrCorrupt)
}

func FuzzRows(f *testing.F) { statetest.FuzzRows(f, sampleRows, coded.encode, coded.decode) }
