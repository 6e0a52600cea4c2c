package command

import (
	"encoding/hex"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster/testkit"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

func fillBytes(b byte, n int) []byte { return slices.Repeat([]byte{b}, n) }

func sampleName(b byte) *pb.Name {
	return &pb.Name{Hash: fillBytes(b, 16), Sealed: []byte{b, 1, 2, 3}}
}

func samplePlaced(b byte) *pb.Placed {
	return &pb.Placed{
		Content: &pb.Content{
			Id: fillBytes(b, 16), Body: fillBytes(b+1, 32), BodySize: 1234, WrappedKey: []byte("wrapped"), Summary: []byte("summary"),
			Size: 2345, Threads: [][]byte{{}, fillBytes(b+2, 16)}, Subject: fillBytes(b+3, 16),
		},
		Flags: 5, Keywords: []*pb.Keyword{{Hash: fillBytes(b+4, 16), Sealed: []byte("kw")}}, InternalDate: 1_700_000_000, Zone: -90,
	}
}

func sampleCredential() *pb.Credential {
	return &pb.Credential{Id: fillBytes(1, 16), Scope: "imap", Label: []byte("label"), Verifier: []byte("verifier"), Created: 99}
}

// samples holds one valid command of each kind.
func samples() map[string]*pb.Command {
	rs := []*pb.UIDRange{{First: 1, Last: 3}, {First: 7, Last: 4294967295}}
	// What another than the owner proposes has more fields.
	as := &pb.Actor{Hash: fillBytes(7, 16), Needs: []*pb.Actor_Need{{Mailbox: 2, Rights: 1 << 10}, {Mailbox: 3, Rights: 3}}}
	box := &pb.CreateMailbox{Account: 1, Name: sampleName(9), SpecialUse: 4, Subscribe: true, List: new(uint64(8))}
	return map[string]*pb.Command{
		"open_account": {Op: &pb.Command_OpenAccount{OpenAccount: &pb.OpenAccount{Account: 1, QuotaBytes: 2, QuotaMessages: 3,
			Mailboxes: []*pb.CreateMailbox{{Name: sampleName(1)}, {Name: sampleName(2), SpecialUse: 64, Subscribe: true}}}}},
		"update_account": {Op: &pb.Command_UpdateAccount{UpdateAccount: &pb.UpdateAccount{Account: 1, QuotaBytes: new(uint64(0)), Frozen: new(true)}}},
		"close_account":  {Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: 1}}},
		"deliver": {Op: &pb.Command_Deliver{Deliver: &pb.Deliver{To: []*pb.Deliver_To{
			{Account: 1, Mailbox: fillBytes(7, 16), Message: samplePlaced(10)}, {Account: 2, Message: samplePlaced(20)}}}}},
		"append": {Op: &pb.Command_Append{Append: &pb.Append{Account: 1, Mailbox: 2, Messages: []*pb.Placed{samplePlaced(30)}, Replace: 4, ReplaceMailbox: 5}}},
		"store_flags": {Op: &pb.Command_StoreFlags{StoreFlags: &pb.StoreFlags{Account: 1, Mailbox: 2, Uids: rs, Mode: pb.StoreFlags_ADD, Flags: 31,
			Keywords: []*pb.Keyword{{Hash: fillBytes(3, 16), Sealed: []byte("x")}}, UnchangedSince: new(uint64(0))}}},
		"expunge":          {Op: &pb.Command_Expunge{Expunge: &pb.Expunge{Account: 1, Mailbox: 2, Uids: rs, Any: true}}},
		"copy":             {Op: &pb.Command_Copy{Copy: &pb.Copy{Account: 1, Mailbox: 2, Uids: rs, Target: 3, Move: true}}},
		"create_mailbox":   {Op: &pb.Command_CreateMailbox{CreateMailbox: box}},
		"delete_mailbox":   {Op: &pb.Command_DeleteMailbox{DeleteMailbox: &pb.DeleteMailbox{Account: 1, Mailbox: 2, List: new(uint64(0))}}},
		"rename_mailboxes": {Op: &pb.Command_RenameMailboxes{RenameMailboxes: &pb.RenameMailboxes{Account: 1, Items: []*pb.RenameMailboxes_Item{{Mailbox: 2, Name: sampleName(5)}}}}},
		"subscribe":        {Op: &pb.Command_Subscribe{Subscribe: &pb.Subscribe{Account: 1, Name: sampleName(6), Remove: true}}},
		"touch_recent":     {Op: &pb.Command_TouchRecent{TouchRecent: &pb.TouchRecent{Account: 1, Mailbox: 2, Uid: 3}}},
		"purge":            {Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 100}}},
		"set_preserved":    {Op: &pb.Command_SetPreserved{SetPreserved: &pb.SetPreserved{Account: 1, Preserved: true, Version: 2}}},
		"set_undelete":     {Op: &pb.Command_SetUndelete{SetUndelete: &pb.SetUndelete{Account: 1, Seconds: 259_200}}},
		"undelete":         {Op: &pb.Command_Undelete{Undelete: &pb.Undelete{Account: 1, Deletions: []uint64{2, 300}, Mailbox: 4, Limit: 5}}},
		"undelete_named":   {Op: &pb.Command_Undelete{Undelete: &pb.Undelete{Account: 1, Deletions: []uint64{2}, Create: []*pb.CreateMailbox{box}, Limit: 5}}},
		"undelete_some": {Op: &pb.Command_Undelete{Undelete: &pb.Undelete{
			Account: 1, Deletions: []uint64{2}, Mailbox: 4, Limit: 5, Uids: []*pb.UIDRange{{First: 6, Last: 7}},
		}}},
		"purge_deleted": {Op: &pb.Command_PurgeDeleted{PurgeDeleted: &pb.PurgeDeleted{Account: 1, Limit: 2}}},
		"drop_contents": {Op: &pb.Command_DropContents{DropContents: &pb.DropContents{Account: 1, Contents: [][]byte{fillBytes(2, 16)}}}},
		"change_account_guarded": {Op: &pb.Command_ChangeAccount{ChangeAccount: &pb.ChangeAccount{Id: 1, Erase: true, Suspended: new(false),
			ClusterRecords: []*pb.ChangeAccount_ClusterRecord{{Name: "name", Version: 2}}}}},
		"open_handoff": {Op: &pb.Command_OpenHandoff{OpenHandoff: &pb.OpenHandoff{Id: fillBytes(1, 16), Body: fillBytes(2, 32), BodySize: 3,
			Items: []*pb.OpenHandoff_Item{{Group: 4, Op: fillBytes(5, 16), Command: []byte("command")}}}}},
		"close_handoff":       {Op: &pb.Command_CloseHandoff{CloseHandoff: &pb.CloseHandoff{Id: fillBytes(1, 16)}}},
		"body_lost":           {Op: &pb.Command_BodyLost{BodyLost: &pb.BodyLost{Body: fillBytes(2, 32)}}},
		"body_lost_offloaded": {Op: &pb.Command_BodyLost{BodyLost: &pb.BodyLost{Body: fillBytes(2, 32), Suffix: 3}}},
		"set_offload":         {Op: &pb.Command_SetOffload{SetOffload: &pb.SetOffload{Generation: 1, Open: true}}},
		"offload": {Op: &pb.Command_Offload{Offload: &pb.Offload{Generation: 1, Recalls: 2,
			Items: []*pb.Offload_Item{
				{Account: 3, Content: fillBytes(4, 16), Body: fillBytes(5, 32), Suffix: 6, Excerpt: fillBytes(7, 8)},
			}}}},
		"recall": {Op: &pb.Command_Recall{Recall: &pb.Recall{Bodies: [][]byte{fillBytes(1, 32)}}}},
		"jump":   {Op: &pb.Command_Jump{Jump: &pb.Jump{Uids: 1 << 20, Modseqs: 1 << 32}}},
		"set_metadata": {Op: &pb.Command_SetMetadata{SetMetadata: &pb.SetMetadata{Account: 1, Mailbox: 2, Entries: []*pb.SetMetadata_Entry{
			{Hash: fillBytes(3, 16), Sealed: []byte("sealed")}, {Hash: fillBytes(4, 16)}}}}},
		"store_flags_shared":    {As: as, Op: &pb.Command_StoreFlags{StoreFlags: &pb.StoreFlags{Account: 1, Mailbox: 2, Uids: rs, Flags: 1, Keep: 2, KeepKeywords: true}}},
		"copy_shared":           {As: as, Op: &pb.Command_Copy{Copy: &pb.Copy{Account: 1, Mailbox: 2, Uids: rs, Target: 3, Drop: 8, DropKeywords: true}}},
		"create_mailbox_shared": {As: as, Op: &pb.Command_CreateMailbox{CreateMailbox: &pb.CreateMailbox{Account: 1, Name: sampleName(9), Inherit: 3}}},
		"set_acl":               {As: as, Op: &pb.Command_SetAcl{SetAcl: &pb.SetACL{Account: 1, Mailbox: 2, Hash: fillBytes(3, 16), Sealed: []byte("sealed"), Mode: pb.SetACL_ADD, Rights: 2047}}},
		"append_imported": {Op: &pb.Command_Append{Append: &pb.Append{Account: 1, Mailbox: 2, Messages: []*pb.Placed{samplePlaced(30), samplePlaced(40)},
			SourceUids: []uint32{7, 300}, KeepUids: true}}},
		"add_trace":    {Op: &pb.Command_AddTrace{AddTrace: &pb.AddTrace{Events: []*pb.AddTrace_Event{{Account: 1, Ring: 2, Sealed: []byte("event")}}}}},
		"expire_trace": {Op: &pb.Command_ExpireTrace{ExpireTrace: &pb.ExpireTrace{Keep: 3600, Limit: 100}}},
		"deliver_traced": {Op: &pb.Command_Deliver{Deliver: &pb.Deliver{To: []*pb.Deliver_To{
			{Account: 1, Message: samplePlaced(10), Trace: []byte("event"), SenderTrace: &pb.AddTrace_Event{Account: 2, Ring: 1, Sealed: []byte("own")}}}}}},
		"begin_import":  {Op: &pb.Command_BeginImport{BeginImport: &pb.BeginImport{Account: 1, Source: fillBytes(3, 16), Mix: true}}},
		"adopt_mailbox": {Op: &pb.Command_AdoptMailbox{AdoptMailbox: &pb.AdoptMailbox{Account: 1, Mailbox: 2, UidValidity: 1_400_000_000, UidNext: 300, ModSeq: 1 << 32}}},
		"enqueue": {Op: &pb.Command_Enqueue{Enqueue: &pb.Enqueue{Account: 1, Body: fillBytes(2, 32), BodySize: 3, Size: 4,
			Entries: []*pb.Enqueue_Entry{{Id: fillBytes(5, 16), Envelope: []byte("envelope"), Key: []byte("key"), Recipients: [][]byte{fillBytes(6, 16)}}},
			Limits:  &pb.Enqueue_Limits{Recipients: 7, NewRecipients: 8, Entries: 9, Bytes: 10}, Node: fillBytes(11, 16), Pass: true, Forward: true}}},
		"begin": {Op: &pb.Command_Begin{Begin: &pb.Begin{Id: fillBytes(1, 16), Node: fillBytes(2, 16), Wait: 3}}},
		"claim": {Op: &pb.Command_Claim{Claim: &pb.Claim{Id: fillBytes(1, 16), Attempt: 2, Wait: 3}}},
		"enqueue_refused": {Op: &pb.Command_Enqueue{Enqueue: &pb.Enqueue{Account: 1, Body: fillBytes(2, 32), BodySize: 3, Node: fillBytes(11, 16), Spam: true,
			Entries: []*pb.Enqueue_Entry{{Id: fillBytes(5, 16), Envelope: []byte("e"), Key: []byte("k"), Recipients: [][]byte{fillBytes(6, 16)}}}}}},
		"finish_refused": {Op: &pb.Command_Finish{Finish: &pb.Finish{Id: fillBytes(1, 16), Attempt: 2,
			Recipients: []*pb.Finish_Recipient{{Index: 4, Status: 2, Refused: true}}}}},
		"finish": {Op: &pb.Command_Finish{Finish: &pb.Finish{Id: fillBytes(1, 16), Attempt: 2, Wait: 3, Pass: true, Delayed: true,
			Recipients: []*pb.Finish_Recipient{{Index: 4, Status: 2, Reply: []byte("reply")}}, Notice: samplePlaced(30)}}},
		"change_queue": {Op: &pb.Command_ChangeQueue{ChangeQueue: &pb.ChangeQueue{Action: pb.ChangeQueue_DROP, Ids: [][]byte{fillBytes(1, 16)}}}},
		"set_sending":  {Op: &pb.Command_SetSending{SetSending: &pb.SetSending{Account: 1, Delay: new(uint32(0)), Frozen: new(false), ResumeForwarding: true}}},
		"deliver_filtered": {Op: &pb.Command_Deliver{Deliver: &pb.Deliver{To: []*pb.Deliver_To{{Account: 1, Message: samplePlaced(30), Scripts: new(uint64(0)),
			Filtered: &pb.Filtered{
				Checks: []*pb.Filtered_Mark{{Key: fillBytes(2, 16), Seconds: 3, Seen: new(false)}}, Contents: []*pb.Content{samplePlaced(40).Content},
				Copies: []*pb.Filtered_Copy{{Mailbox: fillBytes(4, 16), Create: []*pb.CreateMailbox{{Account: 1, Name: sampleName(4)}}, Flags: 5}},
				Effects: []*pb.Filtered_Effect{{Once: &pb.Filtered_Mark{Key: fillBytes(6, 16), Seconds: 7}, Copy: &pb.Filtered_Copy{Mailbox: fillBytes(8, 16), Content: 1},
					Send: &pb.Enqueue{Account: 1, Body: fillBytes(2, 32), BodySize: 3, Node: fillBytes(11, 16), Forward: true, Automatic: true,
						Entries: []*pb.Enqueue_Entry{{Id: fillBytes(5, 16), Envelope: []byte("e"), Key: []byte("k"), Recipients: [][]byte{fillBytes(6, 16)}}}}}},
			}}}}}},
		"put_script": {Op: &pb.Command_PutScript{PutScript: &pb.PutScript{Account: 1, Hash: fillBytes(2, 16), Name: []byte("name"),
			TextId: fillBytes(3, 16), Text: []byte("text")}}},
		"change_script": {Op: &pb.Command_ChangeScript{ChangeScript: &pb.ChangeScript{Account: 1, Action: pb.ChangeScript_RENAME,
			Hash: fillBytes(2, 16), NewHash: fillBytes(3, 16), NewName: []byte("name")}}},
		"append_named":         {Op: &pb.Command_Append{Append: &pb.Append{Account: 1, MailboxName: fillBytes(2, 16), Messages: []*pb.Placed{samplePlaced(30)}}}},
		"create_mailbox_named": {Op: &pb.Command_CreateMailbox{CreateMailbox: &pb.CreateMailbox{Account: 1, Name: sampleName(9), InheritName: fillBytes(2, 16)}}},
		"batch": {Op: &pb.Command_Batch{Batch: &pb.Batch{Commands: []*pb.Command{
			{Op: &pb.Command_Copy{Copy: &pb.Copy{Account: 1, Mailbox: 2, Uids: rs, TargetName: fillBytes(3, 16)}}},
			{Op: &pb.Command_TouchRecent{TouchRecent: &pb.TouchRecent{Account: 1, Mailbox: 2, Uid: 3}}}}}}},
		"put_share":    {Op: &pb.Command_PutShare{PutShare: &pb.PutShare{Owner: 1, Grantee: 2}}},
		"remove_share": {Op: &pb.Command_RemoveShare{RemoveShare: &pb.RemoveShare{Owner: 1, Grantee: 2, Version: 300}}},
		"set_level":    {Op: &pb.Command_SetLevel{SetLevel: &pb.SetLevel{Level: 1}}},
		"put_node": {Op: &pb.Command_PutNode{PutNode: &pb.PutNode{Id: fillBytes(1, 16), Name: "one", Address: "192.0.2.1:4050",
			PublicKey: []byte("key"), Level: 1, ExpectNew: true, Leaving: true}}},
		"put_node_labeled": {Op: &pb.Command_PutNode{PutNode: &pb.PutNode{Id: fillBytes(1, 16), Name: "one", Address: "192.0.2.1:4050",
			PublicKey: []byte("key"), Level: 3, Site: "oslo"}}},
		"remove_node":   {Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{Id: fillBytes(1, 16), Stolen: true}}},
		"put_token":     {Op: &pb.Command_PutToken{PutToken: &pb.PutToken{Id: fillBytes(1, 16), Verifier: []byte("v"), Expires: 7}}},
		"remove_token":  {Op: &pb.Command_RemoveToken{RemoveToken: &pb.RemoveToken{Id: fillBytes(1, 16)}}},
		"use_token":     {Op: &pb.Command_UseToken{UseToken: &pb.UseToken{Id: fillBytes(1, 16), PublicKey: []byte("key")}}},
		"put_domain":    {Op: &pb.Command_PutDomain{PutDomain: &pb.PutDomain{Domain: sampleName(1)}}},
		"remove_domain": {Op: &pb.Command_RemoveDomain{RemoveDomain: &pb.RemoveDomain{Hash: fillBytes(1, 16)}}},
		"add_account": {Op: &pb.Command_AddAccount{AddAccount: &pb.AddAccount{Id: 1, Group: 2, WrappedKeys: []byte("keys"), Address: sampleName(3),
			Credential: sampleCredential(), QuotaBytes: 4, QuotaMessages: 5}}},
		"reseal_mail": {Op: &pb.Command_ResealMail{ResealMail: &pb.ResealMail{Account: 1, Items: []*pb.ResealMail_Item{
			{Content: fillBytes(3, 16), OldKey: []byte("old"), WrappedKey: []byte("new"), Summary: []byte("summary")}}}}},
		"set_account_status": {Op: &pb.Command_SetAccountStatus{SetAccountStatus: &pb.SetAccountStatus{Id: 1, Status: pb.AccountStatus_ACTIVE,
			From: []pb.AccountStatus{pb.AccountStatus_OPENING, pb.AccountStatus_SUSPENDED}}}},
		"set_credential":          {Op: &pb.Command_SetCredential{SetCredential: &pb.SetCredential{Account: 1, Credential: sampleCredential(), Only: true}}},
		"set_credential_imported": {Op: &pb.Command_SetCredential{SetCredential: &pb.SetCredential{Account: 1, Credential: sampleCredential(), Existing: true, Version: new(uint64(0))}}},
		"remove_credential":       {Op: &pb.Command_RemoveCredential{RemoveCredential: &pb.RemoveCredential{Account: 1, Id: fillBytes(1, 16)}}},
		"put_record":              {Op: &pb.Command_PutRecord{PutRecord: &pb.PutRecord{Account: 1, Name: "terms", Value: []byte("sealed"), Version: 2}}},
		"set_credential_labeled":  {Op: &pb.Command_SetCredential{SetCredential: &pb.SetCredential{Account: 1, Credential: sampleCredential(), Only: true, KeepLabeled: true}}},
		"release_reservation":     {Op: &pb.Command_ReleaseReservation{ReleaseReservation: &pb.ReleaseReservation{Hash: fillBytes(2, 16)}}},
		"change_account": {Op: &pb.Command_ChangeAccount{ChangeAccount: &pb.ChangeAccount{
			Id: 1, Version: new(uint64(2)), Records: []*pb.PutRecord{{Name: "terms", Value: []byte("sealed"), Version: 3}}, Step: new(uint32(4)),
			QuotaBytes: new(uint64(5)), QuotaMessages: new(uint64(7)), Add: sampleName(2), Main: fillBytes(2, 16), Remove: fillBytes(3, 16), Erase: true, Reservation: 6,
		}}},
		"put_group":          {Op: &pb.Command_PutGroup{PutGroup: &pb.PutGroup{Group: 3}}},
		"put_group_forming":  {Op: &pb.Command_PutGroup{PutGroup: &pb.PutGroup{Group: 3, Voters: [][]byte{fillBytes(1, 16), fillBytes(2, 16)}, ExpectNew: true}}},
		"put_cluster_record": {Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: "ca", Value: []byte("sealed"), Expect: new(uint64(0))}}},
		"shred_account":      {Op: &pb.Command_ShredAccount{ShredAccount: &pb.ShredAccount{Id: 1}}},
		"audit": {Op: &pb.Command_Audit{Audit: &pb.Audit{Node: fillBytes(1, 16), Sealed: []byte("sealed"),
			Command: &pb.Command{Op: &pb.Command_RemoveDomain{RemoveDomain: &pb.RemoveDomain{Hash: fillBytes(2, 16)}}}}}},
		"keep_audit": {Op: &pb.Command_KeepAudit{KeepAudit: &pb.KeepAudit{Days: 400}}},
		"begin_root": {Op: &pb.Command_BeginRoot{BeginRoot: &pb.BeginRoot{Epoch: 3, Mark: fillBytes(1, 16), Created: 99, Current: true, Instead: 2}}},
		"use_root":   {Op: &pb.Command_UseRoot{UseRoot: &pb.UseRoot{Epoch: 3}}},
		"drop_root":  {Op: &pb.Command_DropRoot{DropRoot: &pb.DropRoot{Epoch: 2}}},
		"reseal": {Op: &pb.Command_Reseal{Reseal: &pb.Reseal{Items: []*pb.Reseal_Item{
			{What: pb.Reseal_ACCOUNT, Key: fillBytes(1, 8), Old: []byte("old"), Sealed: []byte("new")}, {What: pb.Reseal_CLUSTER_RECORD, Key: []byte("ca"), Old: []byte("o"), Sealed: []byte("n")}}}}},
	}
}

