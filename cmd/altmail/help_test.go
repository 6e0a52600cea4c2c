package main

import (
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cmd/altmail/exit"
)

func TestHelpFitsOneScreen(t *testing.T) {
	var out strings.Builder
	if code := run(t.Context(), nil, nil, &out, &out); code != exit.Done {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	if n := strings.Count(out.String(), "\n"); n > 24 {
		t.Errorf("%d lines:\n%s", n, &out)
	}
	for line := range strings.SplitSeq(out.String(), "\n") {
		if len(line) > 80 {
			t.Errorf("too long: %s", line)
		}
	}
	for _, verb := range kong.Must(&cli{}).Model.Leaves(true) {
		for verb.Depth() > 1 { // the help of a group such as account app-password lists its verbs
			verb = verb.Parent
		}
		if !strings.Contains(out.String(), " "+verb.Name) {
			t.Errorf("%s is not listed", verb.Path())
		}
	}
}

// TestOnlyVerbsRun: parse runs the selected verb alone, never the nouns above it.
func TestOnlyVerbsRun(t *testing.T) {
	for nodes := kong.Must(&cli{}).Model.Children; len(nodes) > 0; {
		n := nodes[0]
		nodes = append(nodes[1:], n.Children...)
		if runs := isVerb(n.Target.Addr().Interface()); runs != n.Leaf() {
			t.Errorf("%s: has Run: %v, is a verb: %v", n.Path(), runs, n.Leaf())
		}
	}
}
