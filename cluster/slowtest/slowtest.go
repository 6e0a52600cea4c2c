// Package slowtest keeps the slowest tests out of a plain go test. They run if the environment has
// ALTMAIL_SLOW_TESTS=1, as it has in .ci/run and .ci/long.
package slowtest

import (
	"os"
	"testing"
)

// IsEnabled reports whether the slow tests run.
func IsEnabled() bool {
	return os.Getenv("ALTMAIL_SLOW_TESTS") == "1"
}

// SkipUnlessEnabled marks a test as slow. Call it first in a test that takes well over a second.
func SkipUnlessEnabled(t testing.TB) {
	t.Helper()
	if !IsEnabled() {
		t.Skip("this test is slow; set ALTMAIL_SLOW_TESTS=1 to run it")
	}
}
