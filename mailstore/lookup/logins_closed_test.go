package lookup_test

import (
	"errors"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// TestClosedLoginsAdmitNobody checks that while logins are closed nobody gets in, and nobody learns
// who has an account (H9).
func TestClosedLoginsAdmitNobody(t *testing.T) {
	s := storetest.New(t)
	s.AddAccount("anna@example.org", "pw")
	put := func(v string) {
		t.Helper()
		testkit.NoError(t, commit.SetRecord(t.Context(), s.Commit, lookup.RecordLoginsClosed, v))
	}
	if _, err := s.Lookup.Login(t.Context(), "anna@example.org"); err != nil {
		t.Fatal(err)
	}
	put("restore")
	for _, who := range []string{"anna@example.org", "nobody@example.org"} {
		if _, err := s.Lookup.Login(t.Context(), who); !errors.Is(err, mailstore.ErrLoginsClosed) {
			t.Errorf("%s while logins are closed: %v", who, err)
		}
	}
	put("")
	if _, err := s.Lookup.Login(t.Context(), "anna@example.org"); err != nil {
		t.Error(err)
	}
}
