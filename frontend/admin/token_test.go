package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/sweep"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// remote calls the API as curl does.
type remote struct {
	*testing.T
	*storetest.Stack
	srv     *Server
	handler http.Handler
}

func newRemote(t *testing.T) *remote {
	t.Parallel()
	s := storetest.New(t)
	r := &remote{T: t, Stack: s, srv: newServer(s, &connected{})}
	r.srv.c.Provision.Settings.Policy = func() provision.Policy {
		return provision.Policy{Page: pageURL, DefaultQuota: 77, UndoClose: time.Hour, Reservation: time.Hour}
	}
	r.srv.c.Provision.Domains.Provider = func() domain.Provider { return domain.Provider{Domain: "example.org"} }
	r.handler = r.srv.Remote()
	s.AddAccount("abuse@example.org", "secret")
	testkit.NoError(t, s.Commit.SetPostmaster(t.Context(), s.AddAccount("operator@example.org", "secret")))
	return r
}

func (r *remote) addToken(ttl time.Duration, scopes ...string) string {
	secret, _, err := r.srv.c.Tokens.Add(r.Context(), strings.Join(scopes, "."), scopes, ttl)
	testkit.NoError(r, err)
	return secret
}

// call returns the code of the error or "ok", and the fields of the answer.
func (r *remote) call(secret, method, body string) (code string, fields map[string]any) {
	r.Helper()
	w, q := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, RemotePath+method, strings.NewReader(body))
	q.Header = http.Header{"Content-Type": {"application/json"}, "Authorization": {"Bearer " + secret}}
	r.handler.ServeHTTP(w, q)
	if err := json.Unmarshal(w.Body.Bytes(), &fields); err != nil {
		r.Fatalf("%s: %d %s", method, w.Code, w.Body)
	}
	if w.Code == http.StatusOK {
		return "ok", fields
	}
	return fmt.Sprint(fields["code"]), fields
}

func (r *remote) want(code, secret, method, body string) map[string]any {
	r.Helper()
	got, fields := r.call(secret, method, body)
	if got != code {
		r.Fatalf("%s %s: %s %v; want %s", method, body, got, fields, code)
	}
	return fields
}

func TestTokenScopes(t *testing.T) {
	r := newRemote(t)
	methods := adminpb.File_admin_proto.Services().Get(0).Methods()
	for _, scope := range token.Scopes {
		secret := r.addToken(time.Hour, scope)
		for i := range methods.Len() {
			name := string(methods.Get(i).Name())
			r.want("unauthenticated", secret+"x", name, "{}")
			if code, _ := r.call(secret, name, "{}"); (code == "permission_denied") != (rules[RemotePath+name].scope != scope) {
				t.Errorf("%s with the scope %s: %s", name, scope, code)
			}
		}
	}
	secret := r.addToken(time.Hour, token.Read, token.Reset)
	r.want("ok", secret, "ListAccounts", "{}")
	if found, err := r.srv.c.Tokens.Revoke(t.Context(), "read.reset"); !found || err != nil {
		t.Fatal(found, err)
	}
	r.want("unauthenticated", secret, "ListAccounts", "{}")
	secret = r.addToken(time.Hour, token.Read, token.Reset)
	r.Advance(time.Hour)
	r.want("unauthenticated", secret, "ListAccounts", "{}")
}

