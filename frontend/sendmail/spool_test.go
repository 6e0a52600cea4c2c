package sendmail

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"altmail.se/altmail/mailstore/storetest"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openSpool returns the socket of a node that does not listen, and its Pickup.
func openSpool(t *testing.T) (string, *Pickup, *storetest.Stack) {
	stack := storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond})
	socket := filepath.Join(t.TempDir(), "s")
	p := &Pickup{
		Server: &Server{
			Lookup:   stack.Lookup,
			User:     func(context.Context) string { return "www" },
			Settings: func() Settings { return Settings{MaxMessage: 100} },
		},
		Spool:       FindSpool(socket),
		Ring:        stack.Ring,
		EraseWithin: func() time.Duration { return 0 },
		Log:         slog.New(slog.DiscardHandler),
	}
	check(t, p.Open())
	return socket, p, stack
}

// keepOne sends a message that must be kept, and returns its file.
func keepOne(t *testing.T, socket string) keptFile {
	t.Helper()
	kept, err := Send(t.Context(), socket, &Options{To: []string{"root"}}, []byte("output"))
	check(t, err)
	files, err := listKept(FindSpool(socket))
	check(t, err)
	if !kept || len(files) != 1 {
		t.Fatalf("kept is %t, and the spool has %d files", kept, len(files))
	}
	return files[0]
}

func TestMailIsKeptWithoutMajority(t *testing.T) {
	socket, p, stack := openSpool(t)
	l, err := net.Listen("unix", socket)
	check(t, err)
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: p.Server}
	go func() { _ = server.Serve(l) }() // a failure shows in the answer
	defer server.Close()
	stack.Unavailable(true)
	defer stack.Unavailable(false)

	f := keepOne(t, socket)
	for range 3 {
		if p.emptySpool(t.Context()) == nil {
			t.Error("the pickup reports no failure")
		}
	}
	m, err := p.readFile(f)
	check(t, err)
	if string(m.text) != "output" || m.Options.To[0] != "root" {
		t.Errorf("the spool has %q for %q", m.text, m.Options.To)
	}
}

func TestSpoolKeyIsForgotten(t *testing.T) {
	socket, p, _ := openSpool(t)
	f := keepOne(t, socket)
	sealed, err := os.ReadFile(f.path)
	check(t, err)
	check(t, os.Remove(f.path))
	for _, opens := range []bool{true, false} {
		check(t, p.emptySpool(t.Context()))
		_, err = p.openMessage(sealed)
		if (err == nil) != opens {
			t.Errorf("opening a removed message gives %v; it should open: %t", err, opens)
		}
	}
}

// A node that is wiped and joins again has the cluster's root key, and nothing else of its keyring.
func TestSpoolSurvivesRejoin(t *testing.T) {
	socket, p, _ := openSpool(t)
	p.EraseWithin = func() time.Duration { return time.Hour }
	former := p.Ring.CurrentRoot()
	next, err := p.Ring.NewRoot()
	check(t, err)
	check(t, p.Ring.UseRoot(next))
	check(t, p.Ring.DropRoot(former))
	check(t, p.emptySpool(t.Context()))
	f := keepOne(t, socket)

	check(t, p.Ring.Put(keysName, nil))
	rejoined := &Pickup{Server: p.Server, Spool: p.Spool, Ring: p.Ring, EraseWithin: p.EraseWithin, Log: p.Log}
	check(t, rejoined.Open())
	_, err = rejoined.readFile(f)
	check(t, err)
}

func TestForgedFilesAreNotSent(t *testing.T) {
	for name, forge := range map[string]func(t *testing.T, p *Pickup, path string){
		"a copy of another user's message": func(t *testing.T, p *Pickup, path string) {
			key, err := os.ReadFile(filepath.Join(p.Spool, keyFile))
			check(t, err)
			h := keptHeader{submission{Options: &Options{}}, uint32(os.Geteuid() + 1)}
			sealed, err := sealMessage(string(key[:len(key)-1]), h)
			check(t, err)
			check(t, os.WriteFile(path, sealed, 0))
		},
		"an ordinary file": func(t *testing.T, _ *Pickup, path string) {
			check(t, os.Chmod(path, 0o644))
			check(t, os.Chtimes(path, time.Time{}, time.Now().Add(-2*abandonAfter)))
		},
		"plain text": func(t *testing.T, _ *Pickup, path string) {
			check(t, os.WriteFile(path, []byte("{}\ntext"), 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			socket, p, _ := openSpool(t)
			f := keepOne(t, socket)
			forge(t, p, f.path)
			// An attempt to send would fail, because the cluster has no postmaster.
			check(t, p.emptySpool(t.Context()))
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
		check(t, os.WriteFile(filepath.Join(p.Spool, dropDir, strconv.Itoa(i)), nil, 0o600))
	}
	kept, err := Send(t.Context(), socket, &Options{To: []string{"root"}}, nil)
	refusal, ok := errors.AsType[*Error](err)
	if kept || !ok || refusal.Code != exUnavailable {
		t.Errorf("kept is %t, and the error is %v", kept, err)
	}
}
