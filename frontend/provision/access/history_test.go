package access

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

func TestDescribeAccessKeepsToDays(t *testing.T) {
	st := storetest.New(t)
	s := &Service{Service: &provision.Service{Lookup: st.Lookup, Commit: st.Commit}, Now: st.Now}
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
	if err != nil {
		t.Fatal(err)
	}
	limit, err := provision.ParseExportLimit("2020-03-02", "2020-03-02", false)
	if err != nil {
		t.Fatal(err)
	}
	described, err := s.DescribeAccess(anna, limit)
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(described)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), "inside") || strings.Contains(string(text), "outside") {
		t.Errorf("the logins of one day: %s", text)
	}
}
