//go:build e2e && linux

package guides

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

const (
	containerGuide = "docs/container.md"
	imageFiles     = "altmail_*_image_amd64.tar"
)

// preparePodman puts the image into the working directory, and adapts the hosts' podman to the lab. Its
// containers trust the lab's certificate authority. Their storage cannot be an overlay on the host's own.
func (l *lab) preparePodman(hosts ...string) {
	l.t.Helper()
	l.t.Setenv("PATH", "/usr/local/bin:"+os.Getenv("PATH"))
	shell(l.t, "/", `cp "$ALTMAIL_DIST"/`+imageFiles+" /run/lab/podman "+workDir)
	for _, host := range hosts {
		l.check(host, `
			mkdir -p /opt/podman /var/lib/containers
			mount -t tmpfs tmpfs /var/lib/containers
			mv /usr/bin/podman /opt/podman
			printf '#!/bin/sh\nPODMAN=/opt/podman/podman exec %s --volume /run/lab/roots.pem:/etc/ssl/certs/ca-certificates.crt:ro -- "$@"\n' \
				"$PWD/podman" >/usr/bin/podman
			chmod +x /usr/bin/podman
			printf '[containers]\npids_limit = 0\n[engine]\nruntime = "runc"\n' >/etc/containers/containers.conf`)
	}
}

func TestImageContents(t *testing.T) {
	t.Parallel()
	dist, dir := buildRelease(t), t.TempDir()
	shell(t, dir, fmt.Sprintf("tar -xOf %q/%s layer.tar | tar -x; tar -xf %[1]q/altmail_*_linux_amd64.tar.gz", dist, imageFiles))
	shell(t, dir, "cmp usr/bin/altmail altmail_*/bin/altmail; cmp usr/share/doc/altmail/copyright altmail_*/share/doc/altmail/copyright")
	checkMatches(t, shell(t, dist, "cat SHA256SUMS"), `_image_amd64\.tar$`)
	roots := shell(t, dir, "openssl crl2pkcs7 -nocrl -certfile etc/ssl/certs/ca-certificates.crt | openssl pkcs7 -print_certs -noout")
	checkMatches(t, roots, "^subject=.*ISRG Root X1") // that of Let's Encrypt
}

// TestContainerDemo follows "Try the demo", and types on the host what the demo prints.
func TestContainerDemo(t *testing.T) {
	l := enterLab(t, "node1")
	if l == nil {
		return
	}
	l.preparePodman("node1")
	try := readGuide(t, containerGuide).section(t, "Try the demo")
	l.run("node1", try[0].text)

	args := l.on("node1", fmt.Sprintf("script -qec %q /dev/null", try[1].text))
	demo := exec.CommandContext(t.Context(), args[0], args[1:]...)
	demo.Stderr = os.Stderr
	keyboard, err := demo.StdinPipe()
	testkit.NoError(t, err)
	screen, err := demo.StdoutPipe()
	testkit.NoError(t, err)
	testkit.NoError(t, demo.Start())
	printed := ""
	for s := bufio.NewScanner(screen); !strings.Contains(printed, "Ctrl-C") && s.Scan(); {
		printed += s.Text() + "\n"
	}
	t.Log(printed)
	checkMatches(t, printed, "^  kill -9 ", "^  podman exec .* serve ")
	checkMatches(t, l.check("node1", "ps -o uid= -C altmail"), `\A(\s*65532\n){4}\z`)

	outputs := ""
	for _, m := range regexp.MustCompile(`(?m)^  (.*)`).FindAllStringSubmatch(printed, -1) {
		line := strings.Replace(m[1], " &", " >/dev/null 2>&1 &", 1)
		outputs += l.await("node1", line) // an election follows the kill
	}
	checkMatches(t, outputs, "It works.", "It still works.", "1 more node may fail")

	_, err = io.WriteString(keyboard, "\x03")
	testkit.NoError(t, err)
	_, err = io.Copy(t.Output(), screen)
	testkit.NoError(t, err)
	testkit.NoError(t, demo.Wait())
	checkMatches(t, l.check("node1", "podman ps --all --quiet; podman volume ls --quiet"), `\A\z`)
}

