package testkit

import (
	"testing"
	"time"
)

// Poll calls isMet until it returns true, and reports whether it did so within the limit. The pause
// follows each call. After a slow call, such as one that starts a program, it is up to ten times as
// long, so that waiting leaves the CPU to others.
func Poll(limit, pause time.Duration, isMet func() bool) bool {
	deadline := time.Now().Add(limit)
	for began := time.Now(); !isMet(); began = time.Now() {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(min(max(pause, 4*time.Since(began)), 10*pause))
	}
	return true
}

// WaitUntil polls a condition that is cheap to check, and ends the test unless it is met within the
// limit.
func WaitUntil(t testing.TB, limit time.Duration, what string, isMet func() bool) {
	t.Helper()
	if !Poll(limit, time.Millisecond, isMet) {
		t.Fatalf("timed out after %s: %s", limit, what)
	}
}
