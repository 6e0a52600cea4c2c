package main

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
)

// indexBatch is how many messages must wait before a node indexes them.
const indexBatch = 64

// readMetric returns the highest value of a node's metric, whatever its labels.
func readMetric(n *demo.Node, name string) (int, error) {
	answer, err := http.Get("http://" + n.Admin + "/metrics")
	if err != nil {
		return 0, err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		return 0, err
	}
	matches := regexp.MustCompile(`(?m)^`+name+`(?:\{.*\})? (\d+)$`).FindAllSubmatch(text, -1)
	if matches == nil {
		return 0, fmt.Errorf("there is no metric %s", name)
	}
	highest := 0
	for _, match := range matches {
		value, err := strconv.Atoi(string(match[1]))
		if err != nil {
			return 0, err
		}
		highest = max(highest, value)
	}
	return highest, nil
}

// awaitMetric waits until a node's metric is between low and high, inclusive. A node that has just
// started is a healthy member before its metrics port is open.
func (o *outside) awaitMetric(n *demo.Node, name string, low, high int) {
	o.t.Helper()
	deadline := time.Now().Add(4 * patience)
	for {
		got, err := readMetric(n, name)
		if err == nil && low <= got && got <= high {
			return
		}
		if time.Now().After(deadline) || !pause(o.t.Context(), 250*time.Millisecond) {
			o.t.Fatalf("%s: %s is %d, want %d to %d: %v", n.Name, name, got, low, high, err)
		}
	}
}

// awaitIndex waits until a node's process has indexed a number of messages, except for less than a
// batch. That many stay unindexed if their bodies arrive after the others.
func (o *outside) awaitIndex(n *demo.Node, messages int) {
	o.t.Helper()
	o.awaitMetric(n, "altmail_search_indexed_total", messages-indexBatch+1, math.MaxInt)
}

// awaitNoIndex waits until a node has no index of any account.
func (o *outside) awaitNoIndex(n *demo.Node) {
	o.t.Helper()
	o.awaitMetric(n, "altmail_search_segments", 0, 0)
}

// checkSearch searches INBOX for the subjects that deliver numbers from 1, 10 to 19, 100 to 199 and
// so on. The text search must agree with the subject search, which does not use the index. It returns
// how many searches the node's index has answered meanwhile.
func (o *outside) checkSearch(n *demo.Node, a demo.Account) int {
	o.t.Helper()
	const text = "message 1"
	c := o.imap(n, a)
	defer c.Close()
	_, err := c.Select("INBOX", &imap.SelectOptions{ReadOnly: true}).Wait()
	testkit.NoError(o.t, err)
	subject := []imap.SearchCriteriaHeaderField{{Key: "Subject", Value: text}}
	want, err := c.UIDSearch(&imap.SearchCriteria{Header: subject}, nil).Wait()
	testkit.NoError(o.t, err)

	before, err := readMetric(n, "altmail_search_queries_total")
	testkit.NoError(o.t, err)
	got, err := c.UIDSearch(&imap.SearchCriteria{Text: []string{text}}, nil).Wait()
	testkit.NoError(o.t, err)
	if len(got.AllUIDs()) == 0 || !slices.Equal(got.AllUIDs(), want.AllUIDs()) {
		o.t.Errorf("%s finds %v, want %v", n.Name, got.All, want.All)
	}
	after, err := readMetric(n, "altmail_search_queries_total")
	testkit.NoError(o.t, err)
	return after - before
}

// checkIndex waits until a node's process has indexed a number of messages, and checks that the
// index answers a search correctly.
func (o *outside) checkIndex(n *demo.Node, a demo.Account, messages int) {
	o.t.Helper()
	o.awaitIndex(n, messages)
	if answered := o.checkSearch(n, a); answered != 1 {
		o.t.Errorf("the index of %s has answered %d searches, want 1", n.Name, answered)
	}
}

