package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cluster/testkit"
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
	for _, noun := range kong.Must(&cli{}).Model.Children {
		if isListed := strings.Contains(out.String(), "  "+noun.Name+"  "); isListed == noun.Hidden {
			t.Errorf("%s: listed: %v, hidden: %v", noun.Name, isListed, noun.Hidden)
		}
	}
}

// TestExamples checks that the help of every verb has examples, and that the program accepts them.
func TestExamples(t *testing.T) {
	t.Parallel()
	var help strings.Builder
	p := kong.Must(&cli{}, kong.Name("altmail"), kong.Help(printHelp), kong.Writers(&help, &help))
	for _, node := range p.Model.Leaves(false) {
		help.Reset()
		v, err := parseArgs(p, append(strings.Fields(node.Path()), "--help"))
		testkit.NoError(t, err)
		testkit.NoError(t, runVerb(nil, v))
		_, examples, _ := strings.Cut(help.String(), "\nExamples:\n")
		if !strings.Contains(examples, node.FullPath()) {
			t.Errorf("%s has no example; add one to manual/examples.txt", node.Path())
			continue
		}
		for example := range strings.Lines(examples) {
			for _, f := range node.Flags {
				f.Set = false // kong remembers it from the example before
			}
			if err := checkExample(p, example); err != nil {
				t.Errorf("%s: %v", strings.TrimSpace(example), err)
			}
		}
	}
}

var shellWord = regexp.MustCompile(`'[^']*'|\S+`)

// checkExample returns the usage error of a command line, if it has one.
func checkExample(p *kong.Kong, line string) error {
	var args []string
	for _, word := range shellWord.FindAllString(line, -1)[1:] {
		if word == "<" || word == ">" {
			break
		}
		args = append(args, strings.Trim(word, "'"))
	}
	v, err := parseArgs(p, args)
	if err != nil {
		return err
	}
	if checker, ok := v.(usageChecker); ok {
		return checker.checkUsage()
	}
	return nil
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
