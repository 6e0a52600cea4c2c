package admin

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/importsink"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// restoreMessages stores messages as altmail backup restore does.
func restoreMessages(t *testing.T, s *storetest.Stack, address, mailbox string, msgs ...*migrate.Message) error {
	r, err := migrate.BeginRestore(t.Context(), &importsink.Account{Admin: socket(t, s), Address: address, Restore: true})
	if err != nil {
		return err
	}
	for _, m := range msgs {
		if err := r.Add(t.Context(), mailbox, m); err != nil {
			return err
		}
	}
	if err := r.Flush(t.Context()); err != nil {
		return err
	}
	if r.Stored != len(msgs) {
		return fmt.Errorf("stored %d of %d messages", r.Stored, len(msgs))
	}
	return nil
}

// A restore leaves an import able to continue, and a repeated one stores nothing.
func TestRestoreBesideImport(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	anna := s.Account("anna@example.se", "password one")
	inbox, err := anna.Mailbox(lookup.Inbox)
	testkit.NoError(t, errors.Join(err, s.Commit.BeginImport(ctx, anna, "old", false)))
	if _, err := s.Commit.Adopt(ctx, anna, inbox.ID, commit.Adoption{UIDValidity: 7}); err != nil {
		t.Fatal(err)
	}
	m := &migrate.Message{Raw: []byte("Subject: a\r\n\r\n")}
	testkit.NoError(t, restoreMessages(t, s, "anna@example.se", "Restored", m))
	if _, kept, err := anna.Imported(inbox.ID); err != nil || !kept {
		t.Errorf("the import has lost its UIDs: %v", err)
	}
	err = restoreMessages(t, s, "anna@example.se", "Restored", m)
	if err == nil || !strings.Contains(err.Error(), RiskDuplicates) {
		t.Errorf("a repeated restore: %v", err)
	}
}

// The calls of one restore leave one audit record, under the name of its command.
func TestRestoreIsAuditedOnce(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	s.Account("anna@example.se", "password one")
	m := &migrate.Message{Raw: []byte("Subject: a\r\n\r\n")}
	testkit.NoError(t, restoreMessages(t, s, "anna@example.se", "Restored", m))
	list, err := socket(t, s).ListAudit(ctx, &adminpb.ListAuditRequest{})
	testkit.NoError(t, err)
	text := list.String()
	if strings.Count(text, "backup restore") != 1 || strings.Contains(text, "account import") {
		t.Errorf("the audit log has %s", text)
	}
}

// A message that could be imported can be restored, however long it is.
func TestRestoreLong(t *testing.T) {
	s := storetest.New(t)
	s.Account("anna@example.se", "password one")
	raw := append([]byte("Subject: long\r\n\r\n"), bytes.Repeat([]byte("a line of many\r\n"), 65<<16)...)
	testkit.NoError(t, restoreMessages(t, s, "anna@example.se", "Restored", &migrate.Message{Raw: raw}))
}

// Digests of mailing lists, of which much has to be kept beside their bytes, are
// restored however many follow one another.
func TestRestoreDigests(t *testing.T) {
	s := storetest.New(t)
	s.Account("anna@example.se", "password one")
	raw := []byte("Subject: digest\r\nMIME-Version: 1.0\r\nContent-Type: multipart/digest; boundary=x\r\n\r\n")
	for i := range 150 {
		raw = fmt.Appendf(raw, "--x\r\n\r\nFrom: somebody of the list <member%d@lists.example.org>\r\nSubject: what is said in %d\r\n\r\nhello\r\n", i, i)
	}
	raw = append(raw, "--x--\r\n"...)
	digests := slices.Repeat([]*migrate.Message{{Raw: raw}}, 50)
	testkit.NoError(t, restoreMessages(t, s, "anna@example.se", "Restored", digests...))
}

// A message can get more keywords, by and by, than one command sets.
func TestRestoreManyKeywords(t *testing.T) {
	s := storetest.New(t)
	anna := s.Account("anna@example.se", "password one")
	raw := []byte("Subject: a\r\n\r\n")
	var words []string
	for i := range 150 {
		words = append(words, fmt.Sprintf("word%d", i))
	}
	testkit.NoError(t, restoreMessages(t, s, "anna@example.se", "Restored/Then", &migrate.Message{Raw: raw, Keywords: words}))
	for _, name := range []string{"Restored", "Restored/Then"} {
		if m, err := anna.Mailbox(name); err != nil || !m.Subscribed {
			t.Errorf("%s is not subscribed: %v", name, err)
		}
	}
}

func TestRefusedRestoreIsAuditedAsRestore(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	s.Account("anna@example.se", "password one")
	if _, err := socket(t, s).CloseAccount(ctx, &adminpb.CloseAccountRequest{Address: "anna@example.se"}); err != nil {
		t.Fatal(err)
	}
	sink := &importsink.Account{Admin: socket(t, s), Address: "anna@example.se", Restore: true}
	if _, err := migrate.BeginRestore(ctx, sink); err == nil {
		t.Fatal("a closed account takes mail")
	}
	list, err := socket(t, s).ListAudit(ctx, &adminpb.ListAuditRequest{})
	testkit.NoError(t, err)
	text := list.String()
	if !strings.Contains(text, "backup restore") || strings.Contains(text, "account import") {
		t.Errorf("the audit log has %s", text)
	}
}

// Each call of an import checks that the address still belongs to the account that it began with.
func TestImportCallsCheckAccountID(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	anna := s.AddAccount("anna@example.se", "password one")
	s.AddAccount("bo@example.se", "password two")
	sink := &importsink.Account{Admin: socket(t, s), Address: "bo@example.se", ID: anna.String(), Source: "old"}
	inbox := migrate.Mailbox{Name: lookup.Inbox}
	errs := map[string]error{"Begin": sink.Begin(ctx)}
	_, errs["Mailboxes"] = sink.Mailboxes(ctx)
	_, errs["Open"] = sink.Open(ctx, inbox, 0)
	_, _, errs["List"] = sink.List(ctx, inbox.Name)
	_, errs["Hash"] = sink.Hash(ctx, inbox.Name, []uint32{1}, false)
	_, errs["Append"] = sink.Append(ctx, inbox.Name, false, []*migrate.Message{{UID: 1, Raw: []byte("Subject: a\r\n\r\n")}})
	_, errs["Update"] = sink.Update(ctx, inbox.Name, 1, migrate.Update{UIDNext: 9})
	errs["Finish"] = sink.Finish(ctx, inbox)
	_, errs["ImportUIDLs"] = sink.ImportUIDLs(ctx, "begin", nil, false)
	errs["Subscribe"] = sink.Subscribe(ctx, nil)
	script := &adminpb.PutScriptRequest{Address: sink.Address, AccountId: sink.ID, Name: "s", Text: []byte("keep;")}
	_, errs["PutScript"] = sink.Admin.PutScript(ctx, script)
	for call, err := range errs {
		if err == nil || !strings.Contains(err.Error(), "now belongs to") || sink.Transient(err) {
			t.Errorf("%s: %v", call, err)
		}
	}
}
