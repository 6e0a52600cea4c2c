package access

import (
	"encoding/json"
	"testing"
	"time"

	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Stored records depend on these bytes.
func TestRecordBytes(t *testing.T) {
	at, b := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC), []byte{1}
	for want, value := range map[string]any{
		`{"password":"AQ==","link":"l","expires":"2027-01-02T03:04:05Z","theft":3,"code":"AQ==","sessions":[{"hash":"AQ==","began":"2027-01-02T03:04:05Z","remote":"r","lock":"AQ=="}],` +
			`"totp":{"secret":"s","step":1,"tries":2,"since":"2027-01-02T03:04:05Z","usual":"r","usual_tries":3},"issuer":{"token":"t","invites":true}}`: record{
			b, "l", at, 3, b, []Session{{b, at, "r", b}}, factor{"s", 1, 2, at, "r", 3}, issuer{"t", true}, recovery{}},
		`{"recovery":{"address":"a","unconfirmed":"u","links":[{"purpose":"reset","hash":"AQ==","expires":"2027-01-02T03:04:05Z","theft":3}]}}`: record{
			Recovery: recovery{"a", "u", []mailedLink{{ToReset, b, at, 3}}}},
		`{"awaits_welcome":true}`: lookup.Terms{AwaitsWelcome: true},
		`{"time_zone":"UTC","blocked":["b"],"app_passwords_only":true}`: lookup.Preferences{
			TimeZone: "UTC", Blocked: []string{"b"}, AppPasswordsOnly: true},
		`{"mails":1,"since":"2027-01-02T03:04:05Z"}`: noticeCount{1, at},
		`[{"kind":"app","object":"n","to":"imap"}]`:  []commit.Grant{{Kind: commit.GrantApp, Object: "n", To: "imap"}},
		`{"recent":[{"protocol":"imap","remote":"r","app":"a","time":"2027-01-02T03:04:05Z"}],"apps":{"01":"2027-01-02T03:04:05Z"}}`: History{
			[]Login{{Client{"imap", "r", "a"}, at}}, map[string]time.Time{"01": at}},
		`{"scopes":["imap"],"public":"AQ==","lock":"AQ=="}`: lookup.AppPassword{Name: "n", Created: at, Scopes: []string{"imap"}, Public: b, Lock: b},
		`{"name":"n","hash":"AQ==","scopes":["read"],"created":"2027-01-02T03:04:05Z","expires":"2027-01-02T03:04:05Z"}`: token.Token{
			Name: "n", Hash: b, Scopes: []string{token.Read}, Created: at, Expires: at},
	} {
		if got, err := json.Marshal(value); err != nil || string(got) != want {
			t.Errorf("%s, %v", got, err)
		}
	}
}
