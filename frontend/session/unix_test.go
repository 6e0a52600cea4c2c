package session

import (
	"net"
	"os"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestListenUnix(t *testing.T) {
	t.Chdir(t.TempDir()) // a socket's path has room for about 100 bytes
	first, err := ListenUnix("socket", 0o640)
	testkit.NoError(t, err)
	info, err := os.Stat("socket")
	if err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("the socket is %v, %v", info, err)
	}
	if _, err := ListenUnix("socket", 0o640); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("a socket in use gave %v", err)
	}

	first.(*net.UnixListener).SetUnlinkOnClose(false) // as after a crash
	first.Close()
	second, err := ListenUnix("socket", 0o640)
	if err != nil {
		t.Fatalf("a stale socket gave %v", err)
	}
	second.Close()
}

func TestListenUnixKeepsOtherFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	testkit.NoError(t, os.WriteFile("notes", []byte("keep"), 0o600))
	if l, err := ListenUnix("notes", 0o600); err == nil {
		l.Close()
		t.Error("a regular file was replaced by a socket")
	}
	if content, err := os.ReadFile("notes"); err != nil || string(content) != "keep" {
		t.Errorf("the file has %q, %v", content, err)
	}
}

// A connection to a datagram socket fails although the socket is in use.
func TestListenUnixKeepsSocketThatMayBeInUse(t *testing.T) {
	t.Chdir(t.TempDir())
	other, err := net.ListenPacket("unixgram", "socket")
	testkit.NoError(t, err)
	defer other.Close()

	if l, err := ListenUnix("socket", 0o600); err == nil {
		l.Close()
		t.Fatal("a datagram socket in use was replaced")
	}
	conn, err := net.Dial("unixgram", "socket")
	if err != nil {
		t.Fatalf("the datagram socket is no longer reachable: %v", err)
	}
	conn.Close()
}
