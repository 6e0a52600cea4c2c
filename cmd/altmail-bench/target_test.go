package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
)

func TestReadAccounts(t *testing.T) {
	path := filepath.Join(t.TempDir(), "accounts")
	for _, c := range []struct {
		file string
		mode os.FileMode
		want string
		code int
	}{
		{"a@x one\n\n# no account\nb@x two bob\r\n", 0o600, "[{a@x  one} {b@x bob two}]", exit.Done},
		{"a@x one\n", 0o640, "", exit.NotAllowed},
		{"a@x one\n", 0o604, "", exit.NotAllowed},
		{"a@x\n", 0o600, "", exit.Data},
		{"a@x b c d\n", 0o600, "", exit.Data},
		{"", 0o600, "", exit.Data},
	} {
		testkit.NoError(t, os.RemoveAll(path))
		testkit.NoError(t, os.WriteFile(path, []byte(c.file), c.mode))
		got, err := readAccounts(path)
		if exit.Code(err) != c.code || err == nil && fmt.Sprint(got) != c.want {
			t.Errorf("%q: %v, %v (exit code %d)", c.file, got, err, exit.Code(err))
		}
		if err != nil && strings.Contains(err.Error(), "one") {
			t.Errorf("%q: the error shows the password: %v", c.file, err)
		}
	}
	if _, err := readAccounts(path + "-none"); exit.Code(err) != exit.Data {
		t.Errorf("no file: %v", err)
	}
}

// TestBenchUsage: what can't be measured is said before anything is started.
func TestBenchUsage(t *testing.T) {
	path := filepath.Join(t.TempDir(), "accounts")
	testkit.NoError(t, os.WriteFile(path, []byte("a@x one\n"), 0o600))
	for _, c := range []struct {
		args string
		code int
	}{
		{"deliver", exit.Usage},
		{"deliver --mix spam --demo", exit.Usage},
		{"deliver --smtp 127.0.0.1:1", exit.Usage},
		{"deliver --demo --smtp 127.0.0.1:1", exit.Usage},
		{"deliver --smtp 127.0.0.1:1 --lmtp 127.0.0.1:2 --accounts " + path, exit.Usage},
		{"deliver --demo --bin /nowhere/altmail", exit.Usage},
		{"deliver --demo --nodes 0", exit.Usage},
		{"deliver --smtp 127.0.0.1:1 --duration=-1s --accounts " + path, exit.Usage},
		{"deliver --smtp 127.0.0.1:1 --corpus " + path + " --accounts " + path, exit.Data},
		{"deliver --smtp unix:/nowhere/sock --count 1 --accounts " + path, exit.Unavailable},
		{"append --smtp 127.0.0.1:1 --accounts " + path, exit.Usage},
		{"imap --imap unix:/nowhere/sock --works minds --accounts " + path, exit.Usage},
		{"imap --imap unix:/nowhere/sock --accounts " + path, exit.Unavailable},
		{"idle --memory 5 --imap unix:/nowhere/sock --accounts " + path, exit.Usage},
		{"login --imap unix:/nowhere/sock --count 1 --warmup 0s --accounts " + path, exit.Partly},
		{"failover --smtp 127.0.0.1:1 --accounts " + path, exit.Usage},
		{"failover --smtp 127.0.0.1:1,127.0.0.1:2 --node-pid 7 --restart true --accounts " + path, exit.Usage},
	} {
		var stdout, stderr bytes.Buffer
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		if got := run(ctx, strings.Fields(c.args), &stdout, &stderr); got != c.code {
			t.Errorf("altmail-bench %s: exit code %d, want %d: %s", c.args, got, c.code, stderr.String())
		}
		cancel()
		if stderr.Len() == 0 {
			t.Errorf("altmail-bench %s fails without a word", c.args)
		}
	}
}

func TestBenchFinish(t *testing.T) {
	var out bytes.Buffer
	e := &env{stdout: &out}
	good := &load.Result{Work: "deliver", Ops: 1}
	bad := &load.Result{Work: "deliver", Errors: map[string]int64{"RCPT: 550": 2}}
	for _, c := range []struct {
		rs   []*load.Result
		err  error
		code int
	}{
		{singleResult(good), nil, exit.Done},
		{singleResult(bad), nil, exit.Partly},
		{nil, fmt.Errorf("%w: x", load.ErrTarget), exit.Usage},
		{nil, fmt.Errorf("%w: x", client.ErrUnreachable), exit.Unavailable},
		{singleResult(good), errors.New("broke off"), exit.Failed},
	} {
		if got := exit.Code(printResults(e, false, c.rs, c.err)); got != c.code {
			t.Errorf("%v: exit code %d, want %d", c.err, got, c.code)
		}
	}
	if n := strings.Count(out.String(), "TARGET"); n != 3 {
		t.Errorf("%d tables for three results:\n%s", n, out.String())
	}
}

func TestBenchOptions(t *testing.T) {
	e := &env{stderr: &bytes.Buffer{}}
	for _, c := range []struct {
		run      benchRun
		duration time.Duration
	}{
		{benchRun{Duration: 10 * time.Second}, 10 * time.Second},
		{benchRun{Duration: 10 * time.Second, Count: 5}, 0},
		{benchRun{Duration: 3 * time.Second, Count: 5}, 3 * time.Second},
	} {
		if o := c.run.options(e); o.Duration != c.duration || o.Progress != nil {
			t.Errorf("%+v: %+v", c.run, o)
		}
	}
}

// TestShellNodes checks that a restart command reports the new process id.
func TestShellNodes(t *testing.T) {
	ctx := t.Context()
	n := &shellNodes{pids: []int{100, 200}, restart: "echo 4$NODE"}
	for want := range 3 {
		if got, err := n.Leader(ctx, load.Account{}); err != nil || got != want%2 {
			t.Errorf("node %d, %v", got, err)
		}
	}
	if err := n.Restart(ctx, 1); err != nil || n.pids[1] != 41 || n.pids[0] != 100 {
		t.Errorf("%v, %v", n.pids, err)
	}
	n.restart = "echo oops >&2; exit 3"
	if err := n.Restart(ctx, 0); err == nil || !strings.Contains(err.Error(), "oops") {
		t.Errorf("a command that fails: %v", err)
	}
	for _, out := range []string{"true", "echo x", "echo 1", "echo -5"} {
		n.restart = out
		if err := n.Restart(ctx, 0); exit.Code(err) != exit.Data {
			t.Errorf("%s: %v", out, err)
		}
	}
	n.pids = []int{0, 1}
	for i := range n.pids {
		if err := n.Kill(i); err == nil {
			t.Errorf("killed process %d", n.pids[i])
		}
	}
}
