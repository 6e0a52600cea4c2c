package access

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func TestDescribeAccessKeepsToDays(t *testing.T) {
	st := storetest.New(t)
	s := &Service{Lookup: st.Lookup, Commit: st.Commit}
	anna := st.Account("anna@example.org", "password")
	noon := time.Date(2020, 3, 2, 12, 0, 0, 0, time.UTC)
	err := commit.ChangeAccountRecord(t.Context(), st.Commit, anna.ID(), historyName, func(h *History) error {
		h.Recent = []Login{
			{Client{Remote: "outside"}, noon.AddDate(0, 0, 1)},
			{Client{Remote: "inside"}, noon},
			{Client{Remote: "outside"}, noon.AddDate(0, 0, -1)},
		}
		return nil
	})
	testkit.NoError(t, err)
	described, err := s.DescribeAccess(anna, noon.Equal)
	testkit.NoError(t, err)
	text, err := json.Marshal(described)
	testkit.NoError(t, err)
	if !strings.Contains(string(text), "inside") || strings.Contains(string(text), "outside") {
		t.Errorf("the logins of one day: %s", text)
	}
}

// A preserved account keeps the logins that its history has no room for, one for each client and day.
func TestPreservedAccountKeepsLogins(t *testing.T) {
	st := storetest.New(t)
	s := &Service{Lookup: st.Lookup, Commit: st.Commit}
	anna := st.Account("anna@example.org", "password")
	recorder := &Recorder{s: s}
	logIn := func(remote string, at time.Time) {
		t.Helper()
		key := loginKey{account: anna.ID(), Client: Client{Protocol: "imap", Remote: remote}}
		testkit.NoError(t, recorder.writeLogin(t.Context(), loginEvent{key, at}))
	}
	noon := time.Date(2020, 3, 2, 12, 0, 0, 0, time.UTC)
	logIn("before", noon)
	rules := provision.New(provision.Config{Lookup: st.Lookup, Commit: st.Commit})
	if _, err := rules.Preservations.PreserveAccount(t.Context(), "anna@example.org", "2100-01-31", "order 17"); err != nil {
		t.Fatal(err)
	}
	for i := range 2 * maxRecent {
		logIn(strconv.Itoa(i), noon)
		logIn(strconv.Itoa(i), noon.Add(2*time.Hour))
	}
	kept, _, err := lookup.ReadAccountRecord[[]Login](anna, lookup.RecordPreservedLogins)
	if err != nil || len(kept) != 1+2*maxRecent || kept[0].Remote != "before" {
		t.Errorf("the preserved logins are %v; error %v", kept, err)
	}
}
