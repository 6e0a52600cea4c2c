package main

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/rogpeppe/go-internal/testscript"

	"altmail.se/altmail/cmd/altmail/exit"
)

func TestEveryVerbHasJSON(t *testing.T) {
	without := []string{"serve", "sendmail", "completion", "man"}
	for _, verb := range kong.Must(&cli{}).Model.Leaves(false) {
		has := slices.ContainsFunc(verb.Flags, func(f *kong.Flag) bool { return f.Name == "json" })
		if has == slices.Contains(without, verb.Path()) {
			t.Errorf("%s: has --json: %v", verb.Path(), has)
		}
	}
}

// camelCaseKey matches the key of a Go field that lacks its tag.
var camelCaseKey = regexp.MustCompile(`"[a-z]*[A-Z][A-Za-z]*": ?`)

// checkJSON fails a script unless a command with --json that was done, fully or partly, has
// printed exactly one JSON value, with keys in snake case.
func checkJSON(ts *testscript.TestScript, code int, args []string) {
	if !slices.Contains(args, "--json") || code != exit.Done && code != exit.Partly {
		return
	}
	out := ts.ReadFile("stdout")
	if !json.Valid([]byte(out)) || strings.TrimSpace(out) == "null" {
		ts.Fatalf("standard output is not one JSON value")
	}
	if key := camelCaseKey.FindString(out); key != "" {
		ts.Fatalf("the key %s is not in snake case", key)
	}
}
