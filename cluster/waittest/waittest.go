// Package waittest lets tests wait for a condition that no channel reports.
package waittest

import (
	"testing"
	"time"
)

// Poll calls isMet until it returns true, and reports whether it did so within the limit. The pause
// follows each call, so that slow calls do not overload a busy machine.
func Poll(limit, pause time.Duration, isMet func() bool) bool {
	deadline := time.Now().Add(limit)
	for !isMet() {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

// Until polls a condition that is cheap to check, and ends the test unless it is met within the limit.
func Until(t testing.TB, limit time.Duration, what string, isMet func() bool) {
	t.Helper()
	if !Poll(limit, time.Millisecond, isMet) {
		t.Fatalf("timed out after %s: %s", limit, what)
	}
}
