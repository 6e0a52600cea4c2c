//go:build e2e

package outbound

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/idna"

	"altmail.se/altmail/bench/lab/namespace"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
)

// site is a scripted destination. In its texts, $D stands for its domain, and $1 to $9 for the
// addresses of its hosts. Host n has the name mxn.$D.
type site struct {
	name  string
	hosts []host
	// zone replaces the MX records, which otherwise list the hosts in order.
	zone   string
	signed bool
	// faults maps a query such as "AAAA mx1.$D" to its response code.
	faults map[string]string
	label  string   // precedes the domain
	to     []string // default: bo@$D
	// header and text are added to the message, and parameters to MAIL.
	header, text, parameters string

	// differs is the reason why Postfix delivers and altmail does not.
	differs string
	// undeliverable says that Postfix does not deliver to all recipients.
	undeliverable bool

	servers []*MX
}

// host is a mail server of a site.
type host struct {
	script     Script
	tls        *security
	down, ipv6 bool
}

// The two senders.
const (
	postfixAddress = "sender@postfix.example"
	postfixSource  = "127.0.2.9"
)

// A recipient counts as deferred after this many attempts. altmail has more, because it repeats
// some at once for another node.
const postfixTries, altmailTries = 4, 7

// result is what a sender reports for a recipient.
type result struct {
	status, reply string
	final         bool
}

// TestAgainstPostfix checks that altmail delivers wherever Postfix does, and only once. A site
// must name the reason for any difference.
func TestAgainstPostfix(t *testing.T) {
	if !namespace.Enter(t) { // Postfix needs its own resolv.conf
		return
	}
	w := newWorld(t)
	w.smtpPort, w.retry = "25", `["1s"]`
	sites := slices.Concat(dnsSites(), failingSites(), replySites(), tlsSites(), daneSites(), messageSites())
	zone := dnstest.StartAt(t, "127.0.0.1:53", "")
	w.resolvers["node1"] = zone
	for i, s := range sites {
		s.start(t, i+1, zone)
	}
	log := startPostfix(t)
	u := w.start(t, 1, "reply_timeout = '20s'\nnew_recipients_per_day = 1000").user(t)

	ours, theirs := map[string]result{}, map[string]result{}
	recipients := 0
	toAltmail, toPostfix := u.login(), dial(t, "127.0.0.1:25", "EHLO")
	for _, s := range sites {
		s.submit(toPostfix, postfixAddress, theirs)
		s.submit(toAltmail, u.Address, ours)
		recipients += len(s.to)
	}
	defer func() {
		for _, s := range sites {
			for _, to := range s.to {
				t.Logf("%s, %s\n\tPostfix: %.200v\n\taltmail: %.200v", s.name, to, theirs[to], ours[to])
			}
		}
	}()
	flush := time.Tick(30 * time.Second)
	until(t, "the final results", func() bool {
		select {
		case <-flush: // on a busy machine, Postfix has left a deferred message alone for three minutes
			runCommand(t, "/usr/sbin/postqueue", "-c", filepath.Join(filepath.Dir(log), "conf"), "-f")
		default:
		}
		readPostfixResults(t, log, theirs)
		for _, e := range u.queue() {
			for _, r := range e.Recipients {
				ours[toUnicode(r.Address)] = result{r.Status, r.Reply, r.Status != "pending" || e.Tries > altmailTries}
			}
		}
		return !slices.ContainsFunc(sites, func(s *site) bool {
			return slices.ContainsFunc(s.to, func(to string) bool { return !ours[to].final || !theirs[to].final })
		})
	})
	both := 0
	for _, s := range sites {
		if s.compare(t, u.Address, ours, theirs) {
			both++
		}
	}
	t.Logf("both delivered to %d of %d destinations, which have %d recipients", both, len(sites), recipients)
	if both < len(sites)*2/3 {
		t.Error("too few destinations got mail from both senders")
	}
}

// compare judges a site by the mail that its hosts have accepted. It reports whether both
// senders reached all recipients.
func (s *site) compare(t *testing.T, sender string, ours, theirs map[string]result) bool {
	complete, missed := true, false
	for _, to := range s.to {
		got, reference := s.findMail(sender, to), s.findMail(postfixAddress, to)
		complete = complete && len(reference) > 0
		if len(got) > 1 || (len(got) == 1) != (ours[to].status == "delivered") {
			t.Errorf("%s: %s has %d copies, and altmail reports %v", s.name, to, len(got), ours[to])
		}
		if len(got) > 0 && !strings.Contains(got[0].Data, dottedText) {
			t.Errorf("%s: the text was damaged:\n%.2000s", s.name, got[0].Data)
		}
		if len(got) == 0 && len(reference) > 0 {
			if missed = true; s.differs == "" {
				t.Errorf("%s: only Postfix delivered to %s; altmail reports %v", s.name, to, ours[to])
			}
		}
		if ours[to].status == "failed" && theirs[to].status == "deferred" {
			t.Errorf("%s: Postfix keeps the mail for %s; altmail reports %v", s.name, to, ours[to])
		}
	}
	if complete == s.undeliverable {
		t.Errorf("%s: undeliverable is %v, but Postfix reports %v", s.name, s.undeliverable, theirs[s.to[0]])
	}
	if s.differs != "" && !missed {
		t.Errorf("%s: this difference no longer occurs: %s", s.name, s.differs)
	}
	return complete && !missed
}

func (s *site) findMail(from, to string) (found []Mail) {
	for _, server := range s.servers {
		for _, m := range server.Accepted() {
			if m.From == from && slices.ContainsFunc(m.To, func(a string) bool { return toUnicode(a) == to }) {
				found = append(found, m)
			}
		}
	}
	return found
}

