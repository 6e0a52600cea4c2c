//go:build e2e

package dns

import (
	"slices"
	"strings"
	"testing"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster/testkit"
)

// TestKeys begins with the guide's zones without addresses, and rotates all keys after a theft.
func TestKeys(t *testing.T) {
	t.Parallel()
	for _, primary := range []string{knot, bind} {
		t.Run(primary, func(t *testing.T) { newWorld(t, primary).rotateAfterTheft() })
	}
}

func (w *world) rotateAfterTheft() {
	anchor := "2 1 1 " + strings.Repeat("12", 32)
	w.startServers("_25._tcp 60 TLSA "+anchor+"\n", "newsletter TXT foreign\n")
	if notes := w.enableUpdates(0).Stderr; strings.Count(notes, "left to you") != 1 || !strings.Contains(notes, "MTA-STS") {
		w.t.Errorf("want only MTA-STS left to the operator: %s", notes)
	}
	var before []string
	w.await("the TLSA record", func() bool {
		before = w.primary.listValues(tlsaName, wire.TypeTLSA)
		return len(before) == 2
	})

	testkit.NoError(w.t, w.Nodes[2].Kill())
	w.runCommand(0, "cluster", "evict", w.Nodes[2].Name, "--stolen", "--accept-risk", "lose-quorum")
	w.awaitCondition("dns_key_stolen", true)
	w.awaitNodes(w.primary, w.Nodes[:2]...)
	w.enableUpdates(77) // the stolen key
	w.makeKey()
	w.enableUpdates(77) // the primary does not have the new one yet
	w.stopServer(w.primary)
	w.startServer(w.primary)
	w.enableUpdates(0)
	w.awaitCondition("dns_key_stolen", false)

	// The resolver caches a proof that also denies the next selectors.
	w.resolver.listValues("k2."+keyZone, wire.TypeTXT)
	names := w.beginRotation()
	stolen := strings.Replace(names[0], "k2-", "k1-", 1)
	w.await("both keys", func() bool {
		return len(w.primary.listValues(stolen, wire.TypeTXT))+len(w.primary.listValues(names[0], wire.TypeTXT)) == 2
	})
	w.runCommand(75, "domain", "dkim", "rotate", provider)
	w.awaitSlowly("the new keys to sign", func() bool {
		_, _, err := w.CLI(w.ctx, w.Nodes[1], "domain", "dkim", "rotate", provider)
		return err == nil
	})
	for _, name := range names {
		if len(w.resolver.listValues(name, wire.TypeTXT)) != 1 {
			w.t.Errorf("%s signs, but the resolver does not validate it", name)
		}
	}
	// Another leader finishes the work. That also ends the backoff for the missing authority.
	next := w.listOthers(w.findLeader())[0]
	w.awaitSlowly("another leader", func() bool {
		_, _, err := w.CLI(w.ctx, next, "cluster", "transfer", next.Name)
		return err == nil
	})
	w.await("the removal of the stolen DKIM key", func() bool { return len(w.secondary.listValues(stolen, wire.TypeTXT)) == 0 })
	w.await("the new TLSA record alone beside the foreign one", func() bool {
		now := w.secondary.listValues(tlsaName, wire.TypeTLSA)
		isNew := func(value string) bool { return !slices.Contains(before, value) }
		return len(now) == 2 && slices.Contains(now, anchor) && slices.ContainsFunc(now, isNew)
	})
	if len(w.primary.listValues("newsletter."+keyZone, wire.TypeTXT)) != 1 {
		w.t.Error("a foreign selector is gone")
	}
	w.awaitCondition("dns_secondary_behind", false)
}

// TestFaultsAndRecovery has a dead primary, a wrong key, a recovery and a node that joins.
func TestFaultsAndRecovery(t *testing.T) {
	w := newUpdatedWorld(t, bind)
	w.stopServer(w.primary)
	w.beginRotation() // it makes a comparison due
	w.awaitCondition("dns_update_failing", true)
	w.deliverMail()

	w.makeKey()
	w.startServer(w.primary)
	w.awaitSlowly("the warning about the key", func() bool {
		return strings.Contains(w.runCommand(3, "domain", "updates", "status").Stderr, "another secret")
	})
	w.deliverMail()
	w.enableUpdates(0)
	w.awaitCondition("dns_update_failing", false)

	first := w.Nodes[0]
	testkit.NoError(t, first.Terminate())
	testkit.NoError(t, w.Nodes[1].Kill())
	testkit.NoError(t, w.Nodes[2].Kill())
	serial := w.readSerial()
	w.runCommand(0, "cluster", "recover", "--accept-risk", "lose-mail")
	testkit.NoError(t, w.Serve(w.ctx, first))
	w.awaitCondition("dns_updates_paused", true)
	added, err := w.Make(w.ctx, "node4", nil)
	testkit.NoError(t, err)
	w.Nodes = append(w.Nodes, added)
	testkit.NoError(t, w.Join(w.ctx, added, first))
	testkit.NoError(t, w.WaitHealthy(w.ctx, first, 2))
	w.expectUpdates(serial, 0)

	w.runCommand(0, "domain", "updates", "enable", "--tlsa", "off")
	w.awaitNodes(w.primary, first, added)
	w.await("the removal of the TLSA record", func() bool { return len(w.primary.listValues(tlsaName, wire.TypeTLSA)) == 0 })
	w.runCommand(0, "domain", "updates", "disable")
	w.runCommand(65, "domain", "updates", "enable")
}
