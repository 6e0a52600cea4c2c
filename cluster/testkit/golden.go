package testkit

import (
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/diff"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// ReadGolden returns the content of a golden file. With -update, it first writes got to the file.
func ReadGolden[T string | []byte](t testing.TB, path string, got T) T {
	t.Helper()
	if *update {
		NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	NoError(t, err)
	return T(want)
}

// CheckGolden fails the test if got differs from the result of ReadGolden.
func CheckGolden[T string | []byte](t testing.TB, path string, got T) {
	t.Helper()
	want := ReadGolden(t, path, got)
	if changes := diff.Diff(path, []byte(want), "got", []byte(got)); changes != nil {
		t.Errorf("%s differs; if that is intended, run the test with -update:\n%s", path, changes)
	}
}
