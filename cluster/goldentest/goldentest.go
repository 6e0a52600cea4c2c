// Package goldentest compares the output of tests with golden files, and defines the flag -update,
// which rewrites them.
package goldentest

import (
	"flag"
	"os"
	"path/filepath"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// Read returns the content of a golden file. With -update, it first writes got to the file.
func Read[T string | []byte](t testing.TB, path string, got T) T {
	t.Helper()
	if *update {
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return T(want)
}

// Check fails the test if got differs from the result of Read.
func Check[T string | []byte](t testing.TB, path string, got T) {
	t.Helper()
	if string(got) != string(Read(t, path, got)) {
		t.Errorf("%s differs; if that is intended, run the test with -update. Got:\n%s", path, got)
	}
}
