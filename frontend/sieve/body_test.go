package sieve_test

import (
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/sieve"
)

// :text and extracttext see what a reader sees. :raw and :content do not (RFC 5173 section 5).
func TestBodyTransforms(t *testing.T) {
	const (
		wrapped = "Content-Type: text/plain\n\nthe old\nhar\u00adbour\n> at\n> noon"
		delsp   = "Content-Type: text/plain; format=flowed; delsp=yes\n\nfak \ntura"
		page    = "Content-Type: text/html\n\n<title>Bill<p><b>r\xe4k</b>ning<p>5&nbsp;kr<style>p {}</style>"
	)
	for _, c := range []struct {
		message, test string
		want          bool
	}{
		{wrapped, `body :contains "old harbour at noon"`, true},
		{wrapped, "body :contains \"old\r\nhar\u00adbour\"", true},
		{wrapped, `body :contains "> at"`, true},
		{wrapped, `body :count "eq" "1"`, true},
		{wrapped, `body :raw :contains "old har"`, false},
		{wrapped, `body :content "text" :contains "old har"`, false},
		{delsp, `body :text :is "faktura"`, true},
		{delsp, `body :text :contains "fak "`, true},
		{delsp, `body :content "text" :contains "faktura"`, false},
		{delsp, `string :is "${text}" "faktura"`, true},
		{page, `body :is "Bill räkning 5 kr"`, true},
		{page, `body :contains "{}"`, false},
		{page, `body :content "text/html" :contains "<b>räk</b>"`, true},
		{page, `body :raw :contains "räk"`, false},
		{page, `string :contains "${text}" "räkning"`, true},
	} {
		script, err := sieve.Compile([]byte(`
			require ["body", "fileinto", "relational", "variables", "foreverypart", "extracttext"];
			foreverypart { extracttext "text"; }
			if ` + c.test + ` { fileinto "yes"; }`))
		testkit.NoError(t, err)
		a := newAccount(nil, "yes")
		actions := a.deliver(t, script, a.input("sender@remote.example", "user@example.org", c.message), false)
		if got := slices.Contains(actions, "in yes"); got != c.want {
			t.Errorf("%s on %q: got %v", c.test, c.message, got)
		}
	}
}
