package body

import (
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster/testkit"
)

// A body that is larger than the burst is paced, not refused.
func TestWaitBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pace, begun := rate.NewLimiter(paceBurst, paceBurst), time.Now()
		testkit.NoError(t, waitBytes(t.Context(), pace, 10*paceBurst+paceBurst/2))
		if took := time.Since(begun); took != 9500*time.Millisecond {
			t.Errorf("took %v", took)
		}
	})
}
