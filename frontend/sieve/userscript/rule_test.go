package userscript

import (
	"encoding/base64"
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/sieve"
)

var sampleRules = Rules{Script: "main", List: []Rule{
	{Field: "sender", Text: "@example.net", Folder: "INBOX", Flag: true},
	{Field: "recipient", Text: "shops@", Forward: "bo@example.net"},
	{Field: "subject", Text: `"å" \ <b>`, Read: true},
	{Field: "list", Text: "news", Folder: "Lists/News"},
	{Field: "sender", Text: "räv.example", ASCII: "xn--rv-via.example", Flag: true},
}}

// With other bytes, all stored rules would count as their users' own scripts.
func TestRulesBytes(t *testing.T) {
	testkit.CheckGolden(t, "testdata/rules.sieve", sampleRules.formatScript())
}

// folderHost is an account that can create every folder.
type folderHost struct{ sieve.Host }

func (folderHost) Mailbox(name string) (sieve.Mailbox, error) { return sieve.Mailbox{Name: name}, nil }

// FuzzRule: a rule is refused, or its script matches its text, names its folder, and does nothing else.
func FuzzRule(f *testing.F) {
	for _, seed := range []string{"Å", `" { redirect "a@example.net"; } #`, `\`, "${hex:22}", "%s", "a\r\ndiscard;", "*", "\u2028"} {
		f.Add(seed, seed)
	}
	f.Fuzz(func(t *testing.T, text, folder string) {
		rule := Rule{Field: "recipient", Text: text, Folder: folder}
		if rule.checkFields() != nil {
			return
		}
		src := Rules{List: []Rule{rule}}.formatScript()
		if parsed, _ := parseRules(src); !slices.Equal(parsed.List, []Rule{rule}) {
			t.Fatalf("the rule is lost in:\n%s", src)
		}
		script, err := sieve.Compile(src)
		if err != nil || script.Sends() {
			t.Fatalf("error %v in:\n%s", err, src)
		}
		header := "To: =?utf-8?b?" + base64.StdEncoding.EncodeToString([]byte("<"+text+">")) + "?=\r\n\r\n"
		out, err := script.Run(&sieve.Input{Host: folderHost{}, Raw: []byte(header), Budget: sieve.MaxCost})
		if err != nil || len(out.Stores) != 1 || out.Stores[0].Mailbox != folder {
			t.Fatalf("%+v and error %v from:\n%s", out, err, src)
		}
	})
}

// FuzzParseRules: a script that the page shows as rules sends mail only if one of them says so.
func FuzzParseRules(f *testing.F) {
	f.Add(sampleRules.formatScript())
	f.Add(append(Rules{}.formatScript(), `redirect "a@example.net";`...))
	f.Fuzz(func(t *testing.T, src []byte) {
		parsed, ok := parseRules(src)
		script, err := sieve.Compile(src)
		forwards := slices.ContainsFunc(parsed.List, func(r Rule) bool { return r.Forward != "" })
		if ok && err == nil && script.Sends() != forwards {
			t.Fatalf("%+v from:\n%s", parsed, src)
		}
	})
}
