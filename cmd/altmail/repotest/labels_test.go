package repotest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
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
			b.WriteString(c.Text())
		}
		out[f.path] = b.String()
	}
	return out
}

// TestRuleLabels checks that docs/rules.md defines every label that a comment, schema
// or page cites.
func TestRuleLabels(t *testing.T) {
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
	if err != nil {
		t.Fatal(err)
	}
	label := regexp.MustCompile(`\b([HR]\d\d?|P1?\d)\b`) // P50 and P99 are percentiles
	for p, text := range texts {
		for _, l := range label.FindAllString(text, -1) {
			if !strings.Contains(texts["docs/rules.md"], "\n- **"+l+"** ") {
				t.Errorf("%s cites %s, which docs/rules.md does not define", p, l)
			}
		}
	}
}
