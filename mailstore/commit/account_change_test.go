package commit_test

import (
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// A forward that is set between the read and the commit of an address's removal must go with
// the address. Otherwise it would take effect when the account gets the address again.
func TestRemovalTakesConcurrentForward(t *testing.T) {
	const alias = "shop@example.org"
	s := storetest.New(t)
	id := s.Account("anna@example.org", "secret").ID()
	addAlias := func() {
		t.Helper()
		err := s.Commit.ChangeAccount(t.Context(), id, func(c *commit.AccountChange) error {
			c.Add = alias
			return nil
		})
		testkit.NoError(t, err)
	}
	addAlias()
	attempts := 0
	err := s.Commit.ChangeAccount(t.Context(), id, func(c *commit.AccountChange) error {
		c.Remove = alias
		attempts++
		if attempts > 1 {
			return nil
		}
		return s.Commit.SetForward(t.Context(), alias, []string{"anna@example.net"})
	})
	testkit.NoError(t, err)
	addAlias()
	targets, err := s.Open(id).Forwards(alias)
	if err != nil || len(targets) > 0 {
		t.Errorf("the address forwards to %q, error %v", targets, err)
	}
}
