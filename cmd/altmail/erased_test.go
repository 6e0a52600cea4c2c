package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/machine"
)

var insecure = &tls.Config{InsecureSkipVerify: true}

// stopNode ends a node in good order and waits for it.
func stopNode(t *testing.T, d *demo.Cluster, n *demo.Node) {
	t.Helper()
	pid, ok := datadir.LockOwner(n.DataDir)
	if !ok {
		return
	}
	testkit.NoError(t, syscall.Kill(pid, syscall.SIGTERM))
	<-d.Done(n)
}

// hasEnded reports whether the process that was started last for a node has ended.
func hasEnded(d *demo.Cluster, n *demo.Node) bool {
	select {
	case <-d.Done(n):
		return true
	default:
		return false
	}
}

// same waits until all replicas are equal, allowing for a leader change.
func (o *outside) same(n *demo.Node) {
	o.t.Helper()
	for deadline := time.Now().Add(2 * patience); ; {
		out, code := o.run("cluster", "compare", "--config", n.Config)
		if code == exit.Done {
			return
		}
		if time.Now().After(deadline) || !pause(o.t.Context(), 250*time.Millisecond) {
			o.t.Fatalf("the replicas are not equal: exit code %d: %s", code, out)
		}
	}
}

// quick sets the erasure deadline of a running cluster. With so few log entries there are markers.
func quick(o *outside, d *demo.Cluster, within time.Duration) {
	o.ok("config", "set", "store.erase_within", within.String(), "store.log_entries", "200", "--config", d.Info.Nodes[0].Config)
}

// thief holds data stolen from a node's disk: a copy of its state and the ciphertext
// of every body.
type thief struct {
	state             string
	bodies            [][]byte
	logKeys, fileKeys []keyring.Epoch
}

// openRing opens a node's keyring with today's keys.
func openRing(o *outside, n *demo.Node) *keyring.Ring {
	cfg, err := config.Load(n.Config)
	testkit.NoError(o.t, err)
	ring, err := keyring.Open(cfg.KeyringPath(), keyring.FileSource{Path: cfg.Key.File})
	testkit.NoError(o.t, err)
	return ring
}

// allLive keeps a body store from reclaiming anything.
type allLive struct{}

func (allLive) Referenced(cluster.GroupID, cluster.BodyID) (bool, error) { return true, nil }
func (allLive) Applied(cluster.GroupID) uint64                           { return 0 }
func (allLive) DurableApplied(cluster.GroupID) uint64                    { return 0 }

// rob copies that data from a stopped node.
func rob(o *outside, n *demo.Node) (th thief) {
	o.t.Helper()
	cfg, err := config.Load(n.Config)
	testkit.NoError(o.t, err)
	ring := openRing(o, n)
	defer ring.Close()
	th.logKeys, th.fileKeys = ring.LogKeyEpochs(), ring.FileKeyEpochs()
	th.state = filepath.Join(o.dir, "thief")
	testkit.NoError(o.t, os.CopyFS(th.state, os.DirFS(filepath.Join(cfg.DataDir, "state"))))
	local, _, err := member.LoadLocal(ring)
	testkit.NoError(o.t, err)
	db, err := machine.Open(cryptfs.New(vfs.Default, ring.Files()), filepath.Join(o.dir, "thief"), machine.Options{})
	testkit.NoError(o.t, err)
	defer func() { testkit.NoError(o.t, db.Close()) }() // after its machines
	j, err := journal.Open(vfs.Default, node.JournalDir(cfg.DataDir), journal.Options{Fatal: func(err error) { o.t.Error(err) }})
	testkit.NoError(o.t, err)
	bodies, err := body.Open(vfs.Default, filepath.Join(cfg.DataDir, "bodies"), j, body.Options{Fatal: func(err error) { o.t.Error(err) }, Live: allLive{}})
	testkit.NoError(o.t, err)
	for _, g := range local.Identity().Groups {
		if g == cluster.Directory {
			continue
		}
		m, err := state.Open(db, g)
		testkit.NoError(o.t, err)
		for ref, err := range m.BodiesAfter(cluster.BodyID{}) {
			testkit.NoError(o.t, err)
			h, err := bodies.Open(g, ref.ID)
			testkit.NoError(o.t, err)
			b, err := io.ReadAll(io.NewSectionReader(h, 0, h.Size()))
			testkit.NoError(o.t, err)
			testkit.NoError(o.t, h.Close())
			th.bodies = append(th.bodies, b)
		}
		defer func() { testkit.NoError(o.t, m.Close()) }()
	}
	testkit.NoError(o.t, bodies.Close())
	testkit.NoError(o.t, j.Close())
	return th
}

