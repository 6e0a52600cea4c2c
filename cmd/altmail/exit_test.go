package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestExitCode: scripts and mail servers act on these numbers.
func TestExitCode(t *testing.T) {
	plain := errors.New("x")
	for _, c := range []struct {
		err  error
		want int
	}{
		{nil, 0},
		{plain, 1},
		{exit.Errorf(exit.Partly, "x"), 3},
		{exit.With(exit.Usage, plain), 64},
		{fmt.Errorf("more: %w", exit.Errorf(exit.Config, "x")), 78},
		{exit.With(exit.Config, nil), 0},
		{fmt.Errorf("more: %w", cluster.ErrUnavailable), 69},
		{cluster.ErrQuorum, 77},
		// The code that was chosen counts, not what it wraps.
		{exit.With(exit.TryAgain, cluster.ErrUnavailable), 75},
		{connect.NewError(connect.CodeUnavailable, plain), 69},
		{connect.NewError(connect.CodeDeadlineExceeded, plain), 69},
		{connect.NewError(connect.CodeNotFound, plain), 67},
		{connect.NewError(connect.CodeInvalidArgument, plain), 65},
		{connect.NewError(connect.CodeAlreadyExists, plain), 65},
		{connect.NewError(connect.CodeOutOfRange, plain), 65},
		{connect.NewError(connect.CodeFailedPrecondition, plain), 77},
		{connect.NewError(connect.CodePermissionDenied, plain), 77},
		{connect.NewError(connect.CodeAborted, plain), 75},
		{connect.NewError(connect.CodeResourceExhausted, plain), 75},
		{connect.NewError(connect.CodeInternal, plain), 1},
		{context.Canceled, 1},
		{os.ErrNotExist, 1},
	} {
		if got := exit.Code(c.err); got != c.want {
			t.Errorf("%v: exit code %d, want %d", c.err, got, c.want)
		}
	}
}

type full struct{}

func (full) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// TestUnwritten: a command fails if its output cannot be written.
func TestUnwritten(t *testing.T) {
	dir := t.TempDir()
	conf := filepath.Join(dir, "altmail.toml")
	text := fmt.Sprintf("name = 'n1'\ndata_dir = '%[1]s/data'\n[key]\nfile = '%[1]s/key'\n[cluster]\nadvertise = '127.0.0.1:1'\n", dir)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	var said bytes.Buffer
	code := run(t.Context(), []string{"cluster", "init", "--config", conf}, strings.NewReader(""), full{}, &said)
	if code != exit.Failed || !strings.Contains(said.String(), "the result could not be written: no space left") {
		t.Errorf("exit code %d, %s", code, said.String())
	}
}

// TestMessage: an operator reads what went wrong, without the protocol's words.
func TestMessage(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{errors.New("disk full"), "disk full"},
		{connect.NewError(connect.CodeNotFound, errors.New("no such account")), "no such account"},
		{exit.With(exit.Unavailable, connect.NewError(connect.CodeUnavailable, errors.New("no leader"))), "no leader"},
		{fmt.Errorf("anna@example.org: %w", connect.NewError(connect.CodeUnavailable, errors.New("no leader"))), "anna@example.org: no leader"},
	} {
		if got := message(c.err); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

// TestDemoJSON: the line demo --json prints, which fault runs and people's
// scripts read. Keys may be added at the end; none may change.
func TestDemoJSON(t *testing.T) {
	b, err := json.Marshal(demoInfo{
		Nodes: []*demoNode{{
			Name: "node1", PID: 4711, DataDir: "/d/node1/data", Config: "/d/node1/altmail.toml",
			SMTP: "127.0.0.1:1", Submission: "127.0.0.1:2", Submissions: "127.0.0.1:3",
			IMAP: "127.0.0.1:4", IMAPS: "127.0.0.1:5", LMTP: "127.0.0.1:6",
			Admin: "127.0.0.1:7", Socket: "/d/node1/data/admin.sock", ManageSieve: "127.0.0.1:8",
		}},
		Account: demoAccount{Address: "demo@altmail.example", Password: "secret"},
	})
	if err != nil {
		t.Fatal(err)
	}
	const want = `{"nodes":[{"name":"node1","pid":4711,"data_dir":"/d/node1/data","config":"/d/node1/altmail.toml",` +
		`"smtp":"127.0.0.1:1","submission":"127.0.0.1:2","submissions":"127.0.0.1:3",` +
		`"imap":"127.0.0.1:4","imaps":"127.0.0.1:5","lmtp":"127.0.0.1:6","admin":"127.0.0.1:7",` +
		`"socket":"/d/node1/data/admin.sock","managesieve":"127.0.0.1:8"}],` +
		`"account":{"address":"demo@altmail.example","password":"secret"}}`
	if string(b) != want {
		t.Errorf("demo --json prints\n%s\nwant\n%s", b, want)
	}
}

// TestStopStarting: a node that has not got as far as its lock is ended as well.
func TestStopStarting(t *testing.T) {
	dir := t.TempDir()
	exe := filepath.Join(dir, "node")
	if err := os.WriteFile(exe, []byte("#!/bin/sh\nexec sleep 600\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	n := &demoNode{Name: "node1", Config: filepath.Join(dir, "altmail.toml"), DataDir: filepath.Join(dir, "data")}
	d := &demo{e: &env{ctx: t.Context(), stderr: io.Discard}, exe: exe, procs: map[string]*demoProc{}}
	d.info.Nodes = []*demoNode{n}
	if err := d.serve(n); err != nil {
		t.Fatal(err)
	}
	stopped := make(chan struct{})
	go func() { d.stopAll(); close(stopped) }()
	select {
	case <-stopped:
	case <-time.After(time.Minute):
		t.Error("it runs on")
		_ = d.procs[n.Name].cmd.Process.Kill() // which lets stopAll return
		<-stopped
	}
}
