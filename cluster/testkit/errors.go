// Package testkit has the helpers that tests share: checks of errors, waiting for conditions, golden
// files, certificates, and the mark for slow tests. It imports no package of this module, so every
// test may use it. Importing it defines the flag -update, which rewrites golden files.
package testkit

import "testing"

// NoError ends the test if err is not nil. Like t.Fatal, it must be called by the test's goroutine.
func NoError(t testing.TB, err error) {
	if err != nil {
		t.Helper()
		t.Fatal(err)
	}
}

// Must returns value, and panics if err is not nil. It is for a call that prepares a test, as in
// Must(os.ReadFile(path)). A panic ends all tests of the package, so a test that runs beside others
// with processes of their own uses NoError.
func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
