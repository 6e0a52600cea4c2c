package server

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestSocketOfAnother checks that everybody may connect to a mail socket. A local MTA runs as
// another user than the node, whose umask leaves nothing to others.
func TestSocketOfAnother(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lmtp")
	leaveStaleSocket(t, path)
	l, err := listenAddr("unix:"+path, nil)
	testkit.NoError(t, err)
	defer l.Close()
	info, err := os.Stat(path)
	testkit.NoError(t, err)
	if m := info.Mode().Perm(); m != 0o666 {
		t.Errorf("mode %v", m)
	}
	if _, err := listenAddr("unix:"+path, nil); err == nil {
		t.Error("a socket in use was taken over")
	}
}

// leaveStaleSocket leaves a socket at path on which nobody listens, as a crash does.
func leaveStaleSocket(t *testing.T, path string) {
	t.Helper()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	testkit.NoError(t, err)
	l.SetUnlinkOnClose(false)
	testkit.NoError(t, l.Close())
}
