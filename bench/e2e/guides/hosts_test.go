//go:build e2e && linux

package guides

import (
	"slices"
	"strings"
	"testing"
)

// TestThreeHosts installs a provider and then works through the other guides.
func TestThreeHosts(t *testing.T) {
	l := enterLab(t, "node1", "node2", "node3", "backup")
	if l == nil {
		return
	}
	l.publish(outsideDomain, "@ MX 10 mx\n"+formatAddresses("outside")) // which is down, so mail waits
	l.check("backup", installPackage)
	// The omitted sections need an editor, a relay or further accounts.
	operations := readGuide(t, "docs/operations.md").omitSections("The unlock key as a systemd credential", "Set up by hand").
		omitSections("Install the old package") // it needs an older version
	sending := readGuide(t, "docs/sending.md").omitSections("Use a smarthost or routes", "Shared sender addresses")
	var runbook guide
	for _, page := range []string{"backup", "failures", "keys", "logs", "plans"} {
		runbook = append(runbook, readGuide(t, "docs/"+page+".md")...)
	}
	sections := func(names ...string) {
		for _, name := range names {
			l.play(runbook.section(t, name))
		}
	}
	// until plays a section up to a command, and returns the rest.
	until := func(name, start string) guide {
		g := runbook.section(t, name)
		i := slices.IndexFunc(g, func(c command) bool { return strings.HasPrefix(c.host+"# "+c.text, start) })
		if i < 0 {
			t.Fatalf("%q has no command %q", name, start)
		}
		l.play(g[:i])
		return g[i:]
	}
	const (
		imap     = "curl -sSk -u anna@example.se:" + password + " imaps://localhost/"
		readMail = imap + "'INBOX;UID=1' | grep 'It works'"
		twoWork  = `grep '"healthy": true' <(altmail cluster status --json)`
	)

	l.installProvider()
	l.check("node1", `printf 'Subject: test\r\n\r\nIt works.\r\n' | curl -sS smtp://localhost --mail-from '' --mail-rcpt anna@example.se -T -`)
	l.await("node3", readMail)
	sections("Set up backups", "Every day") // an upgrade begins with a backup
	l.play(operations)
	l.play(sending)
	sections("Create a plan", "Add a paying customer", "Record a payment")
	l.await("node1", imap+" -X 'CREATE Archive/2024'")
	l.await("node1", imap+"INBOX -X 'COPY 1 Archive/2024'")

	l.check("backup", "systemctl start altmail-backup")
	l.check("backup", "systemctl is-active altmail-backup.timer; altmail backup list --repo /srv/altmail-backup | grep node")
	l.check("backup", "grep AGE-SECRET-KEY- altmail-identity.txt > from-paper.txt")
	sections("Pull by hand", "Remove old snapshots", "Verify the repository", "Rehearse a restore")
	l.await("node1", "cp -r /srv/altmail-backup /mnt; chown -R altmail /mnt/altmail-backup")
	l.await("node1", imap+" -X 'DELETE Archive/2024'")
	sections("One account, one mailbox, one message", "A deleted mailbox", "The audit log", "Verify the audit log",
		"Check that deleted mail is erased", "Damaged disks", "Keys and erasure", "A new root key", "Mail that only its user can read")

	l.await("node1", "altmail cluster status")
	l.destroy("node3")
	sections("A node is lost")
	l.await("node3", "altmail cluster status; "+readMail)

	// The runbook recovers from node3, so that must be the survivor that holds most.
	rest := until("The majority is lost for good", "node3# systemctl stop")
	l.await("node3", "altmail cluster transfer node3")
	l.destroy("node2")
	l.play(rest)
	l.await("node1", readMail)

	l.destroy(nodes...)
	sections("Restore the whole cluster")
	l.await("node1", "altmail queue release --reason restored; "+twoWork+"; altmail cluster open")
	l.await("node2", readMail)
	l.awaitCounter("node1", "altmail_junk_renewals_total", "> 0") // the restored settings name the filter

	sections("Let the other nodes keep the unlock key")
	l.await("node2", "systemctl stop altmail")
	l.await("node1", `rm -f /etc/altmail/unlock.key
		sed -i "s/^source = .*/source = 'peers'/" /etc/altmail/altmail.toml
		systemctl stop altmail; systemctl start --no-block altmail`) // it is not ready without its key
	sections("Start when no other node runs")
	l.await("node2", "systemctl start altmail")
	l.await("node1", readMail)
}
