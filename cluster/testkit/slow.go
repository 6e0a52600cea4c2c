package testkit

import (
	"os"
	"testing"
)

// AreSlowTestsOn reports whether the slow tests run. They do if the environment has
// ALTMAIL_SLOW_TESTS=1, as it has in .ci/run and .ci/long.
func AreSlowTestsOn() bool {
	return os.Getenv("ALTMAIL_SLOW_TESTS") == "1"
}

// MarkSlow skips a test unless the slow tests run. Call it first in a test that takes well over a
// second.
func MarkSlow(t testing.TB) {
	t.Helper()
	if !AreSlowTestsOn() {
		t.Skip("this test is slow; set ALTMAIL_SLOW_TESTS=1 to run it")
	}
}
