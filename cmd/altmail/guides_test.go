package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cluster/testkit"
)

// TestGuideCommandsParse checks the verbs and flags of every altmail command that
// a guide shows behind a prompt. The tests in bench/e2e/guides also run most of them.
func TestGuideCommandsParse(t *testing.T) {
	files, err := filepath.Glob("../../docs/*.md")
	testkit.NoError(t, err)
	command := regexp.MustCompile(`(?m)^\w*[#$] (?:.*(?: --|&&|[|;]) |go run \./cmd/|\./)?altmail (.*?)(?: [ <>|&#]|$)`)
	word := regexp.MustCompile(`"[^"]*"|'[^']*'|\S+`)
	continued := regexp.MustCompile(`\\\n *`)
	n := 0
	for _, file := range append(files, "../../README.md") {
		b, err := os.ReadFile(file)
		testkit.NoError(t, err)
		for _, m := range command.FindAllStringSubmatch(continued.ReplaceAllString(string(b), ""), -1) {
			n++
			args := word.FindAllString(m[1], -1)
			for i := range args {
				args[i] = strings.Trim(args[i], `"'`)
			}
			if _, err := parseArgs(kong.Must(&cli{}), args); err != nil && !strings.Contains(err.Error(), "no such file") {
				t.Errorf("%s: altmail %s: %v", file, m[1], err)
			}
		}
	}
	if n < 50 {
		t.Errorf("found only %d commands", n)
	}
}
