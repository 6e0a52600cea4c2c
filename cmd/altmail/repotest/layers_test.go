package repotest

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// layerPage has the table of packages.
const layerPage = "docs/development/packages.md"

// layers maps each folder in the table of packages to the number of its row.
type layers map[string]int

func readLayers(t *testing.T) layers {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, layerPage))
	testkit.NoError(t, err)
	_, rest, found := strings.Cut(string(text), "| folder | purpose |\n|---|---|\n")
	if !found {
		t.Fatal(layerPage + " has no table of packages")
	}
	table, _, _ := strings.Cut(rest, "\n\n")
	l := layers{}
	for row, line := range strings.Split(table, "\n") {
		cell, _, _ := strings.Cut(strings.TrimPrefix(line, "|"), "|")
		for name := range strings.SplitSeq(cell, ",") {
			folder := strings.Trim(name, " `")
			if _, err := os.Stat(filepath.Join(root, folder)); err != nil {
				t.Errorf("the table of packages names a missing folder: %v", err)
			}
			if _, repeated := l[folder]; repeated {
				t.Errorf("the table of packages names %s twice", folder)
			}
			l[folder] = row
		}
	}
	return l
}

// findFolder returns the nearest folder of the table that contains a package, or "".
func (l layers) findFolder(pkg string) string {
	for ; pkg != "."; pkg = path.Dir(pkg) {
		if _, listed := l[pkg]; listed {
			return pkg
		}
	}
	return ""
}

// allowsImport reports whether one package of this module may import another.
func (l layers) allowsImport(from, to string) bool {
	upper := l.findFolder(from)
	lower := l.findFolder(to)
	if upper == "" || lower == "" {
		return false
	}
	return upper == lower || l[upper] < l[lower]
}

// An order of all folders leaves no room for a cycle between them.
func TestImportsPointDownTheTable(t *testing.T) {
	l := readLayers(t)
	for _, f := range source(t) {
		isTool := in("bench/...", f.pkg) || in("cmd/altmail-bench/...", f.pkg) || in("deploy/...", f.pkg)
		if f.test || isTool {
			continue
		}
		if l.findFolder(f.pkg) == "" {
			t.Errorf("%s is in no folder of the table in %s", f.path, layerPage)
			continue
		}
		for _, imported := range f.imports() {
			to, isOurs := strings.CutPrefix(imported, module+"/")
			if isOurs && !l.allowsImport(f.pkg, to) {
				t.Errorf("%s imports %s, which is not below it in the table in %s", f.path, to, layerPage)
			}
		}
	}
}

func TestTableForbidsOtherImports(t *testing.T) {
	l := readLayers(t)
	for name, c := range map[string]struct{ from, to string }{
		"upwards":                 {"frontend/provider/provision", "frontend/provider/billing"},
		"between subpackages":     {"frontend/migrate/mbox", "frontend/admin/adminpb"},
		"within a row":            {"frontend/imap", "frontend/pop3"},
		"to the enclosing folder": {"cmd/altmail/server", "cmd/altmail/demo"},
		"to an unlisted folder":   {"cmd/altmail", "frontend/unlisted"},
	} {
		if l.allowsImport(c.from, c.to) {
			t.Errorf("%s: %s may import %s", name, c.from, c.to)
		}
	}
}

// replication lists the folders of cluster that are about replication.
var replication = []string{"fitness", "group", "journal", "logstore", "member", "node", "snapshot", "transport"}

func TestClusterShowsReplication(t *testing.T) {
	entries, err := os.ReadDir(filepath.Join(root, "cluster"))
	testkit.NoError(t, err)
	for _, e := range entries {
		isSetAside := e.Name() == "host" || e.Name() == "testkit" || e.Name() == "testdata"
		if e.IsDir() && !isSetAside && !slices.Contains(replication, e.Name()) {
			t.Errorf("cluster/%s is not known as a part of replication; list it here if it is one, or move it to cluster/host", e.Name())
		}
	}
}
