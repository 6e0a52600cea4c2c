//go:build e2e && linux

package guides

import (
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
	"github.com/miekg/dns"

	"altmail.se/altmail/cluster/testkit"
)

// The addresses are outside the ranges for documentation, which programs may refuse. No
// packet leaves the lab.
const (
	nameServer  = "11.0.0.53" // of all zones
	acmeAddress = "11.0.0.80"
	acmeHost    = "acme-v02.api.letsencrypt.org"

	providerDomain = "example.se"  // signed
	customerDomain = "customer.se" // not signed
	outsideDomain  = "example.org" // signed

	zoneDir = "/run/lab/dns/"
)

// machines are the hosts that a lab can boot. Each has a PTR record.
var machines = map[string]struct{ fqdn, address string }{
	"node1": {"node1.example.se", "11.0.0.1"}, "node2": {"node2.example.se", "11.0.0.2"},
	"node3": {"node3.example.se", "11.0.0.3"}, "node4": {"node4.example.se", "11.0.0.4"},
	"backup": {"backup.example.org", "11.0.0.9"}, "outside": {"mx.example.org", "11.0.0.25"},
	"web": {"webmail.example.se", "11.0.0.10"},
}

// formatAddresses returns the A records of hosts.
func formatAddresses(hosts ...string) (zone string) {
	for _, h := range hosts {
		zone += machines[h].fqdn + ". A " + machines[h].address + "\n"
	}
	return zone
}

// internet is the name servers and the certificate authority around the hosts.
type internet struct {
	t       *testing.T
	zones   map[string][]dns.RR // by origin, without SOA and NS
	serial  int
	nsd     *exec.Cmd
	servers tls.Certificate // of the authority and the outside provider; the hosts trust it
}

func startInternet(t *testing.T) *internet {
	w := &internet{t: t, zones: map[string][]dns.RR{}}
	shell(t, "/", fmt.Sprintf("mkdir %s; ip address add %s/24 dev switch; ip address add %s/24 dev switch", zoneDir, nameServer, acmeAddress))
	w.startDNS()
	w.startAuthority()
	return w
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	testkit.NoError(t, os.WriteFile(path, []byte(text), 0o644))
}

func (w *internet) startDNS() {
	t := w.t
	config := fmt.Sprintf(`server:
		ip-address: %s
		username: ""
		zonesdir: %s
		database: ""
		pidfile: ""
		zonelistfile: zone.list
		xfrdfile: ""
		xfrdir: %[2]s
		rrl-ratelimit: 0
	remote-control:
		control-enable: no
	`, nameServer, zoneDir)
	records := map[string]string{"org.": fmt.Sprintf("ns.hoster.org. A %s\n%s. A %s\n", nameServer, acmeHost, acmeAddress)}
	records["."] = "ns.hoster.org. A " + nameServer + "\n"
	for _, m := range machines {
		reverse, err := dns.ReverseAddr(m.address)
		testkit.NoError(t, err)
		records["."] += reverse + " PTR " + m.fqdn + ".\n"
	}
	anchor := ""
	for _, origin := range []string{providerDomain + ".", customerDomain + ".", outsideDomain + ".", "se.", "org.", "."} {
		delegation := origin + " NS ns.hoster.org.\n"
		if origin != customerDomain+"." {
			anchor = shell(t, zoneDir, "dnssec-dsfromkey -2 $(dnssec-keygen -q -a ECDSAP256SHA256 -f KSK "+origin+").key")
			delegation += anchor
		}
		w.zones[origin] = w.parseRecords(origin, records[origin])
		w.writeZone(origin)
		_, parent, _ := strings.Cut(origin, ".")
		records[dns.Fqdn(parent)] += delegation
		config += fmt.Sprintf("zone:\n name: %q\n zonefile: %szone.served\n", origin, "z"+origin)
	}
	writeFile(t, zoneDir+"nsd.conf", config)
	writeFile(t, "/run/lab/unbound.conf", fmt.Sprintf(`server:
		do-ip6: no
		chroot: ""
		trust-anchor: %q
		trust-anchor-signaling: no
	stub-zone:
		name: "."
		stub-addr: %s
	remote-control:
		control-enable: yes
		control-interface: /run/unbound.ctl
	`, strings.TrimSpace(anchor), nameServer))
	w.nsd = exec.Command("nsd", "-d", "-c", zoneDir+"nsd.conf")
	testkit.NoError(t, w.nsd.Start())
	w.awaitSerial(".")
	// The authority's resolver.
	shell(t, "/", "{ cat /run/lab/unbound.conf; echo 'server: pidfile: /run/lab/unbound.pid'; } >/run/lab/acme.conf; unbound -c /run/lab/acme.conf")
}

