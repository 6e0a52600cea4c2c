//go:build e2e && linux

package guides

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/garage"
	"altmail.se/altmail/cluster/testkit"
)

const (
	oldVersion = "0.2.0"
	oldLevel   = 2
	// oldDistVariable names the directory with the packages of oldVersion.
	oldDistVariable = "ALTMAIL_OLD_DIST"
	// oldGuides has the guides from that package.
	oldGuides  = "/run/lab/old/usr/share/doc/altmail/docs/"
	repository = "--repo /srv/altmail-backup"
)

// upgrade is a provider that has installed oldVersion, and follows today's guide to the upgrade.
type upgrade struct {
	*lab
	guide      guide
	clients    *clients
	customers  *customers
	newVersion string
	versions   map[string]string // that each host has installed
}

// TestUpgradeFromRelease upgrades two nodes and the backup host, returns to the old version, and then
// upgrades all. Clients use every node meanwhile. A rolling upgrade stops no mail (P8).
func TestUpgradeFromRelease(t *testing.T) {
	if os.Getenv(oldDistVariable) == "" {
		t.Skip("needs the package of " + oldVersion + ": .ci/long upgrade")
	}
	l := enterLabFor(t, 45*time.Minute, "node1", "node2", "node3", "backup")
	if l == nil {
		return
	}
	u := &upgrade{lab: l, guide: readGuide(t, "docs/operations.md"), versions: map[string]string{}}
	u.newVersion = strings.TrimSuffix(shell(t, workDir, "dpkg-deb -f altmail_*.deb Version"), "-1\n")
	u.installOldProvider()
	u.customers = l.addCustomers()
	var stopClients func()
	u.clients, stopClients = l.startClients()
	u.clients.awaitTraffic(nodes...)
	// Snapshots have their time in whole seconds, so this must lie well between the first and the next.
	betweenSnapshots := time.Now()
	u.awaitOffloading()
	u.verify()

	l.play(u.guide.section(t, "1. Prepare"))
	lastOldSnapshot := u.pullFrom("node1")

	t.Log("Two nodes and the backup host are upgraded, and use what the old level permits.")
	u.upgradeNode("node1")
	u.nameSite("node1")
	l.await("node1", "altmail cluster status --json | grep sites_pending")
	u.leadAll("node1")
	l.run("node1", "altmail sieve rule add "+subscriber+" subject bill --move Bills")
	l.run("node1", "altmail account set "+subscriber+" --no-training")
	for _, node := range []string{"node1", "node3", "node1"} {
		u.customers.payAt(node)
	}
	u.pullFrom("node1")
	u.upgradeNode("node2")
	u.upgradeBackupHost()
	u.pullFrom("node3")
	u.pullFrom("node2")
	// This removes the snapshot with deleted mail, whose body the new version leaves in the repository.
	l.run("backup", fmt.Sprintf("runuser -u altmail -- altmail backup prune %s --max-unused 50%% --keep-within %.0fs", repository, time.Since(betweenSnapshots).Seconds()))
	l.check("backup", "test -s /srv/altmail-backup/unused")
	u.awaitOffloading()
	u.checkLevel(oldLevel)
	u.verify()

	t.Log("All return to the old version.")
	l.check("node1", "sed -i '/^site = /d' /etc/altmail/altmail.toml")
	for _, host := range []string{"node2", "node1", "backup"} {
		u.downgrade(host)
	}
	u.leadAll("node1")
	u.customers.payAt("node1")
	u.checkFilterRule("node1")
	u.verify()
	l.check("backup", "systemctl start altmail-backup")
	u.drill()

	t.Log("All nodes are upgraded.")
	u.upgradeNode("node1")
	u.upgradeNode("node2")
	u.leadAll("node3") // so the old version decides on the level until its end
	u.checkLevel(oldLevel)
	u.upgradeNode("node3")
	u.checkLevel(oldLevel + 1)
	u.checkOldNodeIsRefused("node3")
	for _, node := range nodes {
		u.nameSite(node)
	}
	l.await("node1", "altmail cluster status | grep 'Any one site may fail'")
	u.checkOldBackupHost(lastOldSnapshot)
	u.upgradeBackupHost()
	for _, node := range nodes {
		u.customers.payAt(node)
	}
	u.customers.prepay("node2", latecomer)
	u.checkFilterRule("node2")
	u.awaitOffloading()
	u.verify()
	stopClients() // the filter would take their random text for spam
	u.clients.verifyMail()

	for _, node := range nodes {
		l.check(node, "apt install -y rspamd redis-server")
	}
	l.run("node1", "altmail filter setup")
	for _, node := range nodes {
		u.awaitFiltering(node)
	}
	l.await("node1", "altmail cluster status")
	u.customers.checkFeaturesWork("node2")
	l.check("backup", "systemctl start altmail-backup")
	u.drill()
	l.run("backup", "altmail backup drill --identity from-paper.txt --snapshot "+lastOldSnapshot+" "+repository)
}