// holds looks for pieces of the ciphertext in every file of a node.
func (th thief) holds(o *outside, n *demo.Node) (found []string) {
	o.t.Helper()
	testkit.NoError(o.t, filepath.WalkDir(n.DataDir, func(path string, e fs.DirEntry, err error) error {
		if os.IsNotExist(err) {
			return nil
		}
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		b, err := os.ReadFile(path)
		if os.IsNotExist(err) {
			return nil
		}
		for i, c := range th.bodies {
			for _, at := range []int{0, len(c) / 3, len(c) / 2, len(c) - 48} {
				if bytes.Contains(b, c[at:at+48]) {
					found = append(found, filepath.Base(path)+" has body "+string(rune('0'+i)))
					break
				}
			}
		}
		return err
	}))
	return found
}

// opens lists the stolen files, and log entries of that time, that a node's current
// keys can open.
func (th thief) opens(o *outside, n *demo.Node) (found []string) {
	o.t.Helper()
	ring := openRing(o, n)
	defer ring.Close()
	files, err := os.ReadDir(th.state)
	testkit.NoError(o.t, err)
	for _, f := range files {
		e, ok, err := cryptfs.Epoch(vfs.Default, filepath.Join(th.state, f.Name()))
		testkit.NoError(o.t, err)
		if ok && slices.Contains(th.fileKeys, keyring.Epoch(e)) {
			if _, err := ring.FileKeyAt(keyring.Epoch(e)); err == nil {
				found = append(found, f.Name())
			}
		}
	}
	for _, e := range th.logKeys {
		if _, err := ring.LogKeyAt(e); err == nil {
			found = append(found, "log entries")
		}
	}
	return found
}