func (w *internet) parseRecords(origin, text string) (out []dns.RR) {
	w.t.Helper()
	p := dns.NewZoneParser(strings.NewReader(text), origin, "")
	p.SetDefaultTTL(300)
	for rr, ok := p.Next(); ok; rr, ok = p.Next() {
		if !dns.IsSubDomain(origin, rr.Header().Name) {
			w.t.Fatalf("not in the zone %s: %s", origin, rr)
		}
		if kind := rr.Header().Rrtype; kind != dns.TypeSOA && (kind != dns.TypeNS || rr.Header().Name != origin) { // writeZone adds the hoster's
			out = append(out, rr)
		}
	}
	testkit.NoError(w.t, p.Err())
	return out
}

// writeZone writes a zone's file with a new serial number, signed if the zone has a key.
func (w *internet) writeZone(origin string) {
	w.t.Helper()
	w.serial++
	text := fmt.Sprintf("%s 300 SOA ns.hoster.org. dns.hoster.org. %d 3600 600 86400 1\n%[1]s 300 NS ns.hoster.org.\n", origin, w.serial)
	for _, rr := range w.zones[origin] {
		text += rr.String() + "\n"
	}
	file := "z" + origin + "zone"
	writeFile(w.t, zoneDir+file, text)
	shell(w.t, zoneDir, fmt.Sprintf(`if compgen -G 'K%[1]s+*'; then dnssec-signzone -q -S -z -n 1 -o %[1]s -f new %[2]s; else cp %[2]s new; fi
		nsd-checkzone %[1]s new; mv new %[2]s.served`, origin, file))
}

func (w *internet) awaitSerial(origin string) {
	w.t.Helper()
	repeat(w.t, always, "", "sh", "-c", fmt.Sprintf("dig +short +tries=1 @%s %s SOA | grep ' %d 3600 '", nameServer, origin, w.serial))
}

// publish replaces the records of a domain by a printed zone, as its operator would.
func (l *lab) publish(domain, zone string) {
	l.t.Helper()
	l.zones[domain+"."] = nil
	l.changeRecords(domain, "", zone)
}

// changeRecords removes and adds lines of a domain's zone. Instead of waiting for the TTL of
// removed records, it empties the resolvers' caches.
func (l *lab) changeRecords(domain, remove, add string) {
	l.t.Helper()
	origin := domain + "."
	records := l.zones[origin]
	for _, old := range l.parseRecords(origin, remove) {
		i := slices.IndexFunc(records, func(rr dns.RR) bool { return dns.IsDuplicate(rr, old) })
		if i < 0 {
			l.t.Fatalf("not published: %s", old)
		}
		records = slices.Delete(records, i, i+1)
	}
	l.zones[origin] = dns.Dedup(append(records, l.parseRecords(origin, add)...), nil)
	l.writeZone(origin)
	testkit.NoError(l.t, l.nsd.Process.Signal(syscall.SIGHUP))
	l.awaitSerial(origin)
	if remove == "" {
		return
	}
	shell(l.t, "/", "unbound-control -c /run/lab/acme.conf flush_zone "+origin)
	for host := range l.hosts {
		l.check(host, "unbound-control flush_zone "+origin)
	}
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// startAuthority serves pebble under the URL of Let's Encrypt.
func (w *internet) startAuthority() {
	t := w.t
	w.servers = testkit.NewCertificate(acmeHost, machines["outside"].fqdn)

	file, err := os.Create(workDir + "/pebble.log")
	testkit.NoError(t, err)
	logger, store := log.New(file, "", log.Ltime), db.NewMemoryStore()
	issuer := ca.New(logger, store, "", "ecdsa", 0, 1, map[string]ca.Profile{"classic": {ValidityPeriod: 90 * 24 * 3600, PromoteCommonName: true}})
	front := wfe.New(logger, store, va.New(logger, 80, 443, false, "127.0.0.1:53", store), issuer, []string{"letsencrypt.org"}, false, false, 1, 1)
	writeFile(t, "/run/lab/roots.pem", encodePEM("CERTIFICATE", w.servers.Leaf.Raw)+string(issuer.GetRootCert(0).PEM()))
	listener, err := tls.Listen("tcp", net.JoinHostPort(acmeAddress, "443"), &tls.Config{Certificates: []tls.Certificate{w.servers}})
	testkit.NoError(t, err)
	pebble := front.Handler()
	go http.Serve(listener, http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/directory" {
			r.URL.Path = wfe.DirectoryPath
		}
		pebble.ServeHTTP(rw, r)
	}))
}
