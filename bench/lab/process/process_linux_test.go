package process

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// Nodes are measured with the timer slack that the systemd unit gives them.
func TestTimerSlack(t *testing.T) {
	unit, err := os.ReadFile("../../../deploy/altmail.service")
	if want := fmt.Sprintf("\nTimerSlackNSec=%s\n", unitSlack); err != nil || !strings.Contains(string(unit), want) {
		t.Errorf("the unit lacks %q: %v", want, err)
	}
	const file = "/proc/self/timerslack_ns"
	if _, err := os.Stat(file); err != nil {
		t.Skip("the kernel does not show the timer slack:", err)
	}
	dir := t.TempDir()
	p, err := StartWith(t.Context(), filepath.Join(dir, "pid"), filepath.Join(dir, "log"), exec.Command("cat", file), UnitSlack)
	testkit.NoError(t, err)
	<-p.Done
	if got := LastLines(p.Log, 1); got != fmt.Sprint(unitSlack.Nanoseconds()) {
		t.Errorf("the child's timer slack is %s ns", got)
	}
}
