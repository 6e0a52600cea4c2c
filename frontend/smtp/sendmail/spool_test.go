package sendmail

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// openSpool returns the socket of a node that does not listen, and its Pickup.
func openSpool(t *testing.T) (string, *Pickup, *storetest.Stack) {
	stack := storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond})
	socket := filepath.Join(t.TempDir(), "s")
	p := &Pickup{
		Server: &Server{
			Lookup:   stack.Lookup,
			Commit:   stack.Commit,
			User:     func(context.Context) string { return "www" },
			Settings: func() Settings { return Settings{MaxMessage: 100} },
		},
		Spool:       FindSpool(socket),
		Ring:        stack.Ring,
		EraseWithin: func() time.Duration { return 0 },
		Log:         slog.New(slog.DiscardHandler),
	}
	testkit.NoError(t, p.Open())
	return socket, p, stack
}

// keepOne sends a message that must be kept, and returns its file.
func keepOne(t *testing.T, socket string) keptFile {
	t.Helper()
	kept, err := Send(t.Context(), socket, &Options{To: []string{"root"}}, []byte("output"))
	testkit.NoError(t, err)
	files, err := listKept(FindSpool(socket))
	testkit.NoError(t, err)
	if !kept || len(files) != 1 {
		t.Fatalf("kept is %t, and the spool has %d files", kept, len(files))
	}
	return files[0]
}

func TestMailIsKeptWithoutMajority(t *testing.T) {
	socket, p, stack := openSpool(t)
	l, err := net.Listen("unix", socket)
	testkit.NoError(t, err)
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: p.Server}
	go func() { _ = server.Serve(l) }() // a failure shows in the answer
	defer server.Close()
	stack.Unavailable(true)
	defer stack.Unavailable(false)

	f := keepOne(t, socket)
	for range 3 {
		if p.EmptySpool(t.Context()) == nil {
			t.Error("the pickup reports no failure")
		}
	}
	m, err := p.readFile(f)
	testkit.NoError(t, err)
	if string(m.text) != "output" || m.Options.To[0] != "root" {
		t.Errorf("the spool has %q for %q", m.text, m.Options.To)
	}
}

func TestSpoolKeyIsForgotten(t *testing.T) {
	socket, p, _ := openSpool(t)
	f := keepOne(t, socket)
	sealed, err := os.ReadFile(f.path)
	testkit.NoError(t, err)
	testkit.NoError(t, os.Remove(f.path))
	for _, opens := range []bool{true, false} {
		testkit.NoError(t, p.EmptySpool(t.Context()))
		_, err = p.openMessage(sealed)
		if (err == nil) != opens {
			t.Errorf("opening a removed message gives %v; it should open: %t", err, opens)
		}
	}
}

// useNewRoot makes a new root key current, and returns its epoch.
func useNewRoot(t *testing.T, ring *keyring.Ring) keyring.Epoch {
	t.Helper()
	root, err := ring.NewRoot()
	testkit.NoError(t, err)
	testkit.NoError(t, ring.UseRoot(root))
	return root
}

// wipeNode returns the Pickup of a node that has joined again: it has the cluster's keys and
// records, and none of the spool's keys.
func wipeNode(t *testing.T, p *Pickup) *Pickup {
	t.Helper()
	testkit.NoError(t, p.Ring.Put(keysName, nil))
	rejoined := &Pickup{Server: p.Server, Spool: p.Spool, Ring: p.Ring, EraseWithin: p.EraseWithin, Log: p.Log}
	testkit.NoError(t, rejoined.Open())
	return rejoined
}

// The cluster has no wrapping key yet if it never had a majority, or if its backup is older.
func TestSpoolSurvivesRejoinWithoutRecord(t *testing.T) {
	socket, p, _ := openSpool(t)
	f := keepOne(t, socket)
	_, err := wipeNode(t, p).readFile(f)
	testkit.NoError(t, err)
}

// Until the node can read the cluster's record, it neither gives up kept mail nor takes more.
func TestSpoolSurvivesRotationAndRejoin(t *testing.T) {
	socket, p, stack := openSpool(t)
	testkit.NoError(t, p.EmptySpool(t.Context()))
	f := keepOne(t, socket)
	// This stands for a copy under a root key that the cluster has destroyed.
	testkit.NoError(t, os.WriteFile(filepath.Join(p.Spool, rootCopyFile), []byte("unreadable"), 0o600))

	stack.Unavailable(true)
	rejoined := wipeNode(t, p)
	err := rejoined.EmptySpool(t.Context())
	if !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("without a majority, the pickup reports %v", err)
	}
	kept, err := Send(t.Context(), socket, &Options{To: []string{"root"}}, nil)
	if kept || err == nil {
		t.Errorf("mail is kept under a key that may be lost; the error is %v", err)
	}
	stack.Unavailable(false)
	testkit.NoError(t, rejoined.adoptWrappedCopy(t.Context()))
	_, err = rejoined.readFile(f)
	testkit.NoError(t, err)
}