// TestContainerCluster follows the guide on three hosts, loses containers, and gets them back from
// their volumes.
func TestContainerCluster(t *testing.T) {
	l := enterLab(t, nodes...)
	if l == nil {
		return
	}
	l.preparePodman(nodes...)
	l.publish(outsideDomain, "@ MX 10 mx\n"+formatAddresses("outside"))
	g := readGuide(t, containerGuide)
	l.play(g.section(t, "1. Load the image"))

	// Setup makes no unlock key that would end with its container.
	const setupWithoutMount = "! podman run --rm --no-healthcheck --network host localhost/altmail setup --domain example.se --contact " + contact + " 2>&1"
	checkMatches(t, l.check("node1", setupWithoutMount), "/etc/altmail: permission denied; mount a directory")

	l.play(g.section(t, "2. Create the directories"))
	install := readGuide(t, "docs/install.md").omitSections("1. Install the package")
	outputs := strings.Join(l.installProviderBy(install), "")
	checkMatches(t, outputs, "WARNING .* no spam filter; .*docs/container.md")
	l.play(g.section(t, "Check a node"))
	l.checkContainerSecrets(outputs)

	const anna = "anna@example.se"
	var subjects []string
	deliver := func(host string) {
		t.Helper()
		subjects = append(subjects, fmt.Sprint("message-", len(subjects)))
		writeFile(t, workDir+"/message", string(client.Octets(subjects[len(subjects)-1], 100<<10)))
		l.await("node2", "curl -sS smtp://"+machines[host].address+" --mail-from '' --mail-rcpt "+anna+" -T message")
	}
	// The node sees the client's own address, and has a certificate that the client accepts.
	deliver("node1")
	fetch := "curl -sS -u " + anna + ":" + password + " --connect-to ::" + machines["node3"].address + ": 'imaps://mail.example.se/INBOX;UID=1'"
	checkMatches(t, l.await("node2", fetch), `^Received: from .*\[`+machines["node2"].address+`\]`)
	l.await("node1", "journalctl -u altmail | grep 'mail accepted'")

	// The unit replaces a container that was removed. With its unit stopped, one stays away.
	const containerID = "podman inspect --type container --format '{{.Id}}' altmail"
	removed := l.check("node1", containerID)
	l.check("node1", "podman rm --force --time 0 altmail || true") // the unit removes it too
	l.await("node1", containerID+" | grep -v "+strings.TrimSpace(removed)+"; podman healthcheck run altmail")
	l.check("node3", "systemctl stop altmail; ! podman container exists altmail")
	l.await("node3", "journalctl -u altmail | grep msg=stopping; journalctl -u altmail | grep 'Deactivated successfully'")
	deliver("node1")
	deliver("node2")

	// A node without a majority runs, but is not healthy.
	l.check("node2", "systemctl stop altmail")
	checkMatches(t, l.await("node1", "! podman healthcheck run altmail"), "^unhealthy")
	checkMatches(t, l.check("node1", "! altmail cluster status --ready 2>&1"), "^commit: group", "does not serve mail")

	// node3 comes back in a new container, and gets the mail that it has missed.
	l.check("node3", "systemctl start altmail")
	l.await("node3", "podman healthcheck run altmail")
	l.checkInbox("node3", anna, subjects)
	l.check("node2", "systemctl start altmail")
	l.await("node2", "altmail cluster status; altmail cluster compare")

	// Setup finds the node that runs in another container, and a reload does not end it.
	before := l.check("node2", containerID)
	l.check("node2", "altmail setup --join --domain example.se; systemctl reload altmail")
	l.await("node2", "journalctl -u altmail | grep 'msg=.*reload'")
	if after := l.check("node2", containerID); after != before {
		t.Errorf("setup or a reload has replaced the container %s by %s", before, after)
	}

	// From its next start, node1 gets its unlock key from the others.
	l.await("node1", `altmail key source peers --recipient "$(age-keygen | age-keygen -y)"`)
	l.check("node1", `sed -i "s/^source = .*/source = 'peers'/" /etc/altmail/altmail.toml; rm /etc/altmail/unlock.key`)

	l.play(g.section(t, "Change the memory limit"))
	l.check("node1", "systemctl show -P Environment altmail | grep MEMORY=4g")
	l.play(g.section(t, "Upgrade"))
	l.checkInbox("node1", anna, subjects)

	// Commands work on a stopped node, and find a file where the runbook for a lost majority puts it.
	l.check("node2", "systemctl stop altmail; altmail check; altmail cluster recover --dry-run --json >/var/tmp/node2.json")
	l.check("node3", "systemctl stop altmail; altmail cluster recover --dry-run --compare /var/tmp/node2.json")
	l.check("node3", "systemctl start altmail")

	// The unit does not restart a node whose file is wrong.
	l.check("node2", "echo wrong >>/etc/altmail/altmail.toml; ! systemctl start altmail")
	l.await("node2", "systemctl is-failed altmail; systemctl show -P ExecMainStatus altmail | grep -x 78")

	l.restoreContainer("node1")
	l.checkInbox("node1", anna, subjects)

	// rspamd is installed already, so apt does not start it.
	l.check("node1", "cp -r /var/cache/altmail-rspamd/. /var/lib/rspamd; chown -R _rspamd /var/lib/rspamd; systemctl start rspamd")
	filter := g.section(t, "4. Add the spam filter")
	l.run("node1", filter[0].text)
	l.await("node1", "rspamc --connect 127.0.0.1:11333 --timeout 10 <message | grep Score:")
	l.run("node1", filter[1].text)
	deliver("node1")
	l.await("node1", "grep ^X-Spam-Score: <(curl -sk -u "+anna+":"+password+" 'imaps://localhost/{INBOX,Junk};UID=*')")
}