// A token gets no mailbox or name that speaks for the provider, and no link for another's account.
func TestTokenLimits(t *testing.T) {
	r := newRemote(t)
	all, billing := r.addToken(0, token.Scopes...), r.addToken(0, token.Accounts)
	for _, address := range []string{"operator@example.org", "Abuse@example.org"} {
		for _, method := range []string{
			"ResetAccount", "ResetTwoStep", "RequireAppPasswords", "CloseAccount", "SuspendAccount", "SetQuota",
			"RemoveAddress", "SetTerms",
		} {
			r.want("failed_precondition", all, method, `{"address":"`+address+`"}`)
		}
		r.want("failed_precondition", all, "AddAddress", `{"account":"`+address+`","address":"x@example.org"}`)
	}
	r.want("failed_precondition", all, "AddAccount", `{"address":"admin@example.org","invite":true}`)
	r.want("invalid_argument", all, "AddAccount", `{"address":"anna@example.net","invite":true}`)
	r.want("invalid_argument", all, "AddAccount", `{"address":"anna@example.org","password":"cGFzc3dvcmQxMjM="}`)
	const add = `{"address":"anna@example.org","invite":true,"customer":"1"}`
	if a := r.want("ok", billing, "AddAccount", add); a["link"] == nil || a["quotaBytes"] != "77" {
		t.Error(a)
	}
	r.want("invalid_argument", billing, "SetTerms", `{"address":"anna@example.org","paid_untill":"2100-01-31"}`)
	r.want("already_exists", billing, "AddAccount", strings.Replace(add, `"1"`, `"2"`, 1))
	r.want("failed_precondition", all, "AddAccount", `{"address":"bo@example.org","verifier":"`+r.Verifier("x")+`"}`)
	r.want("ok", billing, "AddAccount", `{"address":"bo@example.org","invite":true}`)
	r.want("already_exists", billing, "AddAccount", `{"address":"bo@example.org","invite":true}`)
	bo, err := r.Lookup.AccountByAddress("bo@example.org")
	err = errors.Join(err, r.Commit.Deliver(t.Context(), commit.NewOp(), &commit.Message{Raw: []byte("\r\n"), HeaderLen: 2}, []commit.Recipient{{Account: bo.ID}})[0])
	testkit.NoError(t, err)
	r.want("ok", billing, "SetTerms", `{"address":"bo@example.org","customer":"3"}`)
	if a := r.want("ok", billing, "AddAccount", `{"address":"bo@example.org","invite":true,"customer":"3"}`); a["link"] != nil {
		t.Error("a token gets the invitation to a mailbox with mail")
	}
	r.want("failed_precondition", all, "AddAddress", `{"account":"anna@example.org","address":"Host.Master@example.org"}`)
	r.want("invalid_argument", all, "AddAddress", `{"account":"anna@example.org","address":"*@example.org"}`)
	r.want("failed_precondition", all, "RenameAccount", `{"address":"anna@example.org","new_address":"webmaster@example.org"}`)
	r.want("ok", all, "ResetAccount", `{"address":"anna@example.org","stolen":true}`)
	if a := r.want("ok", billing, "AddAccount", add); a["link"] != nil {
		t.Error("a repeated invitation opens an account that was taken from a thief")
	}
	r.want("permission_denied", billing, "ResetTwoStep", `{"address":"anna@example.org"}`)
	r.want("permission_denied", billing, "CloseAccount", `{"address":"anna@example.org","now":true}`)
	r.want("ok", all, "CloseAccount", `{"address":"anna@example.org","now":true}`)
}

func TestRepeatedCalls(t *testing.T) {
	r := newRemote(t)
	secret, covered := r.addToken(0, token.Scopes...), map[string]bool{}
	for _, c := range [][2]string{
		{"AddAccount", `"invite":true,"customer":"1","paid_until":"2100-01-31"`},
		{"SetTerms", `"paid_until":"2101-01-31","only_later":true`},
		{"SetTerms", `"paid_until":"2100-06-30","only_later":true`},
		{"SetQuota", `"quota_bytes":5`},
		{"ResetAccount", `"stolen":false`},
		{"ResetTwoStep", ""},
		{"RequireAppPasswords", `"off":false`},
		{"SetTimeZone", `"time_zone":"Europe/Oslo"`},
		{"AddAddress", `"account":"anna@example.org","address":"a@example.org"`},
		{"SetAlias", `"address":"a@example.org","off":true`},
		{"RemoveAddress", `"address":"a@example.org"`},
		{"SuspendAccount", ""}, {"ResumeAccount", ""}, {"CloseAccount", ""}, {"ReopenAccount", ""},
		{"RenameAccount", `"new_address":"b@example.org","remove_old":true`},
		{"CloseAccount", `"address":"b@example.org","now":true`},
	} {
		body := c[1]
		if !strings.Contains(body, `"address"`) {
			body = strings.TrimSuffix(`"address":"anna@example.org",`+body, ",")
		}
		var seen [2]string
		for i := range seen {
			if c[0] == "RenameAccount" {
				if a := r.want("ok", secret, "ShowAccount", `{"address":"`+[]string{"anna", "b"}[i]+`@example.org"}`); a["paidUntil"] != "2101-01-31" {
					t.Error("a late call has shortened the paid time:", a)
				}
			}
			answer := r.want("ok", secret, c[0], "{"+body+"}")
			delete(answer, "notes")
			delete(answer, "existed")
			seen[i] = fmt.Sprint(answer, r.want("ok", secret, "ListAccounts", "{}"))
			r.Advance(time.Minute)
		}
		if covered[RemotePath+c[0]] = true; seen[0] != seen[1] {
			t.Errorf("%s:\n%s\n%s", c[0], seen[0], seen[1])
		}
	}
	for procedure, rule := range rules {
		if rule.scope != "" && rule.scope != token.Read && !covered[procedure] {
			t.Errorf("%s is not tried", procedure)
		}
	}
}

