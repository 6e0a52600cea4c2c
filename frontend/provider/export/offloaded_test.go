package export

import (
	"slices"
	"testing"

	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func TestOffloadedMailIsReadAhead(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	st := storetest.New(t)
	anna := st.Account("anna@example.org", "pw")
	store := st.AttachBucket()
	box, err := st.Commit.Create(t.Context(), anna, "Old", 0)
	must(err)
	m, err := ingest.Message([]byte("Subject: old\r\n\r\ntext\r\n"))
	must(err)
	_, err = st.Commit.Append(t.Context(), anna, box, slices.Repeat([]commit.AppendMessage{{Message: m}}, 9), 0)
	must(err)
	st.OffloadAll()

	inv, err := TakeInventory(anna, Limit{})
	must(err)
	old := slices.IndexFunc(inv.Mailboxes, func(f Folder) bool { return f.ID == box })
	before := store.CountReads()
	must(inv.ReadFolder(t.Context(), inv.Mailboxes[old], func(*mailstore.Message, *lookup.Body) error {
		store.AwaitReads(before + 9)
		return nil
	}))
}
