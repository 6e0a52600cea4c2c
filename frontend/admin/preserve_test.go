package admin

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/token"
)

// A token gets the same answers for a preserved account as for another, also when it erases them.
func TestTokenCannotDetectPreservation(t *testing.T) {
	r := newRemote(t)
	secret := r.addToken(0, token.Scopes...)
	r.AddAccount("anna@example.org", "secret")
	r.AddAccount("cleo@example.org", "secret")
	_, err := r.srv.PreserveAccount(t.Context(), &adminpb.PreserveAccountRequest{
		Address: "anna@example.org",
		Until:   time.Now().AddDate(50, 0, 0).Format(time.DateOnly),
		Reason:  "order 17",
	})
	testkit.NoError(t, err)
	describe := func(code string, fields map[string]any) string {
		for _, differs := range []string{"id", "group", "erasure", "nextStepAt"} {
			if fields[differs] != nil {
				fields[differs] = "set"
			}
		}
		return strings.ReplaceAll(fmt.Sprint(code, fields), "cleo", "anna")
	}
	for _, call := range [][2]string{
		{"ShowAccount", ""},
		{"CloseAccount", ""},
		{"ShowAccount", ""},
		{"ReopenAccount", ""},
		{"CloseAccount", `,"now":true`},
		{"CloseAccount", `,"now":true`},
		{"CloseAccount", ""},
		{"ShowAccount", ""},
		{"ReopenAccount", ""},
		{"SetTerms", `,"paid_until":"2100-01-31"`},
		{"ResetAccount", ""},
		{"RemoveAddress", ""},
		{"AddAccount", `,"invite":true`},
	} {
		got := describe(r.call(secret, call[0], `{"address":"anna@example.org"`+call[1]+"}"))
		want := describe(r.call(secret, call[0], `{"address":"cleo@example.org"`+call[1]+"}"))
		if got != want {
			t.Errorf("%s: the preserved account gives %s, the other %s", call, got, want)
		}
	}
	list := fmt.Sprint(r.want("ok", secret, "ListAccounts", "{}"))
	if strings.Contains(list, "anna") || strings.Contains(list, "closedBy") {
		t.Errorf("ListAccounts gives %s", list)
	}

	shown, err := r.srv.ShowAccount(t.Context(), &adminpb.ShowAccountRequest{Address: "anna@example.org"})
	if err != nil || shown.Preservation.GetReason() != "order 17" || shown.ClosedBy == "" {
		t.Errorf("the operator gets %v, %v", shown, err)
	}
}
