package offline

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
	"altmail.se/altmail/mailstore/states"
	"altmail.se/altmail/mailstore/storetest"
)

// copyState returns a database with the rows that a store has now.
func copyState(t *testing.T, s *storetest.Stack) *machine.DB {
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{})
	statetest.NoError(t, err)
	t.Cleanup(func() { statetest.NoError(t, db.Close()) })
	it, err := machine.Pebble(s.State).NewIter(nil)
	statetest.NoError(t, err)
	for it.First(); it.Valid(); it.Next() {
		statetest.NoError(t, machine.Pebble(db).Set(it.Key(), it.Value(), nil))
	}
	statetest.NoError(t, it.Close())
	return db
}

// expectUnreadable checks the directory of one database against the mail groups of another.
func expectUnreadable(t *testing.T, s *storetest.Stack, dir, mail *machine.DB, want ...string) {
	t.Helper()
	set := states.New(new(directory.Machine))
	for _, g := range append(s.Mail(), cluster.Directory) {
		db := mail
		if g == cluster.Directory {
			db = dir
		}
		m, err := set.Open(db, g)
		statetest.NoError(t, err)
		defer func() { statetest.NoError(t, m.Close()) }()
	}
	got, err := listUnreadable(t.Context(), s.Ring, set)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("the unreadable accounts are %q, want %q; error %v", got, want, err)
	}
}

func queueMessage(t *testing.T, s *storetest.Stack, a *lookup.Account) {
	m := &commit.Message{Raw: []byte("Subject: a\r\n\r\n"), HeaderLen: 14, Summary: []byte("summary")}
	to := []mailstore.Addressee{{Address: "x@far.example"}, {Address: "y@far.example"}}
	out := &commit.Outgoing{Account: a.ID(), Envelope: mailstore.Envelope{From: a.Address(), To: to}}
	_, _, err := s.Commit.Send(t.Context(), commit.NewOp(), m, out, nil)
	statetest.NoError(t, err)
}

// The directory has missed a lock, and only the queue has something under the new keys.
func TestUnreadableQueue(t *testing.T) {
	testkit.MarkSlow(t)
	for name, change := range map[string]func(*testing.T, *storetest.Stack, *lookup.Account){
		"a new entry": queueMessage,
		"a reply to an older entry": func(t *testing.T, s *storetest.Stack, a *lookup.Account) {
			refused := commit.RecipientResult{Status: mailstore.Failed, Reply: mailstore.Reply{Code: "5.1.1", Text: "unknown"}}
			err := s.Lookup.Queue(t.Context(), lookup.QueueFilter{Account: a.ID()}, func(e *lookup.Entry) error {
				_, err := s.Commit.Finish(t.Context(), commit.NewOp(), e, &commit.Finished{Results: []commit.RecipientResult{refused}})
				return err
			})
			statetest.NoError(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, password := storetest.New(t), []byte("first secret")
			anna := s.Account("anna@example.org", string(password))
			queueMessage(t, s, anna)
			queueMessage(t, s, s.Account("bo@example.org", "other secret"))
			stale := copyState(t, s)
			_, _, err := s.Commit.LockAccount(t.Context(), anna.ID(), password)
			statetest.NoError(t, err)
			expectUnreadable(t, s, stale, copyState(t, s))

			change(t, s, s.Open(anna.ID()))
			expectUnreadable(t, s, stale, copyState(t, s), "anna@example.org")
			current := copyState(t, s)
			expectUnreadable(t, s, current, current)
		})
	}
}

// A damaged row names its account, and does not keep the others from being restored.
func TestUnreadableDamagedRow(t *testing.T) {
	s := storetest.New(t)
	anna := s.Account("anna@example.org", "first secret")
	s.AddAccount("bo@example.org", "other secret")
	db := copyState(t, s)
	const scriptsTable = 0x20 // see docs/formats/mailstore.md
	m, _ := s.MailState(anna.Group())
	statetest.NoError(t, machine.Pebble(db).Set(m.AccountKey(nil, scriptsTable, anna.ID()), []byte{0xff}, nil))
	expectUnreadable(t, s, db, db, "anna@example.org")
}
