package main

import (
	"fmt"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/admin"
)

// mention matches "altmail" and the words after it, up to the end of the clause.
var mention = regexp.MustCompile(`\baltmail((?: (?:[\w%@=/$*{}\[\]-]|[.:]\w)+)+)`)

// formatLabels look like commands, but are parts of stored formats.
var formatLabels = []string{
	"altmail audit 1", "altmail backup members 1", "altmail backup objects 1", "altmail backup snapshot 1",
}

// findCommand returns the command that the first words name, and the other words.
func findCommand(n *kong.Node, words []string) (*kong.Node, []string) {
	for _, child := range n.Children {
		if len(words) > 0 && child.Name == words[0] {
			return findCommand(child, words[1:])
		}
	}
	return n, words
}

// listBadMentions returns the verbs, flags and settings that a text names and that do not exist.
func listBadMentions(root *kong.Node, text string) (bad []string) {
	text = strings.ReplaceAll(text, " altmail ", "\naltmail ") // one mention ends where the next begins
	for _, m := range mention.FindAllStringSubmatch(text, -1) {
		n, rest := findCommand(root, strings.Fields(m[1]))
		// Without a noun, it is a sentence about the program.
		if n == root || len(rest) == 0 || slices.Contains(formatLabels, m[0]) {
			continue
		}
		if err := checkMention(n, rest); err != nil {
			bad = append(bad, fmt.Sprintf("%s: %v", m[0], err))
		}
	}
	return bad
}

// checkMention checks the words that follow a command.
func checkMention(n *kong.Node, words []string) error {
	if n.DefaultCmd != nil {
		n = n.DefaultCmd
	}
	if !n.Leaf() {
		return fmt.Errorf("no verb of %s follows", n.Path())
	}
	for _, word := range words {
		name, _, _ := strings.Cut(word, "=")
		exists := slices.ContainsFunc(n.Flags, func(f *kong.Flag) bool { return "--"+f.Name == name })
		if strings.HasPrefix(name, "--") && name != "--help" && !exists {
			return fmt.Errorf("there is no flag %s", name)
		}
	}
	if n.Parent.Name == "config" && len(words) > 0 && settingKey.MatchString(words[0]) {
		_, err := config.FindSetting(words[0])
		return err
	}
	return nil
}

var settingKey = regexp.MustCompile(`^[a-z_]+\.\w+$`)

// joinStrings returns the string literals of a Go file on separate lines, or on the same line if
// they are concatenated.
func joinStrings(t *testing.T, source []byte) string {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), source, nil, 0)
	var text strings.Builder
	isInLine := false
	for {
		_, kind, literal := s.Scan()
		switch {
		case kind == token.EOF:
			return text.String()
		case kind == token.STRING:
			value, err := strconv.Unquote(literal)
			testkit.NoError(t, err)
			text.WriteString(value)
			isInLine = true
		case kind != token.ADD && isInLine:
			text.WriteByte('\n')
			isInLine = false
		}
	}
}

// TestMentionedCommandsExist checks the commands that messages, help texts and deploy name.
func TestMentionedCommandsExist(t *testing.T) {
	t.Parallel()
	root := kong.Must(&cli{}).Model.Node
	tree := os.DirFS("../..")
	checkFile := func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isSource := strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go")
		isText := strings.HasPrefix(path, "deploy/") || strings.HasSuffix(path, ".proto") || d.Name() == "examples.txt"
		if d.IsDir() || (!isSource && !isText) {
			return nil
		}
		b, err := fs.ReadFile(tree, path)
		if err != nil {
			return err
		}
		text := string(b)
		if isSource {
			text = joinStrings(t, b)
		}
		for _, bad := range listBadMentions(root, text) {
			t.Errorf("%s: %s", path, bad)
		}
		return nil
	}
	for _, folder := range []string{"cluster", "cmd/altmail", "deploy", "frontend", "mailstore"} {
		testkit.NoError(t, fs.WalkDir(tree, folder, checkFile))
	}
}

func TestBadMentionsAreFound(t *testing.T) {
	root := kong.Must(&cli{}).Model.Node
	for source, want := range map[string]int{
		`"altmail is up; run altmail queue list --done or altmail key rotate --no-wait"`: 0,
		`"run altmail queue " + "list"`:                  0,
		`"run altmail queue shuffle"`:                    1,
		`"run altmail account set %s " + "--colour red"`: 1,
		`"run altmail config set limits.colour red"`:     1,
	} {
		if got := listBadMentions(root, joinStrings(t, []byte(source))); len(got) != want {
			t.Errorf("%s: found %q, want %d", source, got, want)
		}
	}
}

func TestAuditVerbsAreCommands(t *testing.T) {
	root := kong.Must(&cli{}).Model.Node
	for _, verb := range admin.ListAuditVerbs() {
		if n, rest := findCommand(root, strings.Fields(verb)); !n.Leaf() || len(rest) > 0 {
			t.Errorf("the audit verb %q is no command", verb)
		}
	}
}
