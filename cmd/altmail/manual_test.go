package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/manual"
)

// TestManualIsComplete finds every verb and flag in its man page and in both completion scripts.
func TestManualIsComplete(t *testing.T) {
	dir := t.TempDir()
	var bash, zsh, stderr strings.Builder
	if run(t.Context(), []string{"man", dir, "--date", "2026-01-02"}, nil, &stderr, &stderr) != exit.Done ||
		run(t.Context(), []string{"completion", "bash"}, nil, &bash, &stderr) != exit.Done ||
		run(t.Context(), []string{"completion", "zsh"}, nil, &zsh, &stderr) != exit.Done {
		t.Fatal(&stderr)
	}
	readPage := func(name string) string {
		b, err := os.ReadFile(filepath.Join(dir, name))
		testkit.NoError(t, err)
		return strings.ReplaceAll(string(b), `\-`, "-")
	}
	for _, verb := range kong.Must(&cli{}, kong.Name("altmail")).Model.Leaves(true) {
		page := readPage("man1/altmail-" + strings.Fields(verb.Path())[0] + ".1")
		for _, example := range manual.ListExamples(verb) {
			if !strings.Contains(page, strings.ReplaceAll(example, "'", `\(aq`)) {
				t.Errorf("the man page lacks the example %s", example)
			}
		}
		words := []string{verb.Name}
		for _, f := range verb.Flags {
			if !f.Hidden {
				words = append(words, "--"+f.Name)
			}
		}
		for _, word := range words {
			if !strings.Contains(page, word) || !strings.Contains(bash.String(), word) || !strings.Contains(zsh.String(), word) {
				t.Errorf("%s: %s is missing", verb.Path(), word)
			}
		}
	}
	for _, want := range []string{`message_size = \(aq50MiB\(aq`, "Largest message accepted.", "[outbound]", `"2026-01-02"`} {
		if !strings.Contains(readPage("man5/altmail.toml.5"), want) {
			t.Errorf("altmail.toml(5) lacks %s", want)
		}
	}
}

func TestReferences(t *testing.T) {
	root := kong.Must(&cli{}, kong.Name("altmail")).Model.Node
	for path, want := range map[string]string{
		"../../docs/reference/commands.md":   manual.FormatCommandReference(root),
		"../../docs/reference/settings.md":   manual.FormatSettingReference(),
		"../../docs/reference/conditions.md": manual.FormatConditionReference(condition.ListKinds()),
	} {
		got := testkit.ReadGolden(t, path, want)
		if got != want {
			t.Errorf("%s is stale; run go test ./cmd/altmail -run TestReferences -update", path)
		}
	}
}
