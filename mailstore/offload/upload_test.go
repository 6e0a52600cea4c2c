package offload

import (
	"testing"
	"time"

	"altmail.se/altmail/mailstore/body"
)

func TestReduceAge(t *testing.T) {
	for free, want := range map[uint64]time.Duration{1000: 720 * time.Hour, 300: 720 * time.Hour, 290: 360 * time.Hour, 250: 1350 * time.Minute, 200: time.Hour, 0: time.Hour} {
		if got := reduceAge(DefaultAfter, []body.Usage{{Total: 1000, Free: 900}, {Total: 1000, Free: free}}); got != want {
			t.Errorf("%d of 1000 free: %v, want %v", free, got, want)
		}
	}
	if got := reduceAge(time.Minute, []body.Usage{{Total: 1000}}); got != time.Minute {
		t.Errorf("a full disk raises the age to %v", got)
	}
}
