package repotest

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

const (
	module = "altmail.se/altmail"
	root   = "../../.."
)

// roots lists all top-level folders that hold code.
var roots = []string{"bench", "cluster", "cmd", "crypto", "deploy", "frontend", "mailstore"}

// file is one Go file of the module.
type file struct {
	path string // below the module's root
	pkg  string // its folder
	test bool
	text []byte
	set  *token.FileSet
	tree *ast.File
}

func (f *file) generated() bool { return ast.IsGenerated(f.tree) }

func (f *file) imports() []string {
	var out []string
	for _, s := range f.tree.Imports {
		p, err := strconv.Unquote(s.Path.Value)
		if err != nil {
			p = s.Path.Value
		}
		out = append(out, p)
	}
	return out
}

// parsed keeps the result of source for the next test. These tests do not run in parallel.
var parsed []*file

// source parses every Go file, with all build tags.
func source(t *testing.T) []*file {
	t.Helper()
	if parsed != nil {
		return parsed
	}
	var out []*file
	for _, folder := range roots {
		err := filepath.WalkDir(filepath.Join(root, folder), func(p string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			if d.IsDir() {
				if n := d.Name(); n == "testdata" || strings.HasPrefix(n, ".") || strings.HasPrefix(n, "_") {
					return fs.SkipDir
				}
				return nil
			}
			if !strings.HasSuffix(p, ".go") {
				return nil
			}
			text, err := os.ReadFile(p)
			if err != nil {
				return err
			}
			rel, err := filepath.Rel(root, p)
			if err != nil {
				return err
			}
			rel = filepath.ToSlash(rel)
			set := token.NewFileSet()
			tree, err := parser.ParseFile(set, rel, text, parser.ParseComments|parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			out = append(out, &file{
				path: rel, pkg: path.Dir(rel), test: strings.HasSuffix(rel, "_test.go"),
				text: text, set: set, tree: tree,
			})
			return nil
		})
		testkit.NoError(t, err)
	}
	if len(out) < 50 {
		t.Fatalf("only %d Go files found; the root is not where it should be", len(out))
	}
	parsed = out
	return out
}

// TestPackageComments checks that a package says what it is for, in one place.
func TestPackageComments(t *testing.T) {
	docs := map[string][]string{}
	written := map[string]bool{}
	for _, f := range source(t) {
		if f.test || f.generated() {
			continue
		}
		written[f.pkg] = true
		if f.tree.Doc != nil && strings.TrimSpace(f.tree.Doc.Text()) != "" {
			docs[f.pkg] = append(docs[f.pkg], f.path)
		}
	}
	for _, pkg := range slices.Sorted(maps.Keys(written)) {
		switch d := docs[pkg]; len(d) {
		case 0:
			t.Errorf("%s has no package comment", pkg)
		case 1:
		default:
			t.Errorf("%s has %d package comments: %s", pkg, len(d), strings.Join(d, ", "))
		}
	}
}

func TestLicense(t *testing.T) {
	if b, err := os.ReadFile(filepath.Join(root, "LICENSE")); !bytes.Contains(b, []byte("MIT License")) {
		t.Errorf("LICENSE is not the MIT license: %v", err)
	}
}
