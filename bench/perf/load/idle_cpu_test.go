package load

import (
	"errors"
	"os"
	"testing"
	"time"
)

func TestIdleCPU(t *testing.T) {
	if _, _, err := IdleCPU(t.Context(), &Target{}, 0, 0); !errors.Is(err, ErrTarget) {
		t.Errorf("a target without processes: %v", err)
	}
	if _, err := os.Stat("/proc/self/schedstat"); err != nil {
		t.Skip(err)
	}
	// Reading /proc takes CPU time, so this process is never quite idle.
	self := &Target{PIDs: func() []int { return []int{os.Getpid()} }}
	all, busiest, err := IdleCPU(t.Context(), self, 0, time.Millisecond)
	if err != nil || busiest <= 0 || busiest > all {
		t.Errorf("all %g, busiest %g, %v", all, busiest, err)
	}
}
