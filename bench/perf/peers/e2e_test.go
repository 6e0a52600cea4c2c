//go:build e2e

package peers

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cluster/testkit"
)

// TestPeers starts every installed peer twice on one directory, delivers and reads
// five messages each time, and checks that nothing of it is left.
func TestPeers(t *testing.T) {
	cfg := Config{Altmail: findAltmail(t), Accounts: 3, Roots: []string{"/opt/altmail-peers"}}
	for name := range All(cfg) {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && name != "altmail-3" && name != "postfix-dovecot" {
				t.Skip("two peers stand for all with -short; see .ci/long mail")
			}
			p := All(cfg)[name]
			v, err := p.Version(t.Context())
			if errors.Is(err, ErrNotInstalled) {
				t.Skip(err)
			}
			testkit.NoError(t, err)
			t.Log(v)
			// Servers run as users of their own, which may not enter what
			// t.TempDir makes.
			dir, err := os.MkdirTemp("/tmp", "pe")
			testkit.NoError(t, err)
			testkit.NoError(t, os.Chmod(dir, 0o755))
			defer os.RemoveAll(dir)
			for round := range 2 {
				before := time.Now()
				target, err := p.Start(t.Context(), filepath.Join(dir, "x"))
				testkit.NoError(t, err)
				t.Log("started in", time.Since(before))
				var all []process.Stat
				for _, pid := range target.PIDs() {
					all = append(all, process.Tree(pid)...)
				}
				if len(all) == 0 {
					t.Error("no process")
				}
				for i := range 5 {
					deliver(t, target, fmt.Sprintf("r%dm%d", round, i))
				}
				if err := p.Settle(t.Context()); err != nil {
					t.Error(err)
				}
				fetch(t, target.IMAP.Addrs[len(target.IMAP.Addrs)-1], target.Accounts[1], 5*(round+1))
				if len(IMAPS(p)) != len(target.IMAP.Addrs) {
					t.Errorf("addresses with TLS: %v", IMAPS(p))
				}
				if n, _, _, err := load.DiskUse(target.DataDirs); err != nil || n == 0 {
					t.Errorf("%d bytes on disk, %v", n, err)
				}
				before = time.Now()
				if err := p.Stop(t.Context()); err != nil {
					t.Error(err)
				}
				t.Log("stopped in", time.Since(before))
				for _, q := range all {
					if q.Alive() {
						t.Errorf("process %d is left", q.PID)
					}
				}
				if out, err := exec.Command("pgrep", "-fa", dir).Output(); err == nil {
					t.Errorf("left: %s", out)
				}
			}
		})
	}
}

func findAltmail(t testing.TB) string {
	bin, err := lab.Build(t.Context(), t.TempDir())
	testkit.NoError(t, err)
	return bin
}

// TestRelayPeers checks that altmail and Postfix with OpenDKIM sign the same fields with two keys.
func TestRelayPeers(t *testing.T) {
	sink, err := load.NewSink()
	testkit.NoError(t, err)
	defer sink.Close()
	all := All(Config{Altmail: findAltmail(t), Accounts: 1, Smarthost: sink.Addr})
	var fields [][]string
	for _, p := range []Peer{all["postfix-opendkim"], all["altmail-1"]} {
		if _, err := p.Version(t.Context()); errors.Is(err, ErrNotInstalled) {
			t.Skip(err)
		}
		dir, err := os.MkdirTemp("/tmp", "pe")
		testkit.NoError(t, err)
		defer os.RemoveAll(dir)
		testkit.NoError(t, os.Chmod(dir, 0o755))
		target, err := p.Start(t.Context(), dir)
		if errors.Is(err, ErrNotInstalled) {
			t.Skip(err)
		} else if err != nil {
			t.Fatal(err)
		}
		r, err := load.Relay(t.Context(), target, load.Options{Connections: 1, Count: 5}, corpus.New(corpus.Text, 1), sink)
		if err := errors.Join(err, p.Stop(t.Context())); err != nil || len(target.DKIM) != 2 {
			t.Fatalf("%s with %d keys: %v", p.Name(), len(target.DKIM), err)
		}
		fields = append(fields, r.SignedFields)
	}
	if len(fields[0]) == 0 || !slices.Equal(fields[0], fields[1]) {
		t.Errorf("OpenDKIM signs %q, altmail %q", fields[0], fields[1])
	}
}

// deliver hands in one message for the second account.
func deliver(t *testing.T, target *load.Target, id string) {
	t.Helper()
	c, err := net.Dial("tcp", target.Delivery.Addrs[0])
	testkit.NoError(t, err)
	defer c.Close()
	testkit.NoError(t, c.SetDeadline(time.Now().Add(20*time.Second)))
	r := bufio.NewReader(c)
	hello := "EHLO"
	if target.Delivery.Proto == load.LMTP {
		hello = "LHLO"
	}
	for _, step := range []struct{ send, want string }{
		{"", "220"}, {hello + " client.example", "250"}, {"MAIL FROM:<a@example.org>", "250"},
		{"RCPT TO:<" + target.Accounts[1].Address + ">", "250"}, {"DATA", "354"},
		{"From: a@example.org\r\nSubject: " + id + "\r\nMessage-ID: <" + id + "@example.org>\r\n\r\nbody of " + id + "\r\n.", "250"},
		{"QUIT", "221"},
	} {
		if step.send != "" {
			if _, err := fmt.Fprint(c, step.send+"\r\n"); err != nil {
				t.Fatal(err)
			}
		}
		for {
			line, err := r.ReadString('\n')
			testkit.NoError(t, err)
			if !strings.HasPrefix(line, step.want) {
				t.Fatalf("%q: %q", step.send, line)
			}
			if line[3] == ' ' {
				break
			}
		}
	}
}

// fetch reads the account's INBOX and demands n messages.
func fetch(t *testing.T, addr string, a load.Account, n int) {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	testkit.NoError(t, err)
	defer c.Close()
	testkit.NoError(t, c.SetDeadline(time.Now().Add(20*time.Second)))
	if _, err := fmt.Fprintf(c, "a LOGIN %s %s\r\nb SELECT INBOX\r\nc FETCH 1:* BODY.PEEK[]\r\nd LOGOUT\r\n", a.Address, a.Password); err != nil {
		t.Fatal(err)
	}
	got, bodies := 0, 0
	for s := bufio.NewScanner(c); s.Scan(); {
		line := s.Text()
		switch {
		case strings.Contains(line, " FETCH ("):
			got++
		case strings.HasPrefix(line, "body of r"):
			bodies++
		case strings.HasPrefix(line, "c ") && !strings.HasPrefix(line, "c OK"):
			t.Fatal(line)
		}
	}
	if got != n || bodies != n {
		t.Errorf("%d messages and %d bodies, want %d", got, bodies, n)
	}
}
