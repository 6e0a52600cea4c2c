//go:build e2e

package outbound

import (
	"bytes"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// restart kills a node that has permits for two messages, after the other nodes. One has got its
// 250 without a majority and must not leave again. The other has got no reply and must leave
// long before its permit of 15 minutes ends.
func restart(t *testing.T, p *provider) {
	var waiting atomic.Int32
	var restarted atomic.Bool
	killed := make(chan struct{})
	script := func(reply string) Script {
		return func(s *Session, verb, _ string) string {
			switch {
			case restarted.Load():
			case verb == "CONNECT" && s.Client != sources["node1"]:
				return "421 4.3.2 waiting for node1"
			case verb == ".":
				waiting.Add(1)
				select {
				case <-killed:
				case <-t.Context().Done():
				}
				return reply
			}
			return ""
		}
	}
	answering, silent, u := p.destination(t, script("")), p.destination(t, script(Silence)), p.user(t)
	u.send("answered", "bo@"+answering.domain)
	u.send("unanswered", "bo@"+silent.domain)
	until(t, "both dots", func() bool { return waiting.Load() == 2 })
	for _, n := range p.Nodes[1:] {
		testkit.NoError(t, n.Kill())
	}
	close(killed)
	until(t, "the receipt", func() bool {
		b, err := os.ReadFile(filepath.Join(p.Nodes[0].DataDir, "receipts"))
		testkit.NoError(t, err)
		return len(bytes.Trim(b, "\x00")) > 0
	})
	testkit.NoError(t, p.Nodes[0].Kill())
	restarted.Store(true)
	for _, n := range p.Nodes {
		testkit.NoError(t, p.Serve(t.Context(), n))
	}
	u.delivered(silent, 1)
	u.delivered(answering, 1)
}
