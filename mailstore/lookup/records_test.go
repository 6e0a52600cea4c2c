package lookup_test

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// Every login may write a record.
func TestRecordKeepsTheCaches(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	a := s.Account("anna@example.org", "password")
	before, err := s.Lookup.Login(ctx, a.Address())
	if err == nil {
		err = commit.ChangeAccountRecord(ctx, s.Commit, a.ID(), "logins", func(n *int) error { *n++; return nil })
	}
	testkit.NoError(t, err)
	if after, err := s.Lookup.Login(ctx, a.Address()); err != nil || after != before {
		t.Errorf("the login was read again; error %v", err)
	}
	for _, want := range []time.Duration{time.Hour, time.Minute} {
		testkit.NoError(t, s.Commit.SetUndeleteTime(ctx, a, &want))
		if got, err := a.FindUndeleteTime(); err != nil || got != want {
			t.Errorf("undelete time %v, want %v; error %v", got, want, err)
		}
	}
}
