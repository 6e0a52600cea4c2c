package unlock

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/mailstore/escrow"
)

// TestWaitingNode: a node without its unlock key says so to every verb.
func TestWaitingNode(t *testing.T) {
	cfg := config.Default()
	cfg.DataDir = t.TempDir()
	_, stop, err := WaitSource{Context: t.Context(), Config: cfg, Log: slog.New(slog.DiscardHandler)}.listen()
	testkit.NoError(t, err)
	defer stop()
	a := adminpbconnect.NewAdminClient(&http.Client{Transport: &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", cfg.AdminSocket()) },
	}}, "http://altmail")
	_, err = a.ClusterStatus(t.Context(), &adminpb.ClusterStatusRequest{})
	if exit.Code(err) != exit.Unavailable || !strings.Contains(err.Error(), "waits for its unlock key") {
		t.Errorf("exit code %d, %v", exit.Code(err), err)
	}
}

// The status shows the current source of the unlock key, not the one at start or in a
// stale receipt. That matters because a key file may be on the same disk as the data.
func TestWhereKeyLies(t *testing.T) {
	dir := t.TempDir()
	ring, key := newRingIn(t, dir)
	defer ring.Close()
	testkit.NoError(t, (&escrow.Receipt{}).Write(dir))
	n := &Manager{Ring: ring, Config: &config.Config{DataDir: dir, Key: config.Key{Source: config.SourceFile, File: key}}}
	if l := n.Describe(); l.Source != config.SourceFile || l.Place != key || !l.Beside {
		t.Errorf("after a start with the file: %+v", l)
	}
	peers, file := config.SourcePeers, config.SourceFile
	n.source.Store(&peers)
	if l := n.Describe(); l.Source != config.SourcePeers || l.Place != config.PeersPlace || l.Beside {
		t.Errorf("given away: %+v", l)
	}
	n.Config.Key.Source = config.SourcePeers
	n.source.Store(&file)
	if l := n.Describe(); l.Source != config.SourceFile || l.Place != key || !l.Beside {
		t.Errorf("taken back: %+v", l)
	}
	unlock, err := keyring.FileSource{Path: key}.UnlockKey(keyring.Params{})
	if n.Config.Key.Source = config.SourceFile; err != nil || !n.isInFile(unlock[:]) || n.isInFile(make([]byte, len(unlock))) {
		t.Errorf("the key is in the file: %v", err)
	}
}

// newRingIn makes a keyring in a directory, with its key file beside it.
func newRingIn(t *testing.T, dir string) (ring *keyring.Ring, key string) {
	t.Helper()
	key = filepath.Join(dir, "key")
	testkit.NoError(t, keyring.CreateFileKey(key))
	ring, err := keyring.Create(filepath.Join(dir, "keyring"), keyring.FileSource{Path: key})
	testkit.NoError(t, err)
	return ring, key
}
