// Package manual generates man pages, references and shell completion from the model of the
// command line and the tags of the configuration.
package manual

import (
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cmd/altmail/config"
)

// listChildren returns the commands directly below n that are not hidden.
func listChildren(n *kong.Node) []*kong.Node {
	return slices.DeleteFunc(slices.Clone(n.Children), func(c *kong.Node) bool { return c.Hidden })
}

// listNodes returns n and all commands below it that are not hidden.
func listNodes(n *kong.Node) []*kong.Node {
	out := []*kong.Node{n}
	for _, c := range listChildren(n) {
		out = append(out, listNodes(c)...)
	}
	return out
}

// listFlags returns a command's own and inherited flags, without those of the program.
func listFlags(n *kong.Node) (out []*kong.Flag) {
	for ; n.Parent != nil; n = n.Parent {
		out = append(out, n.Flags...)
	}
	return slices.DeleteFunc(out, func(f *kong.Flag) bool { return f.Hidden })
}

// formatPath returns the words that select a command, beginning with the program's name.
func formatPath(n *kong.Node) string {
	if n.Parent == nil {
		return n.Name
	}
	return formatPath(n.Parent) + " " + n.Name
}

// listVerbs returns the commands at or below n that can run.
func listVerbs(n *kong.Node) []*kong.Node {
	return slices.DeleteFunc(listNodes(n), func(n *kong.Node) bool { return !n.Leaf() })
}

// listSettings returns the settings for operators, in the order of the file.
func listSettings() []config.Setting {
	return slices.DeleteFunc(slices.Clone(config.ListSettings()), func(s config.Setting) bool { return s.Internal })
}

// formatFlag returns a flag with its value, and with its negative form if it has one.
func formatFlag(f *kong.Flag) string {
	if f.Tag.Negatable != "" {
		return f.String() + ", --no-" + f.Name
	}
	return f.String()
}

// The man pages and the references share these texts.
const (
	aboutCommands = "Most commands call the node on this host, and need root or the user altmail. " +
		"Results go to standard output, and all else to standard error."
	aboutValues = "A size is a whole number with a unit, such as 500MB or 2GiB. " +
		"A duration has the units ms, s, m, h and d, as in 90s, 7d or 1d12h."
	aboutPeriods = "The flags --since and --until include the day or second that they name. A day is in UTC."
)

// exitCodes lists each exit code with its meaning.
var exitCodes = []struct{ code, meaning string }{
	{"0", "done"},
	{"1", "failed"},
	{"3", "partly done, or the status has problems"},
	{"64", "usage"},
	{"65", "bad data"},
	{"67", "no such account"},
	{"69", "no quorum, or unreachable"},
	{"75", "try again"},
	{"77", "not allowed"},
	{"78", "bad configuration"},
}

// page is a man page in the language of man(7).
type page struct{ strings.Builder }

// roffNames replaces the escapes of ASCII characters by their names in roff.
var roffNames = strings.NewReplacer(
	`\[u005C]`, `\e`,
	`\[u0022]`, `\(dq`,
	`\[u0027]`, `\(aq`,
	`\[u0060]`, `\(ga`,
	`\[u005E]`, `\(ha`,
	`\[u007E]`, `\(ti`,
)

// escapeRoff returns text as one line that roff prints as it is.
func escapeRoff(text string) string {
	var b strings.Builder
	b.WriteString(`\&`)
	for _, r := range strings.Join(strings.Fields(text), " ") {
		switch {
		case r == '-':
			b.WriteString(`\-`)
		case r > '~' || strings.ContainsRune("\\\"'`^~", r):
			fmt.Fprintf(&b, `\[u%04X]`, r)
		default:
			b.WriteRune(r)
		}
	}
	return roffNames.Replace(b.String())
}

func (p *page) addHeading(macro, title string) {
	fmt.Fprintf(p, ".%s \"%s\"\n", macro, escapeRoff(title))
}

func (p *page) addText(text string) {
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		if paragraph != "" {
			fmt.Fprintf(p, ".PP\n%s\n", escapeRoff(paragraph))
		}
	}
}

func (p *page) addItem(term, text string) {
	fmt.Fprintf(p, ".TP\n\\fB%s\\fR\n%s\n", escapeRoff(term), escapeRoff(text))
}

