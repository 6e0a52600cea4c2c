package pull_test

import (
	"encoding/hex"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// A row whose summary an earlier version packed still opens: in place, after it was
// sealed under other keys, and from a backup.
func TestPackedSummary(t *testing.T) {
	for _, form := range []string{"packed", "front"} {
		t.Run(form, func(t *testing.T) {
			k, ctx, password := newKit(t), t.Context(), []byte("password one")
			anna := k.Account("anna@example.se", string(password))
			k.deliver(300, anna)
			id := k.replaceSummary(anna, "../../rowseal/testdata/summary-"+form+".golden")
			check := func(when string, a *lookup.Account) {
				v := a.Read()
				defer v.Close()
				c, err := v.Content(id)
				k.must(err)
				if string(c.Prefix) != "Return-Path: <anna@example.org>\r\nDelivered-To: bo@example.com\r\n" ||
					!strings.HasSuffix(string(c.Summary), "<anna.berg@example.org>\x06\"Bo\" <bo@example.com>") {
					t.Errorf("%s: %q, %q", when, c.Prefix, c.Summary)
				}
			}
			check("in place", anna)

			_, locked, err := k.Commit.LockAccount(ctx, anna.ID(), password)
			k.must(err)
			unlocked, err := k.Commit.UnlockAccount(ctx, anna.ID(), password)
			k.must(err)
			if locked != 1 || unlocked != 1 {
				t.Fatalf("resealed %d and %d messages", locked, unlocked)
			}
			check("resealed", k.Open(anna.ID()))

			st := repo.NewDir(vfs.NewMem(), "r")
			_, err = k.pull(st)
			k.must(err)
			r, err := restore.NewReader(ctx, k.source(st, "latest"), t.TempDir(), func(int, int) {})
			k.must(err)
			defer func() { k.must(r.Close()) }()
			a, err := r.Account(ctx, "anna@example.se")
			k.must(err)
			check("from the backup", a)
		})
	}
}

// replaceSummary gives an account's only message the summary plaintext in a hex file.
func (k *kit) replaceSummary(a *lookup.Account, path string) mailstore.ContentID {
	k.t.Helper()
	text, err := os.ReadFile(path)
	k.must(err)
	plain, err := hex.DecodeString(strings.TrimSpace(string(text)))
	k.must(err)
	box, err := a.Mailbox(lookup.Inbox)
	k.must(err)
	var id mailstore.ContentID
	v := a.Read()
	defer v.Close()
	k.must(v.Messages(box.ID, []mailstore.Range{{First: 1, Last: 1}}, func(m *mailstore.Message) error {
		id = m.Content
		return nil
	}))
	m, _ := k.MailState(a.Group())
	r := m.Read()
	defer r.Close()
	row, _, err := r.Content(a.ID(), id)
	k.must(err)
	b, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_ResealMail{ResealMail: &commandpb.ResealMail{
		Account: uint64(a.ID()),
		Items: []*commandpb.ResealMail_Item{{
			Content: id[:], OldKey: row.WrappedKey, WrappedKey: row.WrappedKey,
			Summary: a.Keys().Seal(nil, keyring.KindSummary, id[:], plain),
		}},
	}}})
	k.must(err)
	_, err = k.Solo(a.Group()).Propose(k.t.Context(), cluster.Proposal{Op: commit.NewOp(), Command: b})
	k.must(err)
	return id
}
