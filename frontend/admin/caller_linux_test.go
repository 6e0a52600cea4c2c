package admin

import (
	"os"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// A root caller is identified by the loginuid of its process. The unit must not hide
// that process from the node, which runs as another user.
func TestUnitShowsProcesses(t *testing.T) {
	b, err := os.ReadFile("../../deploy/altmail.service")
	testkit.NoError(t, err)
	for line := range strings.Lines(string(b)) {
		if v, ok := strings.CutPrefix(strings.TrimSpace(line), "ProtectProc="); ok && v != "default" {
			t.Errorf("ProtectProc=%s: the audit log would say root, and not who that was", v)
		}
	}
}
