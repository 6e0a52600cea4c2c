package process

import (
	"os/exec"
	"path/filepath"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestReap: what a killed comparison left behind ends before the next start.
func TestReap(t *testing.T) {
	dir := t.TempDir()
	pid := filepath.Join(dir, "pid")
	first, err := Start(t.Context(), pid, filepath.Join(dir, "log"), exec.Command("sleep", "600"))
	testkit.NoError(t, err)
	second, err := Start(t.Context(), pid, filepath.Join(dir, "log"), exec.Command("sleep", "600"))
	testkit.NoError(t, err)
	if first.Ended() == nil {
		t.Error("the first one still runs")
	}
	if second.Ended() != nil {
		t.Error("the second one does not run")
	}
	if err := second.Stop(t.Context()); err != nil {
		t.Error(err)
	}
}
