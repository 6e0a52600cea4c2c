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

// source parses every Go file, with all build tags.
func source(t *testing.T) []*file {
	t.Helper()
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
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(out) < 50 {
		t.Fatalf("only %d Go files found; the root is not where it should be", len(out))
	}
	return out
}

// TestPackageComments: a package says what it is for, in one place.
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

// sleepers lists the tests that may sleep, with the reason: they use synctest's clock,
// poll a condition against a deadline, or test timing itself.
var sleepers = map[string]string{
	"bench/perf/load/backfill_test.go":         "simulates a slow server, and phases that are measured by time",
	"cluster/group/clock_test.go":              "synctest",
	"cluster/group/unreachable_test.go":        "counts calls in a stretch of time",
	"cluster/group/rounds_test.go":             "synctest",
	"cluster/member/leave_test.go":             "polls a condition",
	"cluster/transport/broken_test.go":         "simulates a slow link",
	"cluster/transport/transport_test.go":      "polls a condition",
	"cluster/node/node_test.go":                "polls a condition",
	"cmd/altmail/server/clock_faults_test.go":  "synctest",
	"cmd/altmail/server/upkeep/erase_test.go":  "synctest",
	"cmd/altmail/server/mailcert_test.go":      "synctest",
	"crypto/passwd/passwd_test.go":             "synctest",
	"frontend/admin/account_test.go":           "polls a condition",
	"frontend/session/auth/broadcast_test.go":  "synctest",
	"frontend/session/auth/throttle_test.go":   "synctest",
	"frontend/queue/stscache/stscache_test.go": "synctest",
	"frontend/smtp/directory_test.go":          "synctest",
	"frontend/smtp/fuzz_test.go":               "lets the server wait before the connection breaks",
	"frontend/smtp/helper_test.go":             "polls a condition",
	"frontend/smtp/limits_test.go":             "simulates a trickling client",
	"frontend/smtp/server_test.go":             "pauses between partial writes",
	"mailstore/body/damage_test.go":            "synctest",
	"mailstore/body/dead_test.go":              "synctest",
	"mailstore/body/ensure_test.go":            "synctest",
	"mailstore/body/erase_test.go":             "synctest",
	"mailstore/body/hook_test.go":              "polls a condition",
	"mailstore/body/peers_test.go":             "synctest",
	"mailstore/body/reclaim_test.go":           "synctest",
	"mailstore/commit/helpers_test.go":         "polls a condition",
	"mailstore/lookup/reader_test.go":          "synctest",
	"cluster/admission/gate_test.go":           "synctest",
	"mailstore/state/erase_test.go":            "polls a condition",
}

// TestNoSleep: a test that sleeps to wait is slow on a fast machine and wrong
// on a slow one.
func TestNoSleep(t *testing.T) {
	for _, f := range source(t) {
		if !f.test {
			continue
		}
		var at []string
		name := timePackage(f.tree)
		ast.Inspect(f.tree, func(n ast.Node) bool {
			if s, ok := n.(*ast.SelectorExpr); ok && s.Sel.Name == "Sleep" {
				if x, ok := s.X.(*ast.Ident); ok && x.Name == name {
					at = append(at, f.set.Position(s.Pos()).String())
				}
			}
			return true
		})
		why, listed := sleepers[f.path]
		switch {
		case len(at) > 0 && !listed:
			t.Errorf("sleeps: %s", strings.Join(at, ", "))
		case why == "synctest" && !slices.Contains(f.imports(), "testing/synctest"):
			t.Errorf("%s sleeps on the real clock", f.path)
		}
	}
	// Stale entries in sleepers are allowed, because tests move often.
}

// timePackage is the name a file knows package time by.
func timePackage(f *ast.File) string {
	for _, s := range f.Imports {
		if s.Path.Value == `"time"` && s.Name != nil {
			return s.Name.Name
		}
	}
	return "time"
}

func TestLicense(t *testing.T) {
	if b, err := os.ReadFile(filepath.Join(root, "LICENSE")); !bytes.Contains(b, []byte("MIT License")) {
		t.Errorf("LICENSE is not the MIT license: %v", err)
	}
}
