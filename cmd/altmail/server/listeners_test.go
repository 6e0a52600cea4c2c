package server

import (
	"os"
	"path/filepath"
	"testing"
)

// TestSocketOfAnother: a local MTA runs as another user than the node, whose umask
// leaves nothing to others.
func TestSocketOfAnother(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lmtp")
	for range 2 { // one that was left by a crash is replaced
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
		l.Close()
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
