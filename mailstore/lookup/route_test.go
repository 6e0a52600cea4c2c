package lookup_test

import (
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/storetest"
)

// A node without a majority mails its alerts to these targets, and cannot store any here.
func TestFindForwardsLeavesOutLocalTargets(t *testing.T) {
	s := storetest.New(t)
	s.AddAccount("anna@example.org", "secret")
	testkit.NoError(t, s.Commit.SetForward(t.Context(), "anna@example.org", []string{"bo@example.org", "bo@far.example"}))
	_, outside, err := s.Lookup.FindForwards(t.Context(), "anna@example.org")
	if err != nil || !slices.Equal(outside, []string{"bo@far.example"}) {
		t.Errorf("FindForwards returned %q, %v; want only bo@far.example", outside, err)
	}
}
