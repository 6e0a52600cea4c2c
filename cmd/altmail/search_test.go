package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cmd/altmail/demo"
)

// readMetric returns the value of a node's metric that has no labels.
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
	match := regexp.MustCompile(`(?m)^` + name + ` (\d+)$`).FindSubmatch(text)
	if match == nil {
		return 0, fmt.Errorf("there is no metric %s", name)
	}
	return strconv.Atoi(string(match[1]))
}

// awaitIndex waits until a node's process has indexed a number of messages. A node that has just
// started is a healthy member before its metrics port is open.
func (o *outside) awaitIndex(n *demo.Node, messages int) {
	o.t.Helper()
	deadline := time.Now().Add(3 * patience)
	for {
		indexed, err := readMetric(n, "altmail_search_indexed_total")
		if indexed >= messages {
			return
		}
		if time.Now().After(deadline) || !pause(o.t.Context(), 100*time.Millisecond) {
			o.t.Fatalf("%s has indexed %d of %d messages: %v", n.Name, indexed, messages, err)
		}
	}
}

// TestAllNodesIndex: one search makes all nodes index the account, also one that was down or has
// lost its index.
func TestAllNodesIndex(t *testing.T) {
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	o.must(d.Start(3))
	first, second, late := d.Info.Nodes[0], d.Info.Nodes[1], d.Info.Nodes[2]
	const messages = 70
	for range messages {
		o.deliver(first, d.Info.Account.Address, 500)
	}
	o.same(late)
	searchAt := func(n *demo.Node) {
		t.Helper()
		c := o.imap(n, d.Info.Account)
		defer c.Close()
		_, err := c.Select("INBOX", nil).Wait()
		o.must(err)
		found, err := c.Search(&imap.SearchCriteria{Text: []string{d.Info.Account.Address}}, nil).Wait()
		o.must(err)
		if got := len(found.AllSeqNums()); got != messages {
			t.Errorf("%s finds %d messages", n.Name, got)
		}
	}

	stopNode(t, d, late)
	searchAt(first)
	o.awaitIndex(first, messages)
	o.awaitIndex(second, messages)
	o.must(d.Serve(late))
	o.must(d.WaitHealthy(3, 2*patience))
	o.awaitIndex(late, messages)

	stopNode(t, d, late)
	o.must(os.RemoveAll(filepath.Join(late.DataDir, "search")))
	o.must(d.Serve(late))
	o.must(d.WaitHealthy(3, 2*patience))
	o.awaitIndex(late, messages)

	o.kill(d, first)
	searchAt(late)
	n, err := readMetric(late, "altmail_search_queries_total")
	o.must(err)
	if n != 1 {
		t.Errorf("the index has answered %d searches after the failover", n)
	}
}
