//go:build e2e && linux

package guides

import (
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// rspamdCache has the lists that rspamd compiles at its first start. Every host gets a copy, which
// saves ten seconds of CPU time for each.
var rspamdCache struct {
	sync.Mutex
	dir string
}

func buildRspamdCache(t *testing.T) string {
	rspamdCache.Lock()
	defer rspamdCache.Unlock()
	if rspamdCache.dir == "" {
		dir, err := os.MkdirTemp("", "rspamd")
		testkit.NoError(t, err)
		rspamdCache.dir = dir
		shell(t, dir, `unshare --net rspamadm --var=DBDIR="$PWD" mime urls /etc/debian_version`)
	}
	return rspamdCache.dir
}

// dialIMAP logs in at a host.
func (l *lab) dialIMAP(host, address string) *client.IMAP {
	l.t.Helper()
	dialer := client.Dialer{Timeout: patience, TLS: &tls.Config{InsecureSkipVerify: true}}
	c, err := dialer.IMAP(l.t.Context(), machines[host].address+":993")
	testkit.NoError(l.t, err)
	testkit.NoError(l.t, c.Login(address, password, false))
	return c
}

// deliverFromStranger sends a message to port 25 of a host, from an address that has no name and
// is not trusted.
func deliverFromStranger(host, from, to string, raw []byte) error {
	return client.Deliver(machines[host].address+":25", false, from, []string{to}, raw, 2*patience)[0].Err
}

// awaitCounter waits until a counter of altmail stats, summed over its labels, passes a comparison
// such as ">= 2". It returns the sum.
func (l *lab) awaitCounter(host, name, comparison string) int {
	l.t.Helper()
	const sum = `altmail stats | awk -F= '/^%s/ { found = 1; sum += $NF } END { print sum; exit !(found && sum %s) }'`
	value, err := strconv.Atoi(strings.TrimSpace(l.await(host, fmt.Sprintf(sum, name, comparison))))
	testkit.NoError(l.t, err)
	return value
}

// awaitTraining waits until the hosts' filters have all lessons that their nodes have found. Thousands
// of them may take longer than await waits.
func (l *lab) awaitTraining(hosts ...string) {
	l.t.Helper()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for _, host := range hosts {
		const gauge = "altmail_junk_lessons_pending"
		for l.awaitCounter(host, gauge, ">= 0") > 0 {
			<-tick.C
		}
	}
}

// filterDisk has every file that the host of TestFilter has written to its disk.
const filterDisk = "/run/lab/disks/node1/upper"

// marker is a word that is only in the messages of TestFilter.
const marker = "quokkamarker"

// makeMarkedMessage returns a new message that has the marker wherever rspamd looks.
func makeMarkedMessage(contentType string) []byte {
	text := fmt.Sprintf(`Received: from %[1]s.example.org ([11.0.0.99]) by mx.example.org; %[2]s
From: %[1]s <%[1]s@example.org>
To: %[1]s <anna+%[1]s@example.se>
Reply-To: %[1]s@%[1]s.org
Subject: About the %[1]s
Date: %[2]s
Message-ID: <%[3]s@%[1]s.org>
MIME-Version: 1.0
Content-Type: %[4]s

Yesterday seven hungry %[1]s visitors carried yellow baskets across frozen rivers toward distant
mountain villages, singing %[3]s. <a href="https://%[1]s.org/%[1]s">Read more</a>
`, marker, time.Now().Format(time.RFC1123Z), rand.Text(), contentType)
	return []byte(strings.ReplaceAll(text, "\n", "\r\n"))
}

// checkFilterJudges fails unless a new message arrives with a score. Under load, rspamd may need
// longer than the default of junk.timeout, so TestFilter raises that.
func (l *lab) checkFilterJudges() {
	t := l.t
	t.Helper()
	testkit.NoError(t, deliverFromStranger("node1", marker+"@example.org", "anna+"+marker+"@example.se", makeMarkedMessage("text/html")))
	c := l.dialIMAP("node1", "anna@example.se")
	defer c.Close()
	_, err := c.Select("INBOX", "")
	testkit.NoError(t, err)
	last, err := c.Fetch("*", "BODY.PEEK[]", "")
	testkit.NoError(t, err)
	if len(last) != 1 {
		t.Fatalf("got %d messages, want the last one", len(last))
	}
	checkMatches(t, string(last[0].Data), "^X-Spam-Score: ")
	_, err = c.Copy(true, "*", "Trash")
	testkit.NoError(t, err)
}

// TestFilter follows the spam filter of one host from its setup to the removal of the package.
func TestFilter(t *testing.T) {
	l := enterLab(t, "node1")
	if l == nil {
		return
	}
	l.addFilterLater()
	l.checkFilterJudges()
	l.checkFilterThresholds()
	l.checkFilterKeepsSecrets()

	// An upgrade of rspamd restarts ours.
	const pid = "systemctl show -P MainPID altmail-rspamd"
	before := l.check("node1", pid)
	l.check("node1", "dpkg-trigger --no-await /usr/bin/rspamd; dpkg --triggers-only altmail")
	if l.check("node1", pid) == before {
		t.Error("an upgrade did not restart rspamd")
	}
	l.checkFilterJudges()

	// A power failure empties the filter, and may damage rspamd's cache.
	l.powerOff("node1")
	shell(t, filterDisk, "truncate -s 4096 var/cache/altmail-rspamd/*.unser")
	l.boot("node1")
	l.awaitCounter("node1", "altmail_junk_learned", ">= 2")
	l.checkFilterJudges()
	l.check("node1", findMarker)

	// A mistake in the operator's additions is reported, and stops no mail.
	l.check("node1", "mkdir /etc/altmail-filter; echo '.include \"/missing\"' >/etc/altmail-filter/rspamd.conf; systemctl restart altmail-rspamd")
	checkMatches(t, l.check("node1", "! altmail filter setup 2>&1"), "rspamd does not judge")
	l.await("node1", "journalctl -u altmail-rspamd | grep /missing")
	testkit.NoError(t, deliverFromStranger("node1", contact, "postmaster@example.se", makeMarkedMessage("text/html")))
	checkMatches(t, l.check("node1", "chmod 750 /etc/altmail-filter; ! altmail filter setup 2>&1"), "cannot read all of")
	l.check("node1", "rm -r /etc/altmail-filter")

	l.play(readGuide(t, "docs/filtering.md").section(t, "Change the filter"))
	l.await("node1", "curl -sS --unix-socket /run/altmail-filter/controller.sock http://localhost/actions | grep '\"add header\",\"value\":7'")
	l.play(readGuide(t, "docs/filtering.md").section(t, "Use lists on the network"))
	l.check("node1", logQueries)
	l.checkFilterJudges()
	l.await("node1", "journalctl -u unbound | grep "+marker) // so findMarker would have seen a question

	l.check("node1", "dpkg --purge altmail; test ! -e /var/cache/altmail-rspamd; ! pgrep -u altmail-filter")
}

// addFilterLater sets up a host that lacks Redis, and then adds the filter as the guide says.
func (l *lab) addFilterLater() {
	t := l.t
	t.Helper()
	const setup = "altmail setup --domain example.se --contact " + contact + " --acme-directory none"
	l.check("node1", "mv /usr/bin/redis-server /root; dpkg -i altmail_*.deb")
	checkMatches(t, l.check("node1", setup), "^WARNING .*no working spam filter.*apt install rspamd redis-server")
	checkMatches(t, l.check("node1", setup), "no spam filter; altmail filter setup adds it")
	l.run("node1", "altmail account add anna@example.se")
	l.await("node1", "grep junk_filter_missing <(altmail cluster status --json)")
	l.check("node1", "mv /root/redis-server /usr/bin; dpkg-trigger --no-await /usr/bin/redis-server; dpkg --triggers-only altmail")
	l.check("node1", "systemctl is-active altmail-rspamd.socket")

	// The operator's own filter stays, and ours does not run beside it.
	l.run("node1", "altmail config set junk.rspamd 127.0.0.1:11333 junk.timeout 3m cluster.min_nodes 1")
	checkMatches(t, l.check("node1", setup+"; ! altmail filter setup"), "filter of your own, which stays", "rspamd of your own; to replace it")
	l.check("node1", "altmail config show | grep 127.0.0.1:11333; ! pgrep -u altmail-filter")
	l.run("node1", "altmail config unset junk.rspamd")

	// The configuration of Debian's own instance has no effect on ours.
	l.check("node1", `echo 'type = "console"; level = "info";' >/etc/rspamd/local.d/logging.inc`)
	commands := readGuide(t, "docs/filtering.md").section(t, "rspamd")
	checkMatches(t, l.run("node1", commands[len(commands)-1].text), "has judged one test message and learned another")
	l.check("node1", "! runuser -u nobody -- curl -s --unix-socket /run/altmail-filter/controller.sock http://localhost/ping")
}

// checkFilterThresholds checks that submitted mail has the higher threshold, and that no score refuses mail.
func (l *lab) checkFilterThresholds() {
	l.t.Helper()
	const (
		doubtful = "X-Spam-Flag: yes\r\nX-KLMS-AntiSpam-Status: spam\r\n"
		awful    = doubtful + "X-UI-Filterresults: junk:1\r\nX-Forefront-Antispam-Report: SFV:SPM\r\n"
	)
	for _, c := range []struct{ fields, user, action string }{
		{doubtful, "", "add header"},
		{doubtful, "anna@example.se", "no action"},
		{awful, "", "add header"},
		{awful, "anna@example.se", "add header"},
	} {
		scan := "curl -sS --unix-socket /run/altmail-filter/worker.sock http://localhost/checkv2 --data-binary @- -H User:" + c.user
		answer := repeat(l.t, always, c.fields+string(makeMarkedMessage("text/html")), l.on("node1", scan)...)
		checkMatches(l.t, answer, `"action":"`+c.action+`"`)
	}
}

// logQueries makes a host's resolver write each question to the journal.
const logQueries = "unbound-control set_option log-queries: yes"

// findMarker fails if the marker is in a host's journal or in one of its files in memory.
const findMarker = "journalctl --sync; journalctl -a -o export >/tmp/journal; " +
	"grep -rlia -D skip --exclude-dir=lab " + marker + " /run /dev/shm /tmp /var/tmp >/tmp/found || true; ! grep . /tmp/found"

// checkFilterKeepsSecrets makes the filter judge, learn and fail, and checks that nothing of the mail
// has reached a file, a log or the network.
func (l *lab) checkFilterKeepsSecrets() {
	t := l.t
	t.Helper()
	l.check("node1", logQueries)
	c := l.dialIMAP("node1", "anna@example.se")
	defer c.Close()
	repeated := makeMarkedMessage("text/html")
	malformed := makeMarkedMessage("multipart/mixed; charset=" + marker + "; boundary=" + marker)
	for _, raw := range [][]byte{repeated, repeated, malformed} {
		testkit.NoError(t, deliverFromStranger("node1", marker+"@example.org", "postmaster@example.se", raw))
		_, _, err := c.Append("Junk", nil, raw)
		testkit.NoError(t, err)
	}
	_, _, err := c.Append("Archive", nil, makeMarkedMessage("text/plain; charset="+marker))
	testkit.NoError(t, err)
	l.awaitCounter("node1", "altmail_junk_learned", ">= 2")
	l.awaitTraining("node1")

	l.check("node1", "systemctl stop altmail-redis")
	l.checkFilterJudges()
	l.awaitCounter("node1", "altmail_junk_training_up", "== 0")
	l.check("node1", "systemctl start altmail-redis")
	l.awaitCounter("node1", "altmail_junk_training_up", "== 1")
	l.check("node1", findMarker)

	// Neither program has a network, and rspamd has not even tried to ask DNS.
	for _, unit := range []string{"altmail-rspamd", "altmail-redis"} {
		l.check("node1", "cd /proc/$(systemctl show -P MainPID "+unit+")/net; grep '^Udp: 0 0 0 0 ' snmp; ! grep eth0 dev")
	}

	l.check("node1", "systemctl restart altmail-redis altmail-rspamd") // both may save data when they stop
	l.checkFilterJudges()

	// Tokens are hashes, which no search would find. So the filter may have only compiled rules on disk.
	uid := strings.TrimSpace(l.check("node1", "id -u altmail-filter"))
	if found := shell(t, filterDisk, "find . -ignore_readdir_race -type f -uid "+uid+" ! -path './var/cache/altmail-rspamd/*hs*'"); found != "" {
		t.Errorf("the filter has written these files:\n%s", found)
	}
	if found := shell(t, filterDisk, "grep -rlias -D skip "+marker+" . || true"); found != "" {
		t.Errorf("the marker is in these files:\n%s", found)
	}
}
