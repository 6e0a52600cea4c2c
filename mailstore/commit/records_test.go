package commit_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/storetest"
)

// Erasure removes all records of an account, also one whose name the program does not know.
func TestErasureRemovesRecords(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	id := s.AddAccount("anna@example.org", "secret")
	countRecords := func() int {
		r := s.Directory().Read()
		rows, err := r.Records(id, "")
		testkit.NoError(t, errors.Join(err, r.Close()))
		return len(rows)
	}
	err := errors.Join(
		s.Commit.SetMask(ctx, id, []string{"MOVE"}),
		s.Commit.SetForward(ctx, "anna@example.org", []string{"anna@example.net"}),
		commit.ChangeAccountRecord(ctx, s.Commit, id, "unknown", func(n *int) error {
			*n = 1
			return nil
		}),
	)
	if err != nil || countRecords() != 3 {
		t.Fatalf("%d records, error %v", countRecords(), err)
	}
	if err := s.Commit.EraseAccount(ctx, id, 0); err != nil || countRecords() != 0 {
		t.Fatalf("%d records after the erasure, error %v", countRecords(), err)
	}
}

// A record that could not be resealed would keep a root key from ever being destroyed.
func TestRecordTooLargeToReseal(t *testing.T) {
	s := storetest.New(t)
	err := commit.SetRecord(t.Context(), s.Commit, "large", strings.Repeat("x", command.MaxClusterRecord))
	if !errors.Is(err, mailstore.ErrLimit) {
		t.Fatalf("error %v, want a limit", err)
	}
}

// Every address of an account can have a long note, and the maximum numbers of targets and senders.
func TestLargestAliases(t *testing.T) {
	s := storetest.New(t)
	id := s.AddAccount("anna@example.org", "secret")
	alias := lookup.Alias{Note: strings.Repeat("n", 200), Private: true}
	for n := range commit.MaxForwards {
		alias.Forward = append(alias.Forward, fmt.Sprintf("%064d@example.net", n))
	}
	for range commit.MaxSenders {
		alias.Senders = append(alias.Senders, id)
	}
	a := s.Open(id)
	pages := map[string][]string{}
	for n := range directory.MaxAddresses {
		key := fmt.Sprintf("%064d@example.org", n)
		pages[a.NameAliasPage(key)] = append(pages[a.NameAliasPage(key)], key)
	}
	for _, keys := range pages {
		err := s.Commit.ChangeAccount(t.Context(), id, func(c *commit.AccountChange) error {
			for _, key := range keys {
				c.Aliases[key] = alias
			}
			return nil
		})
		testkit.NoError(t, err)
	}
	stored, err := a.ReadAliasPages()
	if err != nil || len(lookup.JoinAliasPages(stored)) != directory.MaxAddresses {
		t.Fatalf("%d aliases, error %v", len(lookup.JoinAliasPages(stored)), err)
	}
	r := s.Directory().Read()
	rows, err := r.Records(id, "")
	testkit.NoError(t, errors.Join(err, r.Close()))
	for _, row := range rows {
		if len(row.Value) > 400<<10 {
			t.Errorf("%s has %d bytes, which is close to the limit of a log entry", row.Name, len(row.Value))
		}
	}
}