// restoreContainer pulls a backup, destroys all nodes, and restores the backup on one host.
func (l *lab) restoreContainer(host string) {
	l.t.Helper()
	l.check(host, "age-keygen -o identity")
	l.await(host, "altmail cluster status --ready")
	granted := l.check(host, `altmail backup grant add outside --recipient "$(age-keygen -y identity)" --out outside.json`)
	ca := regexp.MustCompile(`CA (\w{64})`).FindStringSubmatch(granted)
	l.check(host, "install -d -o 65532 /mnt/altmail-backup")
	l.await(host, "altmail backup pull --credential /etc/altmail/outside.json --repo /mnt/altmail-backup")
	for _, node := range nodes {
		l.check(node, "systemctl stop altmail; find /var/lib/altmail /etc/altmail -mindepth 1 -delete")
	}
	l.check(host, "altmail setup --file-only --domain example.se; ! systemctl is-active altmail")
	l.check(host, "altmail backup restore --open --repo /mnt/altmail-backup --identity - --ca "+ca[1]+" <identity")
	l.check(host, "systemctl enable --now altmail")
}

// checkContainerSecrets checks that the nodes do not run as root, that their volumes lack the unlock
// keys, and that their journals lack what setup has printed.
func (l *lab) checkContainerSecrets(setupOutput string) {
	t := l.t
	t.Helper()
	secrets := regexp.MustCompile(`(?m)(?:shown only now: |^echo )(\S+)`).FindAllStringSubmatch(setupOutput, -1)
	if len(secrets) != 3 {
		t.Fatalf("setup has printed %d secrets, want a password and two tokens", len(secrets))
	}
	for _, node := range nodes {
		status := l.check(node, "cat /proc/$(podman inspect --format '{{.State.Pid}}' altmail)/status")
		checkMatches(t, status, `^Uid:(\t65532){4}$`, `^CapEff:\t0+400$`)
		checkMatches(t, l.check(node, `test -s /etc/altmail/unlock.key; grep -rlFf /etc/altmail/unlock.key /var/lib/altmail || true`), `\A\z`)
		journal := l.check(node, "journalctl --all")
		for _, secret := range secrets {
			if strings.Contains(journal, secret[1]) {
				t.Errorf("the journal of %s has the secret %s", node, secret[1])
			}
		}
	}
}

// checkInbox checks that a host serves exactly the messages of client.Octets with the given subjects.
func (l *lab) checkInbox(host, address string, subjects []string) {
	t := l.t
	t.Helper()
	l.await(host, "curl -sSk -u "+address+":"+password+" imaps://localhost/")
	c := l.dialIMAP(host, address)
	defer c.Close()
	_, err := c.Select("INBOX", "")
	testkit.NoError(t, err)
	messages, err := c.Fetch("1:*", "BODY.PEEK[]", "")
	testkit.NoError(t, err)
	var found []string
	for _, m := range messages {
		subject, damage := client.Judge(m.Data, true)
		found = append(found, subject+damage)
	}
	// A delivery that was repeated during an election may have left two copies.
	if !slices.Equal(slices.Compact(found), subjects) {
		t.Errorf("%s has %q, want %q", host, found, subjects)
	}
}