// Every command of the schema has golden bytes: the log, retries and digests
// of remembered results rely on the encoding never changing.
func TestGolden(t *testing.T) {
	all := samples()
	fields := (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range fields.Len() {
		if name := string(fields.Get(i).Name()); all[name] == nil {
			t.Errorf("no sample of %s", name)
		}
	}
	for name, c := range all {
		t.Run(name, func(t *testing.T) {
			if got := string(c.ProtoReflect().WhichOneof(c.ProtoReflect().Descriptor().Oneofs().ByName("op")).Name()); got != strings.NewReplacer("_forming", "", "_guarded", "", "_labeled", "", "_offloaded", "", "_shared", "", "_imported", "", "_filtered", "", "_named", "", "_refused", "", "_traced", "", "_some", "").Replace(name) {
				t.Fatalf("the sample is of %s", got)
			}
			b, err := Encode(c)
			testkit.NoError(t, err)
			golden(t, name, b)
			back, err := Decode(b)
			if err != nil || !proto.Equal(back, c) {
				t.Errorf("decoded %v, %v", back, err)
			}
		})
	}
	res, err := EncodeResult(&pb.Result{
		Code: pb.Code_OK, Modseq: 5, Stored: []*pb.Stored{{Code: pb.Code_GONE, UidValidity: 1, Uid: 2, Mailbox: 3, Source: 4}},
		Changed: []*pb.UIDRange{{First: 5, Last: 6}}, Modified: []uint32{7, 300}, Expunged: []*pb.UIDRange{{First: 8, Last: 9}}, Mailbox: 10,
		UidValidity: 11, More: true, Version: 12,
	})
	testkit.NoError(t, err)
	golden(t, "result", res)
	res, err = EncodeResult(&pb.Result{Results: []*pb.Result{{Modseq: 5}, {}, {Code: pb.Code_OVER_QUOTA}}})
	testkit.NoError(t, err)
	golden(t, "result_batch", res)
}

func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", name+".hex")
	testkit.CheckGolden(t, path, hex.EncodeToString(got)+"\n")
}

