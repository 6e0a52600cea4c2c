package export

import (
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func TestOffloadedMailIsReadAhead(t *testing.T) {
	st := storetest.New(t)
	anna := st.Account("anna@example.org", "pw")
	store := st.AttachBucket()
	box, err := st.Commit.Create(t.Context(), anna, "Old", 0)
	testkit.NoError(t, err)
	m, err := ingest.Message([]byte("Subject: old\r\n\r\ntext\r\n"))
	testkit.NoError(t, err)
	_, err = st.Commit.Append(t.Context(), anna, box, slices.Repeat([]commit.AppendMessage{{Message: m}}, 9), 0)
	testkit.NoError(t, err)
	st.OffloadAll()

	inv, err := TakeInventory(anna, Limit{})
	testkit.NoError(t, err)
	old := slices.IndexFunc(inv.Mailboxes, func(f Folder) bool { return f.ID == box })
	before := store.CountReads()
	testkit.NoError(t, inv.ReadFolder(t.Context(), inv.Mailboxes[old], func(*mailstore.Message, *lookup.Body) error {
		store.AwaitReads(before + 9)
		return nil
	}))
}
