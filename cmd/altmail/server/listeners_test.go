package server

import (
	"net"
	"os"
	"path/filepath"
	"testing"
)

// TestSocketOfAnother checks that everybody may connect to a mail socket. A local MTA runs as
// another user than the node, whose umask leaves nothing to others.
func TestSocketOfAnother(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lmtp")
	leaveStaleSocket(t, path)
	l, err := listenAddr("unix:"+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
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
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
}