func TestValidate(t *testing.T) {
	bad := map[string]func(*pb.Command){}
	on := func(name, kind string, fn func(*pb.Command)) { bad[kind+": "+name] = fn }
	on("no ranges", "expunge", func(c *pb.Command) { c.GetExpunge().Uids = nil })
	on("range from zero", "expunge", func(c *pb.Command) { c.GetExpunge().Uids[0].First = 0 })
	on("range backwards", "copy", func(c *pb.Command) { c.GetCopy().Uids[0].First = 4 })
	on("ranges unsorted", "copy", func(c *pb.Command) { slices.Reverse(c.GetCopy().Uids) })
	on("too many ranges", "store_flags", func(c *pb.Command) {
		c.GetStoreFlags().Uids = nil
		for i := range uint32(MaxRanges + 1) {
			c.GetStoreFlags().Uids = append(c.GetStoreFlags().Uids, &pb.UIDRange{First: 2*i + 1, Last: 2*i + 1})
		}
	})
	on("unknown flag", "store_flags", func(c *pb.Command) { c.GetStoreFlags().Flags = 32 })
	on("unknown mode", "store_flags", func(c *pb.Command) { c.GetStoreFlags().Mode = 3 })
	on("keyword hash", "store_flags", func(c *pb.Command) { c.GetStoreFlags().Keywords[0].Hash = nil })
	on("no recipients", "deliver", func(c *pb.Command) { c.GetDeliver().To = nil })
	on("nil recipient", "deliver", func(c *pb.Command) { c.GetDeliver().To[0] = nil })
	on("no message", "deliver", func(c *pb.Command) { c.GetDeliver().To[0].Message = nil })
	on("no content", "deliver", func(c *pb.Command) { c.GetDeliver().To[0].Message.Content = nil })
	on("mailbox hash", "deliver", func(c *pb.Command) { c.GetDeliver().To[0].Mailbox = []byte{1} })
	on("content id", "append", func(c *pb.Command) { c.GetAppend().Messages[0].Content.Id = fillBytes(1, 15) })
	on("body id", "append", func(c *pb.Command) { c.GetAppend().Messages[0].Content.Body = nil })
	on("empty later thread hash", "append", func(c *pb.Command) { c.GetAppend().Messages[0].Content.Threads[1] = nil })
	on("summary", "append", func(c *pb.Command) { c.GetAppend().Messages[0].Content.Summary = make([]byte, MaxSummary+1) })
	on("zone", "append", func(c *pb.Command) { c.GetAppend().Messages[0].Zone = 1440 })
	on("date", "append", func(c *pb.Command) { c.GetAppend().Messages[0].InternalDate = maxDate + 1 })
	on("no account", "open_account", func(c *pb.Command) { c.GetOpenAccount().Account = 0 })
	on("no mailboxes", "open_account", func(c *pb.Command) { c.GetOpenAccount().Mailboxes = nil })
	on("a mailbox twice", "open_account", func(c *pb.Command) { c.GetOpenAccount().Mailboxes[1].Name = sampleName(1) })
	on("no name", "create_mailbox", func(c *pb.Command) { c.GetCreateMailbox().Name = nil })
	on("special use", "create_mailbox", func(c *pb.Command) { c.GetCreateMailbox().SpecialUse = 128 })
	on("a mailbox twice", "rename_mailboxes", func(c *pb.Command) {
		r := c.GetRenameMailboxes()
		r.Items = append(r.Items, &pb.RenameMailboxes_Item{Mailbox: 2, Name: sampleName(8)})
	})
	on("limit", "purge", func(c *pb.Command) { c.GetPurge().Limit = 0 })
	on("no items", "reseal", func(c *pb.Command) { c.GetReseal().Items = nil })
	on("unknown kind", "reseal", func(c *pb.Command) { c.GetReseal().Items[0].What = 5 })
	on("nothing sealed", "reseal", func(c *pb.Command) { c.GetReseal().Items[1].Sealed = nil })
	on("no messages", "reseal_mail", func(c *pb.Command) { c.GetResealMail().Items = nil })
	on("content id", "reseal_mail", func(c *pb.Command) { c.GetResealMail().Items[0].Content = nil })
	on("no key", "reseal_mail", func(c *pb.Command) { c.GetResealMail().Items[0].WrappedKey = nil })
	on("no summary", "reseal_mail", func(c *pb.Command) { c.GetResealMail().Items[0].Summary = nil })
	on("mark", "begin_root", func(c *pb.Command) { c.GetBeginRoot().Mark = nil })
	on("epoch 0", "use_root", func(c *pb.Command) { c.GetUseRoot().Epoch = 0 })
	on("too far", "jump", func(c *pb.Command) { c.GetJump().Modseqs = 1 << 41 })
	on("operation id", "open_handoff", func(c *pb.Command) { c.GetOpenHandoff().Items[0].Op = nil })
	on("group 0", "add_account", func(c *pb.Command) { c.GetAddAccount().Group = 0 })
	on("credential", "add_account", func(c *pb.Command) { c.GetAddAccount().Credential = nil })
	on("status", "set_account_status", func(c *pb.Command) { c.GetSetAccountStatus().Status = 6 })
	on("node id", "put_node", func(c *pb.Command) { c.GetPutNode().Id = nil })
	on("level", "touch_recent", func(c *pb.Command) { c.Level = Level + 1 })
	on("an actor without needs", "set_acl", func(c *pb.Command) { c.As.Needs = nil })
	on("an actor with too many needs", "set_acl", func(c *pb.Command) { c.As.Needs = slices.Repeat(c.As.Needs, 3) })
	on("actor", "set_acl", func(c *pb.Command) { c.As.Hash = nil })
	on("need of no mailbox", "set_acl", func(c *pb.Command) { c.As.Needs[0].Mailbox = 0 })
	on("need of no right", "set_acl", func(c *pb.Command) { c.As.Needs[0].Rights = 0 })
	on("need of an unknown right", "set_acl", func(c *pb.Command) { c.As.Needs[0].Rights = 2048 })
	on("an actor", "close_account", func(c *pb.Command) {
		c.As = &pb.Actor{Hash: fillBytes(7, 16), Needs: []*pb.Actor_Need{{Mailbox: 1, Rights: 1}}}
	})
	on("identifier hash", "set_acl", func(c *pb.Command) { c.GetSetAcl().Hash = nil })
	on("identifier too long", "set_acl", func(c *pb.Command) { c.GetSetAcl().Sealed = make([]byte, MaxIdentifier+1) })
	on("unknown right", "set_acl", func(c *pb.Command) { c.GetSetAcl().Rights = 2048 })
	on("unknown mode", "set_acl", func(c *pb.Command) { c.GetSetAcl().Mode = 3 })
	on("rights on every mailbox", "set_acl", func(c *pb.Command) { c.GetSetAcl().Mailbox = 0 })
	on("unknown flag to keep", "store_flags", func(c *pb.Command) { c.GetStoreFlags().Keep = 32 })
	on("unknown flag to drop", "copy", func(c *pb.Command) { c.GetCopy().Drop = 32 })
	on("unknown step", "change_account", func(c *pb.Command) { *c.GetChangeAccount().Step = MaxStep + 1 })
	on("short hash", "change_account", func(c *pb.Command) { c.GetChangeAccount().Main = []byte{1} })
	on("no record", "audit", func(c *pb.Command) { c.GetAudit().Sealed = nil })
	on("record too long", "audit", func(c *pb.Command) { c.GetAudit().Sealed = make([]byte, MaxRecord+1) })
	on("node id", "audit", func(c *pb.Command) { c.GetAudit().Node = nil })
	on("a level inside", "audit", func(c *pb.Command) { c.GetAudit().Command.Level = 1 })
	on("a record of a record", "audit", func(c *pb.Command) {
		c.GetAudit().Command = &pb.Command{Op: &pb.Command_Audit{Audit: &pb.Audit{Node: fillBytes(1, 16), Sealed: []byte("s")}}}
	})
	on("an invalid command", "audit", func(c *pb.Command) { c.GetAudit().Command.GetRemoveDomain().Hash = nil })
	on("a command of mail", "audit", func(c *pb.Command) {
		c.GetAudit().Command = &pb.Command{Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: 1}}}
	})
	on("kept for a moment", "keep_audit", func(c *pb.Command) { c.GetKeepAudit().Days = 1 })
	on("oneself", "put_share", func(c *pb.Command) { c.GetPutShare().Grantee = 1 })
	on("no owner", "remove_share", func(c *pb.Command) { c.GetRemoveShare().Owner = 0 })
	on("no entries", "set_metadata", func(c *pb.Command) { c.GetSetMetadata().Entries = nil })
	on("entry hash", "set_metadata", func(c *pb.Command) { c.GetSetMetadata().Entries[1].Hash = fillBytes(4, 15) })
	on("an entry twice", "set_metadata", func(c *pb.Command) { c.GetSetMetadata().Entries[1].Hash = fillBytes(3, 16) })
	on("an entry too long", "set_metadata", func(c *pb.Command) { c.GetSetMetadata().Entries[0].Sealed = make([]byte, MaxMetadata+1) })
	on("too many entries", "set_metadata", func(c *pb.Command) {
		c.GetSetMetadata().Entries = nil
		for i := range MaxMetadataEntries + 1 {
			c.GetSetMetadata().Entries = append(c.GetSetMetadata().Entries, &pb.SetMetadata_Entry{Hash: fillBytes(byte(i), 16)})
		}
	})
	on("UIDs to keep", "append_imported", func(c *pb.Command) { c.GetAppend().SourceUids = nil })
	on("a source UID too few", "append_imported", func(c *pb.Command) { c.GetAppend().SourceUids = c.GetAppend().SourceUids[:1] })
	on("source UID zero", "append_imported", func(c *pb.Command) { c.GetAppend().SourceUids[0] = 0 })
	on("source UIDs unsorted", "append_imported", func(c *pb.Command) { c.GetAppend().SourceUids[1] = 7 })
	on("source UID too high", "append_imported", func(c *pb.Command) { c.GetAppend().SourceUids[1] = MaxImportUID + 1 })
	on("import and replace", "append_imported", func(c *pb.Command) { c.GetAppend().Replace = 1 })
	on("an import by an actor", "append_imported", func(c *pb.Command) {
		c.As = &pb.Actor{Hash: fillBytes(7, 16), Needs: []*pb.Actor_Need{{Mailbox: 1, Rights: 1}}}
	})
	on("source", "begin_import", func(c *pb.Command) { c.GetBeginImport().Source = fillBytes(1, 15) })
	on("UIDVALIDITY too high", "adopt_mailbox", func(c *pb.Command) { c.GetAdoptMailbox().UidValidity = MaxImportUID + 1 })
	on("UIDNEXT too high", "adopt_mailbox", func(c *pb.Command) { c.GetAdoptMailbox().UidNext = MaxImportUID + 1 })
	on("MODSEQ too high", "adopt_mailbox", func(c *pb.Command) { c.GetAdoptMailbox().ModSeq = MaxImportModSeq + 1 })
	on("nothing", "touch_recent", func(c *pb.Command) { c.Op = nil })
	for name, spoil := range bad {
		kind, _, _ := strings.Cut(name, ":")
		c := samples()[kind]
		c.Level = max(c.Level, 1)
		if err := Validate(c); err != nil {
			t.Fatalf("%s is invalid as it is: %v", kind, err)
		}
		spoil(c)
		if err := Validate(c); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: got %v", name, err)
		}
		if _, err := Encode(c); err == nil {
			t.Errorf("%s: was encoded", name)
		}
	}
	if err := Validate(nil); !errors.Is(err, ErrInvalid) {
		t.Errorf("nil: %v", err)
	}
}

