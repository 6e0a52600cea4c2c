package repotest

import (
	"go/ast"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// labelPattern matches the label of a promise, rule or guard. P50 and P99 are percentiles.
const labelPattern = `\b(?:[GHOR]\d\d?|P1?\d)\b`

var (
	label = regexp.MustCompile(labelPattern)
	// definition matches a label with a name of at least three words, in a list or a table.
	definition = regexp.MustCompile(`(?m)^[-|] \*\*(` + labelPattern + `)\. (?:[^\s*]+ ){2,}[^\s*]+\.\*\*`)
	// citation matches labels in parentheses, with the text before them back to the previous ones.
	citation = regexp.MustCompile(`(?s)(.*?)\((` + labelPattern + `(?:,\s+` + labelPattern + `)*)\)`)
	// sentenceEnd matches the end of a sentence, a paragraph or a cell of a table.
	sentenceEnd = regexp.MustCompile(`\.\s|\n\n|\|`)
)

// comments returns the comment text of each handwritten Go file, by path.
func comments(t *testing.T) map[string]string {
	out := map[string]string{}
	for _, f := range source(t) {
		if f.generated() {
			continue
		}
		var b strings.Builder
		for _, c := range f.tree.Comments {
			b.WriteString(c.Text() + "\n")
		}
		out[f.path] = b.String()
	}
	return out
}

// readProse returns the comments of the Go files, the schemas and the pages, by path.
func readProse(t *testing.T) map[string]string {
	t.Helper()
	texts, tree := comments(t), os.DirFS(root)
	err := fs.WalkDir(tree, ".", func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && (d.Name() == "testdata" || d.Name() == ".git") {
			return fs.SkipDir
		}
		if ext := path.Ext(p); ext != ".md" && ext != ".proto" {
			return nil
		}
		b, err := fs.ReadFile(tree, p)
		texts[p] = string(b)
		return err
	})
	testkit.NoError(t, err)
	return texts
}

// TestRuleLabels checks that every label is defined once, with a name.
func TestRuleLabels(t *testing.T) {
	texts := readProse(t)
	named := map[string]bool{}
	for _, page := range []string{"docs/rules.md", "docs/design/raft-guards.md"} {
		for _, m := range definition.FindAllStringSubmatch(texts[page], -1) {
			if named[m[1]] {
				t.Errorf("%s defines %s a second time", page, m[1])
			}
			named[m[1]] = true
		}
	}
	for p, text := range texts {
		for _, l := range label.FindAllString(text, -1) {
			if !named[l] {
				t.Errorf("%s has the label %s, which is not defined with a name; see docs/rules.md", p, l)
			}
		}
	}
}

// findBareLabels returns the labels that are not in parentheses, or that follow less than two
// words of their sentence. Only a reader can judge whether the words state the rule.
func findBareLabels(text string) []string {
	if !label.MatchString(text) {
		return nil
	}
	text = definition.ReplaceAllString(text, "")
	bare := label.FindAllString(citation.ReplaceAllString(text, "$1"), -1)
	for _, m := range citation.FindAllStringSubmatch(text, -1) {
		sentences := sentenceEnd.Split(m[1], -1)
		if len(strings.Fields(sentences[len(sentences)-1])) < 2 {
			bare = append(bare, m[2])
		}
	}
	return bare
}

func TestLabelsFollowWords(t *testing.T) {
	for p, text := range readProse(t) {
		for _, l := range findBareLabels(text) {
			t.Errorf("%s: say the rule in words, and put (%s) after them", p, l)
		}
	}
}

func TestBareLabelsAreFound(t *testing.T) {
	for text, want := range map[string]int{
		"Negative answers need a read index (H8).":      0,
		"They need a read index\n(H7,\nH8). P99 rises.": 0,
		"- **R3. An install empties the log.** More.":   0,
		"- **R3** It has no name.":                      1,
		"See R9.":                                       1,
		"R9: it passes because of H2.":                  2,
		"It passes the gate (rule R9).":                 1,
		"It passes the gate. See (G12).":                1,
		"another comment\n\n(O8)":                       1,
	} {
		if got := findBareLabels(text); len(got) != want {
			t.Errorf("%q: found %q, want %d", text, got, want)
		}
	}
}

// TestMessagesHaveNoLabels checks the strings of the programs, including the help in struct tags.
// A label means nothing to an operator.
func TestMessagesHaveNoLabels(t *testing.T) {
	for _, f := range source(t) {
		if f.test || f.generated() {
			continue
		}
		for node := range ast.Preorder(f.tree) {
			literal, ok := node.(*ast.BasicLit)
			if ok && label.MatchString(literal.Value) {
				t.Errorf("%s: a string has the label %s", f.set.Position(literal.Pos()), label.FindString(literal.Value))
			}
		}
	}
}
