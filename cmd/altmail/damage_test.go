package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
)

// flipBit changes one bit of the largest file of a node that a pattern names, at the
// given eighth of its non-zero content.
func flipBit(n *demo.Node, pattern string, eighth int) error {
	files, err := filepath.Glob(filepath.Join(n.DataDir, pattern))
	if err != nil {
		return err
	}
	path, size := pattern, int64(-1)
	for _, f := range files {
		if st, err := os.Stat(f); err == nil && st.Size() > size {
			path, size = f, st.Size()
		}
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	best, from, run := 0, 0, 0
	for i, c := range b {
		// Random bytes have a zero now and then.
		if c != 0 || i > 0 && b[i-1] != 0 {
			run++
			if run > best {
				best, from = run, i+1-run
			}
		} else {
			run = 0
		}
	}
	if best < 16 {
		return fmt.Errorf("%s has nothing to damage", path)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	at := from + best*eighth/8
	_, err = f.WriteAt([]byte{b[at] ^ 0x10}, int64(at))
	return errors.Join(err, f.Close())
}

// TestDamage flips one bit in each kind of file of a node, which runs or does
// not: no client ever sees a wrong byte, and the node is complete and consistent
// again, by itself or when it is started as systemd does.
func TestDamage(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	testkit.NoError(t, d.Start(3))
	quick(o, d, 7*24*time.Hour)
	n := d.Info.Nodes[2]
	for i := range 70 { // enough for a search index
		o.deliver(d.Info.Nodes[i%3], d.Info.Account.Address, 3000)
	}
	o.same(n)
	want, _ := o.mail(d.Info.Nodes[0], d.Info.Account)
	if len(want) != 70 {
		t.Fatalf("%d messages", len(want))
	}
	for _, c := range []struct {
		name, file string
		running    bool
		// log is the expected log text. A running node may instead rewrite the data from
		// memory.
		log string
	}{
		{"body", "bodies/*/*.seg", false, "damaged body"},
		{"body of a running node", "bodies/*/*.seg", true, ""},
		{"index of bodies", "bodies/*/*.idx", false, ""},
		{"state", "state/*.sst", false, "the state is damaged"},
		{"state of a running node", "state/*.sst", true, ""},
		{"index of bodies of a running node", "bodies/*/*.idx", true, ""},
		{"journal of a running node", "journal/*.journal", true, ""},
		{"search index of a running node", "search/*/*.seg", true, ""},
		{"marker", "groups/*/markers/marker-*", false, ""},
		{"log", "groups/*/raft.db", false, ""},
		{"log of a running node", "groups/*/raft.db", true, ""},
		{"journal", "journal/*.journal", false, ""},
		{"search index", "search/*/*.seg", false, ""},
	} {
		t.Run(strings.ReplaceAll(c.name, " ", "-"), func(t *testing.T) {
			o := *o
			o.t = t
			if strings.HasPrefix(c.file, "search/") {
				// An account is indexed once somebody searches it.
				m := o.imap(n, d.Info.Account)
				_, err := m.Select("INBOX", nil).Wait()
				testkit.NoError(t, err)
				_, err = m.Search(&imap.SearchCriteria{Body: []string{"abc"}}, nil).Wait()
				testkit.NoError(t, err)
				testkit.NoError(t, m.Close())
			}
			if strings.HasPrefix(c.file, "state/") {
				// A small state that arrived from another node is in memory and the
				// journal until the node starts again.
				stopNode(t, d, n)
				testkit.NoError(t, d.Serve(n))
				testkit.NoError(t, d.WaitHealthy(3, 2*patience))
			}
			for until := time.Now().Add(2 * patience); ; {
				files, err := filepath.Glob(filepath.Join(n.DataDir, c.file))
				if err != nil || len(files) == 0 && (time.Now().After(until) || !pause(t.Context(), 100*time.Millisecond)) {
					t.Fatalf("the node has no %s (%v)", c.file, err)
				}
				if len(files) > 0 {
					break
				}
			}
			// The flipped bit may be in dead data, or be rewritten from the journal at
			// start.
			for _, eighth := range []int{4, 2, 6, 1, 3, 5, 7} {
				said := o.hurt(d, n, c.file, c.running, eighth)
				if got, _ := o.mail(n, d.Info.Account); !maps.Equal(got, want) {
					t.Errorf("%d messages, or others than the %d there were", len(got), len(want))
				}
				o.same(n)
				if strings.Contains(said, c.log) {
					return
				}
			}
			t.Errorf("the node did not say %q", c.log)
		})
	}
}

// hurt flips a bit at the given eighth of a node's file, waits until the node has
// recovered, and returns its log output since then.
func (o *outside) hurt(d *demo.Cluster, n *demo.Node, file string, running bool, eighth int) string {
	o.t.Helper()
	if !running {
		stopNode(o.t, d, n)
	}
	logPath := filepath.Join(filepath.Dir(n.Config), "log")
	before, err := os.ReadFile(logPath)
	testkit.NoError(o.t, err)
	deadline := time.Now().Add(4 * patience)
	// A running node may have just created the file, or removed it.
	for err := flipBit(n, file, eighth); err != nil; err = flipBit(n, file, eighth) {
		if !running || time.Now().After(deadline) || !pause(o.t.Context(), 100*time.Millisecond) {
			o.t.Fatal(err)
		}
	}
	for {
		// systemd starts it again whenever it ends.
		if hasEnded(d, n) {
			testkit.NoError(o.t, d.Serve(n))
		}
		out, code := o.run("check", "--repair", "--bodies", "--config", n.Config)
		if code == exit.Done && d.WaitHealthy(3, time.Second) == nil {
			o.t.Log(out)
			break
		}
		if time.Now().After(deadline) {
			o.t.Fatalf("not healed: exit code %d: %s\n%s", code, out, demo.TailLog(logPath))
		}
		if !pause(o.t.Context(), 100*time.Millisecond) {
			o.t.Fatal("the test was ended")
		}
	}
	log, err := os.ReadFile(logPath)
	testkit.NoError(o.t, err)
	return string(log[len(before):])
}

// A node with a truncated or missing state file heals at its first start. A node
// without its keyring is not mistaken for a new one.
func TestLostFiles(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	testkit.NoError(t, d.Start(3))
	n := d.Info.Nodes[2]
	for range 5 {
		o.deliver(n, d.Info.Account.Address, 300)
	}
	want, _ := o.mail(n, d.Info.Account)
	for i, pattern := range []string{"MANIFEST-*", "*.sst"} {
		stopNode(t, d, n)
		testkit.NoError(t, d.Serve(n)) // moves the rows into a table
		testkit.NoError(t, d.WaitHealthy(3, 2*patience))
		stopNode(t, d, n)
		files, err := filepath.Glob(filepath.Join(n.DataDir, "state", pattern))
		testkit.NoError(t, err)
		for _, f := range files {
			info, err := os.Stat(f)
			testkit.NoError(t, err)
			if pattern == "*.sst" {
				testkit.NoError(t, os.Remove(f))
			} else {
				testkit.NoError(t, os.Truncate(f, info.Size()-22))
			}
		}
		testkit.NoError(t, d.Serve(n))
		testkit.NoError(t, d.WaitHealthy(3, 2*patience))
		o.same(n)
		if got, _ := o.mail(n, d.Info.Account); len(got) != 5 || !maps.Equal(got, want) {
			t.Errorf("%s: the node shows %v, want %v", pattern, got, want)
		}
		log, err := os.ReadFile(filepath.Join(filepath.Dir(n.Config), "log"))
		if err != nil || strings.Count(string(log), "moving it aside") != i+1 {
			t.Fatalf("%s: %v\n%s", pattern, err, log)
		}
	}
	stopNode(t, d, n)
	ring := filepath.Join(n.DataDir, "keyring")
	testkit.NoError(t, os.Remove(ring))
	for verb, want := range map[string]int{"serve": exit.Config, "cluster init": exit.NotAllowed} {
		cmd := exec.Command(o.exe, append(strings.Fields(verb), "--config", n.Config)...)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != want || !strings.Contains(string(out), "keyring is missing") || strings.Contains(string(out), "cluster init") {
			t.Errorf("%s without the keyring: %v: %s", verb, err, out)
		}
	}
	if _, err := os.Stat(ring); err == nil {
		t.Error("a new keyring was created beside old data")
	}
}

// TestDeletedActiveFile deletes each kind of file that a running node writes new mail to. The node
// must exit instead of confirming mail that it cannot keep, and gets all mail back at its next start.
func TestDeletedActiveFile(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	testkit.NoError(t, d.Start(3))
	n := d.Info.Nodes[2]
	for i, pattern := range []string{"bodies/*/*.seg", "journal/*.journal", "groups/1/raft.db", "groups/0/raft.db"} {
		o.deliver(n, d.Info.Account.Address, 3000)
		o.same(n)
		files, err := filepath.Glob(filepath.Join(n.DataDir, pattern))
		testkit.NoError(t, err)
		for _, file := range files {
			testkit.NoError(t, os.Remove(file))
		}
		select {
		case <-d.Done(n):
		case <-time.After(patience):
			t.Fatalf("the node goes on without %s, which were %q", pattern, files)
		}
		testkit.NoError(t, d.Serve(n))
		testkit.NoError(t, d.WaitHealthy(3, 2*patience))
		if out, code := o.run("check", "--bodies", "--config", n.Config); code != exit.Done {
			t.Fatalf("after the loss of %s, the check exits %d: %s", pattern, code, out)
		}
		if got, _ := o.mail(n, d.Info.Account); len(got) != i+1 {
			t.Fatalf("after the loss of %s, the node has %d messages, want %d", pattern, len(got), i+1)
		}
	}
}