// An argument that this build does not know, at any depth, is of a later
// version; a command without operation is of none.
func TestDecodeRefuses(t *testing.T) {
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	deep := protowire.AppendBytes(protowire.AppendTag([]byte{8, 1}, 12, protowire.BytesType), unknown)
	for name, c := range map[string]struct {
		in   []byte
		want error
	}{
		"level":   {[]byte{8, Level + 1}, ErrLevel},
		"unknown": {append([]byte{8, 1}, unknown...), ErrLevel},
		"deep":    {deep, ErrLevel},
		"empty":   {nil, ErrMalformed},
		"nothing": {[]byte{8, 1}, ErrMalformed},
		"cut":     {[]byte{8}, ErrMalformed},
	} {
		if _, err := Decode(c.in); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

// Every code is an error but OK, and none is forgotten.
func TestErr(t *testing.T) {
	if Err(pb.Code_OK) != nil {
		t.Error("OK is an error")
	}
	codes := pb.Code_OK.Descriptor().Values()
	for i := range codes.Len() {
		if n := codes.Get(i).Number(); n != 0 && Err(pb.Code(n)) == nil {
			t.Errorf("%s is no error", codes.Get(i).Name())
		}
	}
}

// Decode never panics, and what it accepts and Validate passes comes out of
// Encode as the same command.
func FuzzDecode(f *testing.F) {
	for _, c := range samples() {
		b, err := Encode(c)
		testkit.NoError(f, err)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := Decode(b)
		if err != nil {
			return
		}
		if Validate(c) != nil {
			return
		}
		again, err := Encode(c)
		testkit.NoError(t, err)
		back, err := Decode(again)
		if err != nil || !proto.Equal(back, c) {
			t.Fatalf("%v came back as %v, %v", c, back, err)
		}
	})
}

func TestValidateBatch(t *testing.T) {
	inner := func(c *pb.Command) *pb.Command { return c.GetBatch().Commands[0] }
	for name, spoil := range map[string]func(*pb.Command){
		"empty":           func(c *pb.Command) { c.GetBatch().Commands = nil },
		"too long":        func(c *pb.Command) { c.GetBatch().Commands = slices.Repeat(c.GetBatch().Commands, MaxBatch) },
		"actor":           func(c *pb.Command) { c.As = samples()["set_acl"].As },
		"inner after":     func(c *pb.Command) { inner(c).After = fillBytes(7, 16) },
		"short after":     func(c *pb.Command) { c.After = fillBytes(7, 15) },
		"inner actor":     func(c *pb.Command) { inner(c).As = samples()["set_acl"].As },
		"inner level":     func(c *pb.Command) { inner(c).Level = 1 },
		"nested":          func(c *pb.Command) { inner(c).Op = samples()["batch"].Op },
		"other operation": func(c *pb.Command) { inner(c).Op = samples()["deliver"].Op },
		"name and id":     func(c *pb.Command) { inner(c).GetCopy().Target = 1 },
		"short name":      func(c *pb.Command) { inner(c).GetCopy().TargetName = []byte{1} },
		"name, actor":     func(c *pb.Command) { c.As, c.Op = samples()["set_acl"].As, inner(c).Op },
	} {
		c := samples()["batch"]
		if spoil(c); !errors.Is(Validate(c), ErrInvalid) {
			t.Errorf("%s: accepted", name)
		}
	}
}