// A call that differs from the account in any field is no repetition (H26).
func TestDifferentCallIsNoRepetition(t *testing.T) {
	r := newRemote(t)
	secret := r.addToken(0, token.Scopes...)
	_, err := r.srv.c.Provision.Plans.SetPlan(t.Context(), "gold", func(*lookup.Plan) {})
	testkit.NoError(t, err)
	const password = `"password":"cGx1bS1rZXR0bGUtb3JiaXQtNDI="`
	const add = `{"address":"anna@example.org","customer":"1","paid_until":"2100-01-31",` + password + `}`
	r.want("ok", secret, "AddAccount", add)
	before := fmt.Sprint(r.want("ok", secret, "ListAccounts", "{}"))
	for _, change := range [][2]string{
		{"2100", "2101"},
		{`"paid_until":"2100-01-31",`, ""},
		{"}", `,"plan":"gold"}`},
		{"}", `,"quota_bytes":5}`},
		{"}", `,"quota_bytes":0}`},
		{"}", `,"quota_messages":5}`},
		{password, `"invite":true`},
	} {
		r.want("already_exists", secret, "AddAccount", strings.Replace(add, change[0], change[1], 1))
		r.want("ok", secret, "AddAccount", add)
	}
	// After one wrong password, the answers no longer show which is right.
	r.want("already_exists", secret, "AddAccount", strings.Replace(add, "cGx1", "eGx1", 1))
	r.want("already_exists", secret, "AddAccount", add)

	const late = `{"address":"anna@example.org","only_later":true,"paid_until":"2099-01-31"`
	r.want("ok", secret, "SetTerms", late+`,"customer":"1"}`)
	r.want("already_exists", secret, "SetTerms", late+`,"plan":"gold"}`)
	r.want("invalid_argument", secret, "SetTerms", `{"address":"anna@example.org","only_later":true,"plan":"gold"}`)
	r.want("invalid_argument", secret, "SetQuota", `{"address":"anna@example.org"}`)
	after := fmt.Sprint(r.want("ok", secret, "ListAccounts", "{}"))
	if after != before {
		t.Errorf("refused calls have changed the accounts:\n%s\n%s", before, after)
	}

	a := r.want("ok", secret, "SetTerms", `{"address":"anna@example.org","only_later":true,"paid_until":"2100-01-31","plan":"gold"}`)
	if a["plan"] != "gold" {
		t.Error("only_later has dropped the plan:", a)
	}
	a = r.want("ok", secret, "SetQuota", `{"address":"anna@example.org","quota_messages":5}`)
	if a["quotaBytes"] != "77" {
		t.Error("a limit that was not given has changed:", a)
	}
	const rename = `{"address":"anna@example.org","new_address":"berg@example.org"`
	r.want("ok", secret, "RenameAccount", rename+"}")
	r.want("already_exists", secret, "RenameAccount", rename+`,"remove_old":true}`)
}

// With undo_close = 0s, a token without the scope erase could once erase an account.
func TestCloseWithoutUndoTimeKeeps(t *testing.T) {
	r := newRemote(t)
	r.srv.c.Provision.Settings.Policy = nil
	secret := r.addToken(0, token.Read, token.Accounts)
	r.AddAccount("anna@example.org", "secret")
	const anna = `{"address":"anna@example.org"}`
	r.want("ok", secret, "CloseAccount", anna)
	for range 3 {
		r.Advance(1000 * time.Hour)
		_, err := sweep.New(r.srv.c.Provision, r.srv.c.Billing).Sweep(t.Context())
		testkit.NoError(t, err)
	}
	r.want("ok", secret, "ReopenAccount", anna)
}

func TestClosedAccountRefusesChanges(t *testing.T) {
	r := newRemote(t)
	secret := r.addToken(0, token.Scopes...)
	r.AddAccount("anna@example.org", "secret")
	const anna = `{"address":"anna@example.org"`
	r.want("ok", secret, "CloseAccount", anna+"}")
	for method, body := range map[string]string{
		"ResumeAccount": anna + "}",
		"ResetAccount":  anna + "}",
		"SetQuota":      anna + `,"quota_bytes":5}`,
		"RenameAccount": anna + `,"new_address":"berg@example.org"}`,
		"AddAddress":    `{"account":"anna@example.org","address":"a@example.org"}`,
	} {
		answer := r.want("failed_precondition", secret, method, body)
		if !strings.Contains(fmt.Sprint(answer["message"]), "altmail account reopen") {
			t.Errorf("%s: %v", method, answer)
		}
	}
	r.want("ok", secret, "ResetAccount", anna+`,"stolen":true}`)
	r.want("ok", secret, "SuspendAccount", anna+"}")
}

// A restore may have brought back a revoked token.
func TestTokensWaitForOpenLogins(t *testing.T) {
	r := newRemote(t)
	secret := r.addToken(0, token.Read)
	for reason, code := range map[string]string{"restore": "unavailable", "": "ok"} {
		err := commit.SetRecord(t.Context(), r.Commit, lookup.RecordLoginsClosed, reason)
		testkit.NoError(t, err)
		r.want(code, secret, "ListAccounts", "{}")
	}
}

func TestPauseStopsTokens(t *testing.T) {
	r := newRemote(t)
	secret := r.addToken(0, token.Scopes...)
	r.AddAccount("anna@example.org", "secret")
	err := r.srv.c.Provision.Closures.PauseErasure(t.Context())
	testkit.NoError(t, err)
	const anna = `{"address":"anna@example.org"`
	r.want("unavailable", secret, "CloseAccount", anna+`,"now":true}`)
	r.want("unavailable", secret, "CloseAccount", anna+"}")
	r.want("unavailable", secret, "SuspendAccount", anna+"}")
	r.want("unavailable", secret, "SetTerms", anna+`,"step":"closed"}`)
	r.want("ok", secret, "SetTerms", anna+`,"paid_until":"2100-01-31"}`)
}
