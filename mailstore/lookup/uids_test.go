package lookup_test

import (
	"bytes"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// Compares the cached UIDs with the mailbox, using views of any age.
func TestUIDsTwin(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	inbox := fill(t, s, a, 50)
	other, err := s.Commit.Create(ctx, a, "other", 0)
	testkit.NoError(t, err)
	boxes := []mailstore.MailboxID{inbox, other}
	rapid.Check(t, func(t *rapid.T) {
		var views []*lookup.View
		defer func() {
			for _, v := range views {
				v.Close()
			}
		}()
		for range rapid.IntRange(1, 12).Draw(t, "steps") {
			box := rapid.SampledFrom(boxes).Draw(t, "box")
			first := mailstore.UID(rapid.IntRange(1, 80).Draw(t, "first"))
			some := []mailstore.Range{{First: first, Last: first + mailstore.UID(rapid.IntRange(0, 12).Draw(t, "n"))}}
			var err error
			switch rapid.IntRange(0, 5).Draw(t, "op") {
			case 0:
				_, err = s.Commit.Append(ctx, a, box, []commit.AppendMessage{message(1), message(2)}, 0)
			case 1:
				if _, err = s.Commit.Store(ctx, a, box, some, commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagDeleted}); err == nil {
					_, _, err = s.Commit.Expunge(ctx, a, box, some)
				}
			case 2:
				_, err = s.Commit.Store(ctx, a, box, some, commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagSeen})
			case 3:
				_, err = s.Commit.Copy(ctx, a, box, some, boxes[0], true)
			case 4:
				views = append(views, a.Read())
			}
			if err != nil {
				t.Fatal(err)
			}
			for _, v := range append(views, a.Read()) {
				var want []mailstore.UID
				if err := v.Messages(box, everything, func(m *mailstore.Message) error { want = append(want, m.UID); return nil }); err != nil {
					t.Fatal(err)
				}
				if got, err := v.UIDs(box); err != nil || !slices.Equal(got, want) {
					t.Fatalf("%v, want %v (%v)", got, want, err)
				}
				if !slices.Contains(views, v) {
					v.Close()
				}
			}
		}
	})
}

// More than one Gathered may hold is read when it is opened.
func TestGatherMuch(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	m, err := a.Mailbox("INBOX")
	testkit.NoError(t, err)
	var msgs []commit.AppendMessage
	for i := range 80 {
		msg := message(i)
		msg.Summary = append(make([]byte, 32<<10), byte(i))
		msgs = append(msgs, msg)
	}
	for part := range slices.Chunk(msgs, 10) {
		if _, err := s.Commit.Append(ctx, a, m.ID, part, 0); err != nil {
			t.Fatal(err)
		}
	}
	var ids []mailstore.ContentID
	v := a.Read()
	testkit.NoError(t, v.Messages(m.ID, everything, func(m *mailstore.Message) error { ids = append(ids, m.Content); return nil }))
	var g lookup.Gathered
	err = v.Gather(&g, ids)
	v.Close()
	testkit.NoError(t, err)
	if _, _, err := s.Commit.Expunge(ctx, a, m.ID, everything); err != nil {
		t.Fatal(err)
	}
	open := func(i int) bool {
		var c lookup.Content
		ok, err := g.Open(i, &c)
		testkit.NoError(t, err)
		if ok && (len(c.Summary) != 32<<10+1 || c.Summary[32<<10] != byte(i) || c.ID() != ids[i]) {
			t.Errorf("summary %d: %d octets", i, len(c.Summary))
		}
		return ok
	}
	// Contents are read in the order of their ids, which is random within one millisecond.
	byID := make([]int, len(ids))
	for i := range byID {
		byID[i] = i
	}
	slices.SortFunc(byID, func(i, j int) int { return bytes.Compare(ids[i][:], ids[j][:]) })
	// Gathered contents still open. The last ones, whose reading was deferred, are gone
	// if they had \Deleted.
	for _, i := range byID[:60] {
		if !open(i) {
			t.Errorf("content %d is gone", i)
		}
	}
	for _, i := range byID[70:] {
		if gone := mailstore.Flags(i)&mailstore.FlagDeleted != 0; open(i) == gone {
			t.Errorf("content %d: %v", i, !gone)
		}
	}
}