// TestErased checks that deleted mail is erased in time (P6). On a nearly idle cluster, a message
// is expunged and an account closed. All nodes stop serving them at once. When a node reports that
// erasure has passed that time, none of its files contains the ciphertext, and its keys open none
// of the previously stolen data. Before that, the same search finds everything, which shows that it
// would detect a failed erasure.
func TestErased(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	const within = time.Minute
	testkit.NoError(t, d.Start(3))
	nodes := d.Info.Nodes
	quick(o, d, within)
	pw := filepath.Join(o.dir, "pw")
	testkit.NoError(t, os.WriteFile(pw, []byte("correct horse battery\n"), 0o600))
	closing := demo.Account{Address: "closing@altmail.example", Password: "correct horse battery"}
	o.ok("account", "add", closing.Address, "--config", nodes[0].Config, "--password-file", pw)
	// The expunged message is hidden first, and expires while the cluster is idle.
	const keep = 2 * time.Second
	o.ok("account", "set", d.Info.Account.Address, "--undelete", keep.String(), "--config", nodes[0].Config)
	o.deliver(nodes[0], d.Info.Account.Address, 20_000)
	o.deliver(nodes[1], closing.Address, 20_000)
	o.same(nodes[0])

	last := nodes[2]
	stopNode(t, d, last)
	th := rob(o, last)
	if len(th.bodies) != 2 {
		t.Fatalf("%d bodies, not 2", len(th.bodies))
	}
	testkit.NoError(t, d.Serve(last))
	testkit.NoError(t, d.WaitHealthy(3, 2*patience))

	// A client that has the mailbox open goes on asking.
	open := make([]*imapclient.Client, len(nodes))
	for i, n := range nodes {
		open[i] = o.imap(n, d.Info.Account)
		defer open[i].Close()
		s, err := open[i].Select("INBOX", nil).Wait()
		testkit.NoError(t, err)
		if s.NumMessages != 1 {
			t.Fatalf("%s has %d messages", n.Name, s.NumMessages)
		}
	}
	deleted := time.Now()
	testkit.NoError(t, open[0].Store(imap.SeqSetNum(1), &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagDeleted}}, nil).Close())
	testkit.NoError(t, open[0].Expunge().Close())
	o.ok("account", "close", "--now", "--yes", closing.Address, "--config", nodes[0].Config)
	section := &imap.FetchItemBodySection{Peek: true}
	for i, n := range nodes {
		// A linearizable read: the node has applied the expunge after it.
		if st, err := open[i].Status("INBOX", &imap.StatusOptions{NumMessages: true}).Wait(); err != nil || *st.NumMessages != 0 {
			t.Errorf("%s: %+v, %v", n.Name, st, err)
		}
		ms, err := open[i].Fetch(imap.UIDSetNum(1), &imap.FetchOptions{BodySection: []*imap.FetchItemBodySection{section}}).Collect()
		for _, m := range ms {
			if len(m.FindBodySection(section)) > 0 {
				t.Errorf("%s serves a message that was expunged (%v)", n.Name, err)
			}
		}
		c, err := imapclient.DialTLS(n.IMAPS, &imapclient.Options{TLSConfig: insecure})
		testkit.NoError(t, err)
		if err := c.Login(closing.Address, closing.Password).Wait(); err == nil {
			t.Errorf("%s lets a closed account in", n.Name)
		}
		c.Close()
	}

	for _, n := range nodes {
		if got := th.holds(o, n); len(got) == 0 && time.Since(deleted) < within/4 {
			t.Errorf("%s: the look for ciphertext finds nothing at once: it is blind", n.Name)
		}
	}
	if got := th.opens(o, last); len(got) == 0 && time.Since(deleted) < within/4 {
		t.Error("the copy can't be opened at once: the look is blind")
	}
	// The time within which deleted mail is erased (P6) counts from the end of the undelete time.
	for !strings.Contains(o.ok("account", "show", d.Info.Account.Address, "--config", nodes[0].Config), "0 messages hidden") {
		if time.Since(deleted) > keep+2*patience || !pause(t.Context(), 250*time.Millisecond) {
			t.Fatal("the hidden message does not expire")
		}
	}
	deleted = time.Now()
	for _, n := range nodes {
		// What the node says is taken at its word, whatever the machine's speed.
		for {
			out, code := o.run("check", "--erased", "--json", "--config", n.Config)
			var r struct {
				Problems []string
				Dead     []struct {
					Part          string
					OldestSeconds int64 `json:"oldest_seconds,string"`
				}
			}
			testkit.NoError(t, json.Unmarshal([]byte(out), &r))
			if len(r.Dead) != 8 || len(r.Problems) > 0 {
				t.Fatalf("check --erased: exit code %d: %s", code, out)
			}
			gone, oldest := time.Since(deleted), int64(0)
			for _, p := range r.Dead {
				oldest = max(oldest, p.OldestSeconds)
			}
			if time.Duration(oldest+3)*time.Second < gone {
				t.Logf("%s: erased after %s, exit code %d", n.Name, gone.Round(time.Second), code)
				break
			}
			if gone > 8*within {
				t.Fatalf("%s: not erased after %s: %s", n.Name, gone, out)
			}
			if !pause(t.Context(), time.Second) {
				t.Fatal("the test was ended")
			}
		}
		for _, f := range th.holds(o, n) {
			t.Errorf("%s: %s", n.Name, f)
		}
	}
	for _, f := range th.opens(o, last) {
		t.Errorf("today's keys open %s of the copy", f)
	}
	ring := openRing(o, last)
	defer ring.Close()
	if db, err := machine.Open(cryptfs.New(vfs.Default, ring.Files()), th.state, machine.Options{Logger: slog.New(slog.DiscardHandler)}); err == nil {
		t.Errorf("today's keys open the copy of the state: %v", db.Close())
	}
}

// pause waits between two polls. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
