//go:build e2e

package dns

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/cluster/testkit"
)

// These are the programs, named like the guide's blocks and their folders in /etc.
const (
	knot    = "knot"
	bind    = "bind"
	unbound = "unbound"
)

// server is a name server on a host of its own.
type server struct {
	*lan.Host
	program string
	dir     string
	process *process.Process
}

func (w *world) newServer(network *lan.Network, program string) *server {
	host, err := network.AddHost(program)
	testkit.NoError(w.t, err)
	return &server{Host: host, program: program, dir: w.t.TempDir()}
}

func (w *world) writeFile(s *server, name, content string) {
	testkit.NoError(w.t, os.WriteFile(filepath.Join(s.dir, name), []byte(content), 0o600))
}

// quoteGuide returns the first group of a pattern in the guide, with this test's names and folders.
func (w *world) quoteGuide(pattern string) string {
	guide, err := os.ReadFile("../../../docs/dns-updates.md")
	testkit.NoError(w.t, err)
	match := regexp.MustCompile(pattern).FindSubmatch(guide)
	if match == nil {
		w.t.Fatalf("the guide lacks %s", pattern)
	}
	return strings.NewReplacer(
		"example.se", provider,
		"198.51.100.53", w.secondary.Addr.String(),
		"/etc/"+w.primary.program, w.primary.dir,
		"/var/lib/"+w.primary.program, w.primary.dir,
	).Replace(string(match[1]))
}

func (w *world) quoteBlock(language string) string {
	return w.quoteGuide("(?s)```" + language + "\n(.*?)```")
}

// makeKey writes a new key file, which the primary reads at its next start.
func (w *world) makeKey() {
	command := w.quoteGuide(`ns1# (.* /etc/` + w.primary.program + `/altmail.key)`)
	testkit.NoError(w.t, exec.CommandContext(w.ctx, "sh", "-c", "umask 022; "+command).Run())
	key, err := os.Stat(filepath.Join(w.primary.dir, "altmail.key"))
	testkit.NoError(w.t, err)
	if key.Mode()&0o007 != 0 {
		w.t.Fatalf("every user can read the key that the guide makes: %v", key.Mode())
	}
}

// baseConfigs stand in for the files of Debian's packages. Their arguments are a folder and an address.
var baseConfigs = map[string]string{
	knot: `server:
  rundir: %[1]s
  listen: %[2]s
database:
  storage: %[1]s
log:
  - target: stderr
    any: info
`,
	bind: `options {
    directory "%[1]s"; listen-on { %[2]s; };
    pid-file none; session-keyfile none; recursion no; dnssec-validation no;
};
controls { };
`,
	unbound: `server:
  directory: "%[1]s"
  interface: %[2]s
  access-control: 10.0.0.0/8 allow
  username: ""
  chroot: ""
  pidfile: ""
  use-syslog: no
  aggressive-nsec: yes
`,
}

// secondaryConfigs also serve the hand-written main zone. Their arguments are a folder, the
// primary's address and the domain.
var secondaryConfigs = map[string]string{
	knot: `remote:
  - id: ns1
    address: %[2]s
acl:
  - id: ns1
    address: %[2]s
    action: notify
template:
  - id: default
    storage: %[1]s
    acl: ns1
zone:
  - domain: %[3]s
    file: main.zone
  - domain: mail.%[3]s
    master: ns1
  - domain: _domainkey.%[3]s
    master: ns1
`,
	bind: `zone "%[3]s" { type primary; file "%[1]s/main.zone"; };
zone "mail.%[3]s" { type secondary; primaries { %[2]s; }; };
zone "_domainkey.%[3]s" { type secondary; primaries { %[2]s; }; };
`,
}

func (w *world) writeConfig(s *server, text string) {
	w.writeFile(s, "config", fmt.Sprintf(baseConfigs[s.program], s.dir, s.Addr)+text)
}

// startServer starts a server and waits until it shows both signed zones.
func (w *world) startServer(s *server) {
	args := map[string][]string{knot: {"knotd"}, bind: {"named", "-g", "-4", "-n", "1"}, unbound: {"unbound", "-d"}}[s.program]
	cmd := exec.Command(args[0], append(args[1:], "-c", filepath.Join(s.dir, "config"))...)
	p, err := process.StartWith(w.ctx, filepath.Join(s.dir, "pid"), filepath.Join(s.dir, "log"), cmd, s.Start)
	testkit.NoError(w.t, err)
	s.process = p
	w.await("the start of "+s.program, func() bool {
		testkit.NoError(w.t, p.Ended())
		return len(s.listValues(mailHost, wire.TypeNSEC)) > 0 && len(s.listValues(keyZone, wire.TypeNSEC)) > 0
	})
}

func (w *world) stopServer(s *server) {
	if s.process != nil {
		testkit.NoError(w.t, s.process.Stop(context.Background()))
		s.process = nil
	}
}

// startServers starts the primary, the secondary and the resolver. mailRecords and keyRecords are
// added to the files of the two zones.
func (w *world) startServers(mailRecords, keyRecords string) {
	w.makeKey()
	w.writeFile(w.primary, mailHost+".zone", w.quoteBlock("zone")+mailRecords)
	w.writeFile(w.primary, keyZone+".zone", w.quoteBlock("zone")+keyRecords)
	w.writeConfig(w.primary, w.quoteBlock(w.primary.program))
	w.startServer(w.primary)

	const head = "$TTL 3600\n@ SOA ns2 postmaster 1 300 60 1209600 60\n@ NS ns2\nns1 A %s\nns2 A %s\n"
	w.writeFile(w.secondary, "main.zone", fmt.Sprintf(head, w.primary.Addr, w.secondary.Addr)+w.quoteBlock("delegation"))
	w.writeConfig(w.secondary, fmt.Sprintf(secondaryConfigs[w.secondary.program], w.secondary.dir, w.primary.Addr, provider))
	w.startServer(w.secondary)

	var config strings.Builder
	for _, zone := range []string{mailHost, keyZone} {
		for _, key := range w.primary.listValues(zone, wire.TypeDNSKEY) {
			fmt.Fprintf(&config, "  trust-anchor: \"%s. DNSKEY %s\"\n", zone, key)
		}
	}
	fmt.Fprintf(&config, "  local-zone: . static\n  local-zone: %s transparent\n", provider)
	fmt.Fprintf(&config, "stub-zone:\n  name: %s\n  stub-addr: %s\n", provider, w.secondary.Addr)
	w.writeConfig(w.resolver, config.String())
	w.startServer(w.resolver)
}

// listValues returns the data of a server's answer. It is empty if the server fails, or if it is the
// resolver and has not validated the answer.
func (s *server) listValues(name string, kind uint16) (values []string) {
	query := new(wire.Msg).SetQuestion(wire.Fqdn(name), kind).SetEdns0(4096, true)
	client := wire.Client{Timeout: answerTime}
	reply, _, err := client.Exchange(query, s.Addr.String()+":53")
	if err != nil || (s.program == unbound && !reply.AuthenticatedData) {
		return nil
	}
	for _, rr := range reply.Answer {
		if rr.Header().Rrtype == kind {
			values = append(values, strings.TrimPrefix(rr.String(), rr.Header().String()))
		}
	}
	return values
}