// countSnapshots returns how many snapshots a node has installed, according to its log.
func (o *outside) countSnapshots(n *demo.Node) int {
	o.t.Helper()
	log, err := os.ReadFile(filepath.Join(filepath.Dir(n.Config), "log"))
	testkit.NoError(o.t, err)
	return bytes.Count(log, []byte("alarm="+group.AlarmInstalled))
}

// expungeInbox expunges all messages of an account's INBOX.
func (o *outside) expungeInbox(n *demo.Node, a demo.Account) {
	o.t.Helper()
	c := o.imap(n, a)
	defer c.Close()
	_, err := c.Select("INBOX", nil).Wait()
	testkit.NoError(o.t, err)
	deleted := &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagDeleted}}
	testkit.NoError(o.t, c.Store(imap.SeqSet{{Start: 1, Stop: 0}}, deleted, nil).Close())
	testkit.NoError(o.t, c.Expunge().Close())
}

// TestAllNodesIndex: one search makes all nodes index the account, also one that was down, has lost
// its index, catches up by a snapshot or joins later. All of them remove the index when the account
// is locked, and erase deleted mail from it.
func TestAllNodesIndex(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	testkit.NoError(t, d.Start(3))
	acc := d.Info.Account
	first, second, late := d.Info.Nodes[0], d.Info.Nodes[1], d.Info.Nodes[2]
	// With these settings, a log has at most about 128 entries, and a sweep is due every few seconds.
	o.ok("config", "set", "store.erase_within", "1m", "store.log_entries", "64", "--config", first.Config)
	const early, missed = 70, 150
	startLate := func() {
		t.Helper()
		testkit.NoError(t, d.Serve(late))
		testkit.NoError(t, d.WaitHealthy(3, 2*patience))
	}
	for range early {
		o.deliver(first, acc.Address, 500)
	}
	o.same(late)

	stopNode(t, d, late)
	o.checkSearch(first, acc)
	o.awaitIndex(first, early)
	o.awaitIndex(second, early)
	startLate()
	o.checkIndex(late, acc, early)

	stopNode(t, d, late)
	testkit.NoError(t, os.RemoveAll(filepath.Join(late.DataDir, "search")))
	startLate()
	o.checkIndex(late, acc, early)

	// A snapshot brings new mail without an event for the account.
	stopNode(t, d, late)
	for range missed {
		o.deliver(first, acc.Address, 500)
	}
	o.awaitMetric(first, "altmail_raft_log_entries", 0, missed-1)
	o.awaitMetric(second, "altmail_raft_log_entries", 0, missed-1)
	snapshots := o.countSnapshots(late)
	startLate()
	o.checkIndex(late, acc, missed)
	if o.countSnapshots(late) == snapshots {
		t.Errorf("%s has caught up without a snapshot", late.Name)
	}

	joined, err := d.Configure("joined")
	testkit.NoError(t, err)
	d.Info.Nodes = append(d.Info.Nodes, joined)
	testkit.NoError(t, d.AddNode(3, joined))
	testkit.NoError(t, d.WaitHealthy(4, 2*patience))
	o.kill(d, first)
	o.checkIndex(joined, acc, early+missed)

	survivors := d.Info.Nodes[1:]
	password := filepath.Join(o.dir, "password")
	testkit.NoError(t, os.WriteFile(password, []byte(acc.Password+"\n"), 0o600))
	o.ok("account", "lock", acc.Address, "--password-file", password, "--config", second.Config)
	for _, n := range survivors {
		o.awaitNoIndex(n)
		o.checkSearch(n, acc)
	}
	o.ok("account", "unlock", acc.Address, "--password-file", password, "--config", second.Config)
	for _, n := range survivors {
		o.awaitMetric(n, "altmail_search_segments", 1, math.MaxInt)
	}

	o.expungeInbox(second, acc)
	for _, n := range survivors {
		o.awaitNoIndex(n)
	}
}
