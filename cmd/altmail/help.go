package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// helpGroups orders the commands on the first help screen. The rest share one line.
var helpGroups = []struct {
	title    string
	commands []string
}{
	{"Daily work", []string{
		"account", "address", "erasure", "plan", "billing", "domain", "queue", "route", "sieve", "session", "audit",
	}},
	{"Cluster", []string{"cluster", "config"}},
	{"Keys", []string{"key", "certificate", "token"}},
	{"Storage", []string{"backup", "bucket"}},
}

// helpCmd is any command line with --help.
type helpCmd struct{ ctx *kong.Context }

func (c helpCmd) Run(*env) error { return c.ctx.PrintUsage(false) }

// printHelp prints one screen for altmail itself, one line per verb for a noun,
// and all flags for a verb.
func printHelp(o kong.HelpOptions, ctx *kong.Context) error {
	if ctx.Selected() != nil {
		o.Compact = true
		return kong.DefaultHelpPrinter(o, ctx)
	}
	var b strings.Builder
	b.WriteString("Usage: altmail COMMAND [VERB] [FLAGS]    Details: altmail help COMMAND [VERB]\n")
	printed := map[*kong.Node]bool{}
	for _, g := range helpGroups {
		var nouns []*kong.Node
		for _, n := range ctx.Model.Children {
			if !n.Hidden && slices.Contains(g.commands, n.Name) {
				nouns = append(nouns, n)
				printed[n] = true
			}
		}
		writeGroup(&b, g.title, nouns)
	}
	var others []string
	for _, n := range ctx.Model.Children {
		if !n.Hidden && !printed[n] {
			others = append(others, n.Name)
		}
	}
	fmt.Fprintf(&b, "%-11s %s\n", "Other", strings.Join(others, " "))
	b.WriteString(`Exit codes: 0 done, 1 failed, 3 partly, 64 usage, 65 bad data, 67 no account,
69 no quorum or unreachable, 75 try again, 77 not allowed, 78 bad configuration
`)
	_, err := io.WriteString(ctx.Stdout, b.String())
	return err
}

// writeGroup writes each noun with its verbs. Two short ones share a line.
func writeGroup(b *strings.Builder, title string, nouns []*kong.Node) {
	const secondColumn = 43
	for i := 0; i < len(nouns); i++ {
		label := fmt.Sprintf("%-11s %-8s", title, nouns[i].Name)
		title = ""
		first := label + " " + summarizeCommand(nouns[i])
		if i+1 < len(nouns) && len(first) < secondColumn-2 {
			both := fmt.Sprintf("%-*s%-8s %s", secondColumn, first, nouns[i+1].Name, summarizeCommand(nouns[i+1]))
			if len(both) <= 80 {
				b.WriteString(both + "\n")
				i++
				continue
			}
		}
		writeWrapped(b, label, summarizeCommand(nouns[i]))
	}
}

// writeWrapped writes a label and a text in lines of 80 columns, indented by the label's width.
func writeWrapped(b *strings.Builder, label, text string) {
	line := label
	indent := strings.Repeat(" ", len(label))
	for word := range strings.FieldsSeq(text) {
		if len(line)+len(word) >= 80 {
			b.WriteString(line + "\n")
			line = indent
		}
		line += " " + word
	}
	b.WriteString(line + "\n")
}

// summarizeCommand returns the verbs of a command, or its help text if it has none.
func summarizeCommand(n *kong.Node) string {
	var verbs []string
	for _, v := range n.Children {
		if !v.Hidden {
			verbs = append(verbs, v.Name)
		}
	}
	if len(verbs) == 0 {
		return n.Help
	}
	return strings.Join(verbs, " ")
}

// synonyms maps commands that people know from other programs to ours.
var synonyms = map[string]string{
	"status":         "cluster status",
	"init":           "cluster init",
	"join":           "cluster join",
	"account invite": "account add --invite", "passwd": "account passwd", "restore": "backup restore",
	"user": "account", "user add": "account add", "user list": "account list", "user delete": "account close",
	"account delete": "account close", "account remove": "account close", "account create": "account add",
	"alias": "address", "alias add": "address add", "cluster remove": "cluster evict",
	"mailq": "queue list", "queue flush": "queue try", "queue remove": "queue delete",
}

// explainUsageError explains a command line that could not be parsed.
func explainUsageError(args []string, err error) string {
	if args[0] == "bench" {
		return "the benchmarks are a separate program: use altmail-bench"
	}
	for n := min(2, len(args)); n > 0; n-- {
		typed := strings.Join(args[:n], " ")
		if ours, ok := synonyms[typed]; ok {
			return fmt.Sprintf("unknown command %q; did you mean %q?", typed, ours)
		}
	}
	if flag, _, _ := strings.Cut(args[0], "="); flag == "--config" || flag == "--json" {
		return fmt.Sprintf("put %s after the command", flag)
	}
	return err.Error()
}