// offerPackage makes one version's package the only one in the working directory.
func (u *upgrade) offerPackage(version string) {
	dist := "$ALTMAIL_DIST"
	if version == oldVersion {
		dist = "$" + oldDistVariable
	}
	shell(u.t, workDir, `rm -f ./*.deb; cp "`+dist+`"/altmail_*_amd64.deb .`)
}

// installOldProvider follows the guides of the old version, and adds POP3, domains and a bucket.
func (u *upgrade) installOldProvider() {
	t := u.t
	u.offerPackage(oldVersion)
	shell(t, workDir, "dpkg-deb -x altmail_*.deb /run/lab/old")
	u.publish(outsideDomain, "@ MX 10 mx\n@ TXT \"v=spf1 ip4:"+nameServer+"/24 -all\"\n"+formatAddresses("outside")) // which is down
	u.installProviderBy(readGuideFile(t, oldGuides+"install.md"))
	u.check("backup", installPackage)
	u.check("node1", "altmail config unset junk.rspamd junk.rspamd_controller") // until the clients have stopped
	for _, node := range nodes {
		u.versions[node] = oldVersion
		u.check(node, `sed -i '/^\[pop3s\]/,/^listen/ s/^listen.*/listen = [":995"]/' /etc/altmail/altmail.toml; systemctl restart altmail`)
		u.await(node, "altmail cluster status")
	}
	u.check("node1", `altmail config set provider.unchecked_domains customer.se,second.example
		altmail domain add customer.se; altmail domain add second.example`)

	// The first snapshot has a message that no later one has.
	backups := readGuideFile(t, oldGuides+"backup.md")
	imap := "curl -sSk -u " + anna + ":" + password + " imaps://localhost/"
	u.await("node1", imap+" -X 'CREATE Old'")
	u.check("node1", `printf 'Subject: old\r\n\r\nHello.\r\n' >/tmp/mail; `+imap+"Old -T /tmp/mail; "+imap+"Trash -T /tmp/mail")
	u.play(backups.section(t, "Set up backups"))
	u.play(backups.section(t, "Every day"))
	u.check("backup", "grep AGE-SECRET-KEY- altmail-identity.txt > from-paper.txt")
	u.check("node1", imap+" -X 'DELETE Old'; altmail account deleted purge "+anna)

	store, err := garage.Start(t.Context(), garage.Options{Dir: t.TempDir(), Nodes: 1, NoSync: true, Endpoint: nameServer + ":3900"})
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, store.Stop()) })
	shell(t, workDir, "cp -p "+store.KeyFile+" s3.json")
	// The nodes free a body after a twelfth of this time.
	u.run("node1", "altmail config set store.erase_within 6m")
	u.run("node1", "altmail bucket attach '"+store.Address("")+"' --s3-keys s3.json --after 0s")
}

// awaitOffloading waits until further bodies have left the nodes.
func (u *upgrade) awaitOffloading() {
	u.t.Helper()
	const count = `altmail bucket status --json | grep -oP '"offloaded_bodies": *"\K\d+' | awk '{ n += $1 } END { print n }'`
	before := strings.TrimSpace(u.await("node1", count))
	u.await("node1", "(( $("+count+") > "+before+" ))")
}

// verify checks the mail, the payments and all that a customer stores on the page.
func (u *upgrade) verify() {
	u.t.Helper()
	u.clients.verifyMail()
	u.customers.checkTerms()
	testkit.NoError(u.t, u.customers.keeper.Verify(u.t.Context(), u.reachNode("node1")))
}

// playOn plays a section of the guide on another host than the one in its prompts.
func (u *upgrade) playOn(host, section string) {
	u.t.Helper()
	for _, c := range u.guide.section(u.t, section) {
		out := u.run(host, c.text)
		if found := regexp.MustCompile(`(?m)^altmail: .*`).FindString(out); found != "" {
			u.t.Errorf("%s prints on %s: %s", c.text, host, found)
		}
	}
}

// checkVersions waits until the status shows the version that each node has installed.
func (u *upgrade) checkVersions(host string) {
	u.t.Helper()
	for _, node := range nodes {
		u.await(host, fmt.Sprintf(`{ altmail cluster status || true; } | grep '^%s' | tr ' ' '\n' | grep -xF '%s'`, node, u.versions[node]))
	}
}

func (u *upgrade) upgradeNode(node string) {
	u.t.Helper()
	u.offerPackage(u.newVersion)
	u.playOn(node, "2. Upgrade each node")
	u.versions[node] = u.newVersion
	u.checkVersions(node)
	u.clients.awaitTraffic(nodes...)
}

func (u *upgrade) upgradeBackupHost() {
	u.t.Helper()
	u.offerPackage(u.newVersion)
	u.play(u.guide.section(u.t, "Upgrade the backup host"))
	u.check("backup", "systemctl is-active altmail-backup.timer; altmail version | grep -F '"+u.newVersion+"'")
}

// downgrade takes a host back to the old version.
func (u *upgrade) downgrade(host string) {
	u.t.Helper()
	u.offerPackage(oldVersion)
	const section = "Install the old package"
	if host == "backup" {
		u.run(host, u.guide.section(u.t, section)[0].text)
		u.check(host, "systemctl is-active altmail-backup.timer; altmail version | tr ' ,' '\\n' | grep -xF "+oldVersion)
		return
	}
	u.playOn(host, section)
	u.versions[host] = oldVersion
	u.checkVersions(host)
	u.clients.awaitTraffic(nodes...)
}

