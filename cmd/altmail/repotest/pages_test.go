package repotest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

var (
	codeBlock = regexp.MustCompile("(?ms)^```.*?^```")
	heading   = regexp.MustCompile(`(?m)^#+ (.*)`)
	link      = regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`)
	// repoPath matches a path from the root of the repository in a code span.
	repoPath = regexp.MustCompile("`(?:\\./)?((?:\\.ci|bench|cluster|cmd|crypto|deploy|docs|findings|frontend|mailstore)/[\\w./-]+)`")
	// localPath matches a file that a section of a format page names below its package.
	localPath      = regexp.MustCompile("`((?:\\.\\./|testdata/)[\\w./*-]+|[\\w/]+\\.go)`")
	sectionPackage = regexp.MustCompile("(?m)^Package `([\\w/]+)`")
	pageName       = regexp.MustCompile(`[\w./-]*\w\.md\b`)
	testName       = regexp.MustCompile("`((?:Test|Fuzz)[A-Z]\\w*)(…?)`")
)

// readPages returns the Markdown pages outside testdata, by path.
func readPages(t *testing.T) map[string]string {
	t.Helper()
	pages, tree := map[string]string{}, os.DirFS(root)
	err := fs.WalkDir(tree, ".", func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "testdata" || d.Name() == ".git"):
			return fs.SkipDir
		case path.Ext(p) != ".md":
			return nil
		}
		b, err := fs.ReadFile(tree, p)
		pages[p] = string(b)
		return err
	})
	testkit.NoError(t, err)
	return pages
}

// pathExists reports whether a path or glob pattern below the root matches a file.
func pathExists(pattern string) bool {
	found, err := fs.Glob(os.DirFS(root), path.Clean(pattern))
	return err == nil && len(found) > 0
}

// hasAnchor reports whether a heading of the page has the anchor, as GitHub derives it.
func hasAnchor(page, anchor string) bool {
	punctuation := regexp.MustCompile(`[^\w -]`)
	for _, m := range heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(page, ""), -1) {
		if strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor {
			return true
		}
	}
	return false
}

// findBroken returns the links and paths of one page that lead nowhere.
func findBroken(pages map[string]string, name string) (broken []string) {
	text := codeBlock.ReplaceAllString(pages[name], "")
	for _, m := range link.FindAllStringSubmatch(text, -1) {
		target := name
		if m[1] != "" {
			target = path.Join(path.Dir(name), m[1])
		}
		if !pathExists(target) || m[2] != "" && !hasAnchor(pages[target], m[2]) {
			broken = append(broken, m[0])
		}
	}
	for _, m := range repoPath.FindAllStringSubmatch(text, -1) {
		if !pathExists(m[1]) {
			broken = append(broken, m[0])
		}
	}
	for section := range strings.SplitSeq(text, "\n## ") {
		pkg := sectionPackage.FindStringSubmatch(section)
		for _, m := range localPath.FindAllStringSubmatch(section, -1) {
			if !pathExists(m[1]) && (pkg == nil || !pathExists(pkg[1]+"/"+m[1])) {
				broken = append(broken, m[0])
			}
		}
	}
	return broken
}

// TestLinks checks the links, anchors, paths and test names in the pages.
func TestLinks(t *testing.T) {
	var tests strings.Builder
	for _, f := range source(t) {
		if f.test {
			tests.Write(f.text)
		}
	}
	pages := readPages(t)
	for name, text := range pages {
		for _, b := range findBroken(pages, name) {
			t.Errorf("%s: %s leads nowhere", name, b)
		}
		for _, m := range testName.FindAllStringSubmatch(text, -1) {
			if want := "func " + m[1]; !strings.Contains(tests.String(), want+"(") && (m[2] == "" || !strings.Contains(tests.String(), want)) {
				t.Errorf("%s: there is no test %s", name, m[1])
			}
		}
	}
}

func TestBrokenLinksAreFound(t *testing.T) {
	for text, want := range map[string]int{
		"# A, b\n[x](#a-b) [x](../README.md) [x](https://example.org/x) `cmd/altmail`": 0,
		"# A\n[x](#b) [x](../README.md#b) [x](none.md) `cmd/none`":                     4,
		"\n## A\nPackage `cluster/group`: `testdata/*.txt` `testdata/none` `none.go`":  2,
	} {
		if got := findBroken(map[string]string{"docs/rules.md": text}, "docs/rules.md"); len(got) != want {
			t.Errorf("%q: found %q, want %d", text, got, want)
		}
	}
}

// TestPagesNamedInCode checks that comments and messages name only pages that exist.
func TestPagesNamedInCode(t *testing.T) {
	for _, f := range source(t) {
		if f.test {
			continue
		}
		for _, name := range pageName.FindAllString(string(f.text), -1) {
			if name != "report.md" && !pathExists(name) { // a benchmark writes report.md
				t.Errorf("%s names %s, which is no path from the root", f.path, name)
			}
		}
	}
}