// toUnicode returns the form of an address by which results are compared.
func toUnicode(address string) string {
	at := strings.LastIndexByte(address, '@') + 1
	domain, err := idna.ToUnicode(strings.ToLower(address[at:]))
	if err != nil {
		return address
	}
	return address[:at] + domain
}

// start publishes site number n and starts its hosts.
func (s *site) start(t *testing.T, n int, zone *dnstest.Server) {
	name := fmt.Sprintf("%ss%d.example.net", s.label, n)
	domain, err := idna.ToASCII(name)
	testkit.NoError(t, err)
	values, records := []string{"$D", domain}, ""
	for i, h := range s.hosts {
		ip, kind, mx := fmt.Sprintf("127.1.%d.%d", n, i+1), "A", fmt.Sprintf("mx%d.%s", i+1, domain)
		if h.ipv6 {
			ip, kind = fmt.Sprintf("fd00::%d:%d", n, i+1), "AAAA"
			runCommand(t, "ip", "address", "add", ip, "dev", "lo", "nodad")
		}
		values = append(values, fmt.Sprint("$", i+1), ip)
		records += fmt.Sprintf("%s MX %d %s\n", domain, 10*(i+1), mx)
		zone.Add(mx + " " + kind + " " + ip)
		var secure func(net.Conn) net.Conn
		if h.tls != nil {
			var tlsa []string
			secure, tlsa = h.tls.prepare(t, mx, domain)
			for _, r := range tlsa {
				zone.Add("_25._tcp." + mx + " TLSA " + r)
			}
		}
		if !h.down {
			s.servers = append(s.servers, StartMXWithTLS(t, net.JoinHostPort(ip, "25"), secure, h.script))
		}
	}
	expand := strings.NewReplacer(values...).Replace
	zone.Add(expand(cmp.Or(s.zone, records)))
	zone.Secure(domain, s.signed)
	for query, code := range s.faults {
		kind, name, _ := strings.Cut(expand(query), " ")
		zone.FailType(name, kind, code)
	}
	if s.to == nil {
		s.to = []string{"bo@$D"}
	}
	for i, to := range s.to {
		s.to[i] = toUnicode(expand(to))
	}
}

const dottedText = "first\r\n.\r\n..\r\n.last\r\n"

// submit hands the site's message to a sender. A refusal is the result for all recipients.
func (s *site) submit(d *dialogue, from string, results map[string]result) {
	d.parameters = s.parameters
	message := "From: " + from + "\r\nTo: " + s.to[0] + "\r\n" + s.header + "\r\n" + dottedText + s.text
	if reply := d.transact(from, message, s.to...); reply[0] != '2' {
		for _, to := range s.to {
			results[to] = result{"refused", reply, true}
		}
	}
}

func runCommand(t *testing.T, name string, args ...string) []byte {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, args, err, out)
	}
	return out
}

// startPostfix starts Postfix with DANE and short waits, and returns the path of its log. The
// other settings of its SMTP client are the defaults.
func startPostfix(t *testing.T) string {
	dir := tempDir(t)
	conf, log := filepath.Join(dir, "conf"), filepath.Join(dir, "log")
	testkit.NoError(t, os.Mkdir(conf, 0o755))
	testkit.NoError(t, os.Mkdir(filepath.Join(dir, "queue"), 0o755))
	testkit.NoError(t, os.WriteFile(filepath.Join(conf, "main.cf"), fmt.Appendf(nil, `compatibility_level = 3.6
queue_directory = %[1]s/queue
data_directory = %[1]s/data
maillog_file = %[1]s/log
maillog_file_prefixes = /
myhostname = out.postfix.example
inet_interfaces = 127.0.0.1
inet_protocols = all
mynetworks = 127.0.0.0/8
mydestination =
alias_maps =
smtpd_peername_lookup = no
in_flow_delay = 0
transport_maps = inline:{ postfix.example=discard: }
smtp_bind_address = %[2]s
smtp_dns_support_level = dnssec
smtp_tls_security_level = dane
smtp_helo_timeout = 10s
queue_run_delay = 1s
minimal_backoff_time = 1s
maximal_backoff_time = 1s
`, dir, postfixSource), 0o644))
	runCommand(t, "cp", "/usr/share/postfix/master.cf.dist", filepath.Join(conf, "master.cf"))
	runCommand(t, "/usr/sbin/postconf", "-c", conf, "-F", "*/*/chroot=n")
	// Postfix waits for two seconds if its configuration is newer than that.
	runCommand(t, "touch", "-d", "1 minute ago", filepath.Join(conf, "main.cf"), filepath.Join(conf, "master.cf"))
	runCommand(t, "/usr/sbin/postfix", "-c", conf, "start")
	t.Cleanup(func() { runCommand(t, "/usr/sbin/postfix", "-c", conf, "abort") })
	return log
}

// Only the lines of the SMTP client are attempts. Others repeat a result for a dead site.
var postfixResult = regexp.MustCompile(`/smtp\[\d+\]: \w+: to=<(.*?)>, .*? status=(\w+) (.*)`)

func readPostfixResults(t *testing.T, log string, results map[string]result) {
	text, err := os.ReadFile(log)
	testkit.NoError(t, err)
	tries := map[string]int{}
	for _, m := range postfixResult.FindAllStringSubmatch(string(text), -1) {
		to := toUnicode(m[1])
		tries[to]++
		results[to] = result{m[2], m[3], m[2] != "deferred" || tries[to] >= postfixTries}
	}
}