// nameSite gives an upgraded node a site of its own.
func (u *upgrade) nameSite(node string) {
	u.t.Helper()
	u.check(node, `sed -i '/^\[cluster\]/a site = "site-of-`+node+`"' /etc/altmail/altmail.toml; systemctl restart altmail`)
	u.await(node, "{ altmail cluster status || test $? = 3; } | grep '1 more node may fail'")
}

// leadAll makes a node the leader of all groups, and lets it serve as such.
func (u *upgrade) leadAll(node string) {
	u.t.Helper()
	u.await(node, "altmail cluster transfer "+node)
	u.clients.awaitTraffic(nodes...)
}

// checkLevel waits until the status shows a feature level, and checks that no group has a higher one.
func (u *upgrade) checkLevel(want int) {
	u.t.Helper()
	command := u.guide.section(u.t, "3. Finish")[0].text
	u.await("node1", fmt.Sprintf("{ %s || test $? = 3; } | grep -x 'Feature level in use: %d'", command, want))
	var status struct{ Groups []struct{ Level int } }
	testkit.NoError(u.t, json.Unmarshal([]byte(u.await("node1", "altmail cluster status --json 2>/dev/null || test $? = 3")), &status))
	if slices.ContainsFunc(status.Groups, func(g struct{ Level int }) bool { return g.Level > want }) {
		u.t.Fatalf("the groups have the levels %v, want %d", status.Groups, want)
	}
}

// checkFilterRule checks that a node files mail by the filter that was made during the upgrade.
func (u *upgrade) checkFilterRule(node string) {
	u.t.Helper()
	subject := "bill-" + rand.Text()
	testkit.NoError(u.t, deliverFromStranger(node, contact, subscriber, []byte("From: "+contact+"\r\nSubject: "+subject+"\r\n\r\nHello.\r\n")))
	u.awaitSubject(node, subscriber, "Bills", subject)
}

// awaitFiltering sends mail to a node until its spam filter has judged one.
func (u *upgrade) awaitFiltering(node string) {
	u.t.Helper()
	u.await("backup", fmt.Sprintf(`swaks --silent 2 --server %[1]s --from %[2]s --to %[3]s --h-Subject %[1]s
		for mailbox in INBOX Junk; do
			curl -sS -u %[3]s:%[4]s imaps://%[1]s/$mailbox -X 'SEARCH SUBJECT %[1]s HEADER X-Spam-Score ""'
		done | grep '[0-9]'`, machines[node].fqdn, contact, prepayer, password))
}

var pulledSnapshot = regexp.MustCompile(`snapshot (\w+) of .*: (\d+) bod\w+, (\d+) of them new`)

// pullFrom pulls a snapshot from a node, and returns its id. It must build on the earlier ones.
func (u *upgrade) pullFrom(node string) string {
	u.t.Helper()
	out := u.run("backup", "runuser -u altmail -- altmail backup pull --credential /etc/altmail/backup.json "+repository+" --from "+machines[node].fqdn+":7190")
	m := pulledSnapshot.FindStringSubmatch(out)
	if m == nil || m[2] == m[3] {
		u.t.Fatalf("the pull is not incremental: %s", out)
	}
	return m[1]
}

// drill verifies the repository and rehearses a restore, with the version of the backup host.
func (u *upgrade) drill() {
	u.t.Helper()
	backups := readGuide(u.t, "docs/backup.md")
	u.play(backups.section(u.t, "Verify the repository"))
	checkMatches(u.t, strings.Join(u.play(backups.section(u.t, "Rehearse a restore")), ""), "the drill passed")
}

// checkOldBackupHost checks what the old version can still do with a cluster at the new level.
func (u *upgrade) checkOldBackupHost(oldSnapshot string) {
	u.t.Helper()
	u.pullFrom("node2")
	const drill = "altmail backup drill --identity from-paper.txt " + repository
	out := u.check("backup", "! "+drill+" 2>&1")
	u.t.Log(out)
	checkMatches(u.t, out, "newer|upgrade")
	u.run("backup", drill+" --snapshot "+oldSnapshot)
}

// checkOldNodeIsRefused installs the old package too late. That must say why it fails, and do no harm.
func (u *upgrade) checkOldNodeIsRefused(node string) {
	t := u.t
	t.Helper()
	u.offerPackage(oldVersion)
	t.Log(u.check(node, u.guide.section(t, "Install the old package")[0].text+" 2>&1 || true"))
	t.Log(u.await(node, "journalctl -o cat -u altmail | grep 'the cluster uses a newer feature level; upgrade altmail on this node'"))
	u.clients.awaitTraffic(slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == node })...)

	u.offerPackage(u.newVersion)
	for _, c := range u.guide.section(t, "If the level has risen") {
		u.run(node, c.text)
	}
	u.checkVersions(node)
	u.clients.awaitTraffic(nodes...)
}