// The thief of a node knows the wrapping keys from before the next rotation.
func TestCopyFollowsRootKey(t *testing.T) {
	_, p, stack := openSpool(t)
	testkit.NoError(t, p.secureKeys(t.Context()))
	stolen, err := lookup.ReadRecord[wrappingKeys](stack.Lookup, wrappingRecord)
	testkit.NoError(t, err)
	for _, opens := range []bool{true, false} {
		sealed, err := os.ReadFile(filepath.Join(p.Spool, wrappedCopyFile))
		testkit.NoError(t, err)
		_, err = decryptWithKeys(slices.Collect(maps.Values(stolen)), sealed)
		if (err == nil) != opens {
			t.Errorf("opening the copy with the stolen keys gives %v; it should open: %t", err, opens)
		}
		useNewRoot(t, p.Ring)
		testkit.NoError(t, p.secureKeys(t.Context()))
	}
}

func TestWrappingKeysAreBounded(t *testing.T) {
	var keys wrappingKeys
	for root := range keyring.Epoch(maxWrappingKeys + 1) {
		testkit.NoError(t, keys.addKey(root+1))
	}
	if len(keys) != maxWrappingKeys || keys[1] != "" {
		t.Errorf("the record has the epochs %v", slices.Sorted(maps.Keys(keys)))
	}
}

func TestKeyRecordBytes(t *testing.T) {
	for want, record := range map[string]any{
		`{"1":"a","2":"b"}`: wrappingKeys{1: "a", 2: "b"},
		`{"keys":["b","a"],"made":"1970-01-01T00:00:00Z"}`: spoolKeys{Keys: []string{"b", "a"}, Made: time.Unix(0, 0).UTC()},
	} {
		got, err := json.Marshal(record)
		testkit.NoError(t, err)
		if string(got) != want {
			t.Errorf("the record is %s, want %s", got, want)
		}
	}
}

func TestForgedFilesAreNotSent(t *testing.T) {
	for name, forge := range map[string]func(t *testing.T, p *Pickup, path string){
		"a copy of another user's message": func(t *testing.T, p *Pickup, path string) {
			key, err := os.ReadFile(filepath.Join(p.Spool, keyFile))
			testkit.NoError(t, err)
			h := keptHeader{submission{Options: &Options{}}, uint32(os.Geteuid() + 1)}
			sealed, err := sealMessage(string(key[:len(key)-1]), h)
			testkit.NoError(t, err)
			testkit.NoError(t, os.WriteFile(path, sealed, 0))
		},
		"an ordinary file": func(t *testing.T, _ *Pickup, path string) {
			testkit.NoError(t, os.Chmod(path, 0o644))
			testkit.NoError(t, os.Chtimes(path, time.Time{}, time.Now().Add(-2*abandonAfter)))
		},
		"plain text": func(t *testing.T, _ *Pickup, path string) {
			testkit.NoError(t, os.WriteFile(path, []byte("{}\ntext"), 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			socket, p, _ := openSpool(t)
			f := keepOne(t, socket)
			forge(t, p, f.path)
			// An attempt to send would fail, because the cluster has no postmaster.
			testkit.NoError(t, p.EmptySpool(t.Context()))
			_, err := os.Stat(f.path)
			if !errors.Is(err, os.ErrNotExist) {
				t.Errorf("the file is not removed: %v", err)
			}
		})
	}
}

func TestSpoolIsBounded(t *testing.T) {
	socket, p, _ := openSpool(t)
	for i := range maxKept {
		testkit.NoError(t, os.WriteFile(filepath.Join(p.Spool, dropDir, strconv.Itoa(i)), nil, 0o600))
	}
	kept, err := Send(t.Context(), socket, &Options{To: []string{"root"}}, nil)
	refusal, ok := errors.AsType[*Error](err)
	if kept || !ok || refusal.Code != exUnavailable {
		t.Errorf("kept is %t, and the error is %v", kept, err)
	}
}