func formatUsage(n *kong.Node) string {
	words := []string{formatPath(n)}
	flags := listFlags(n)
	for _, f := range flags {
		if f.Required && len(f.Xor) == 0 { // of alternatives, no single one is required
			words = append(words, f.Summary())
		}
	}
	if slices.ContainsFunc(flags, func(f *kong.Flag) bool { return !f.Required }) {
		words = append(words, "[flags]")
	}
	for _, a := range n.Positional {
		words = append(words, a.Summary())
	}
	return strings.Join(words, " ")
}

func (p *page) addNoun(noun *kong.Node) {
	verbs := listVerbs(noun)
	p.addHeading("SH", "SYNOPSIS")
	for _, v := range verbs {
		p.addText(formatUsage(v))
	}
	p.addHeading("SH", "DESCRIPTION")
	for _, v := range verbs {
		if v != noun {
			p.addHeading("SS", formatPath(v))
		}
		p.addText(v.Help + "\n\n" + v.Detail)
		for _, a := range v.Positional {
			p.addItem(a.Summary(), a.Help)
		}
		for _, f := range listFlags(v) {
			p.addItem(formatFlag(f), f.Help)
		}
		p.addText("Examples:")
		for _, example := range ListExamples(v) {
			fmt.Fprintf(p, ".IP\n%s\n", escapeRoff(example))
		}
	}
}

func (p *page) addOverview(root *kong.Node) {
	p.addHeading("SH", "SYNOPSIS")
	p.addText("altmail COMMAND [VERB] [FLAGS]\n\naltmail help COMMAND [VERB]\n\naltmail --version")
	p.addHeading("SH", "DESCRIPTION")
	p.addText("altmail is a mail server whose nodes hold every mailbox together, encrypted and replicated. " +
		aboutCommands)
	p.addText(aboutValues + " " + aboutPeriods)
	p.addHeading("SH", "COMMANDS")
	for _, n := range listChildren(root) {
		p.addItem("altmail-"+n.Name+"(1)", n.Help)
	}
	p.addHeading("SH", "EXIT STATUS")
	for _, e := range exitCodes {
		p.addItem(e.code, e.meaning)
	}
	p.addHeading("SH", "FILES")
	p.addItem("/etc/altmail/altmail.toml", "The node's configuration.")
	p.addItem("/etc/altmail/unlock.key", "The key that decrypts the node's data.")
	p.addItem("/var/lib/altmail", "The node's data.")
}

func (p *page) addSettings() {
	p.addHeading("SH", "DESCRIPTION")
	p.addText("/etc/altmail/altmail.toml configures a node. It is a TOML file, and unknown keys are errors. " +
		"Run altmail config check after a change, and restart the node. " +
		"The keys marked (cluster) are changed for all nodes by altmail config set; " +
		"in this file they override that. " + aboutValues)
	p.addHeading("SH", "SETTINGS")
	p.addText("Each key is shown with its default.")
	defaults := config.Default()
	current := ""
	for _, s := range listSettings() {
		section, name := s.SplitKey()
		if section != current {
			current = section
			p.addHeading("SS", "["+section+"]")
			p.addText(s.SectionComment)
		}
		if s.Shared {
			s.Comment += " (cluster)"
		}
		p.addItem(name+" = "+defaults.Get(s), s.Comment)
	}
}

// FormatPages returns altmail(1), a page for each noun and altmail.toml(5), by their paths
// below a man directory. The date has the form 2006-01-02.
func FormatPages(root *kong.Node, version, date string) map[string]string {
	pages := map[string]*page{}
	begin := func(name, section, summary string) *page {
		p := &page{}
		fmt.Fprintf(p, ".TH %s %s %q \"altmail %s\" \"altmail manual\"\n.nh\n.ad l\n.SH NAME\n%s \\- %s\n",
			strings.ToUpper(name), section, date, version, name, strings.TrimPrefix(escapeRoff(strings.TrimSuffix(summary, ".")), `\&`))
		pages["man"+section+"/"+name+"."+section] = p
		return p
	}
	begin("altmail", "1", "run and operate a replicated mail server").addOverview(root)
	for _, n := range listChildren(root) {
		begin("altmail-"+n.Name, "1", n.Help).addNoun(n)
	}
	begin("altmail.toml", "5", "configuration of an altmail node").addSettings()
	out := map[string]string{}
	for path, p := range pages {
		p.addHeading("SH", "SEE ALSO")
		p.addText("altmail(1), altmail.toml(5), and the guides in /usr/share/doc/altmail/docs")
		out[path] = p.String()
	}
	return out
}
