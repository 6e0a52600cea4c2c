//go:build e2e

package zone

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
)

// BIND, NSD and Knot load each zone, whether DNS has it already or not.
func TestServersLoadZones(t *testing.T) {
	c := newCluster()
	c.Hosts[1].Name, c.Hosts[1].Senders[0].Name = "node2.example.com", "node2.example.com"
	client := newClient(t, dnstest.Start(t, "example.org. SOA ns.example.org. a.example.org. 7 7200 1800 1209600 300\nexample.org. NS ns.example.org.\nns.example.org. A 192.0.2.53"))
	for _, z := range []*Zone{buildZone(c, provider), buildZone(c, customer), c.Build("sub."+customer, nil)} {
		client.AddHead(t.Context(), z)
		text, file := "", filepath.Join(t.TempDir(), "zone")
		for _, r := range slices.Concat(z.Head, z.Records) {
			text += r.String() + "\n"
		}
		testkit.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		for _, args := range [][]string{{"named-checkzone", "-i", "local", z.Domain, file}, {"/usr/sbin/nsd-checkzone", z.Domain, file}, {"kzonecheck", "-o", z.Domain, file}} {
			if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil {
				t.Errorf("%s: %v\n%s\n%s", args[0], err, out, text)
			}
		}
	}
}
