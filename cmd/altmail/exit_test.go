package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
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
	testkit.NoError(t, os.WriteFile(conf, []byte(text), 0o600))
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
		if got := formatError(c.err); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}
