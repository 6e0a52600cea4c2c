//go:build e2e

package faults

import (
	"context"
	"crypto/tls"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// poisoned is a cluster with the seeded bug "panics".
type poisoned struct {
	*lab.Cluster
	t       *testing.T
	ctx     context.Context
	history *History
	skipped map[string]bool // names of entries
}

func (p *poisoned) runOK(n *lab.Node, args ...string) string {
	p.t.Helper()
	out, _, err := p.CLI(p.ctx, n, args...)
	testkit.NoError(p.t, err)
	return out
}

// awaitOutput repeats a command until its output has a text.
func (p *poisoned) awaitOutput(n *lab.Node, text string, args ...string) {
	p.t.Helper()
	var out string
	var last error
	err := p.Wait(p.ctx, func() (bool, error) {
		out, _, last = p.CLI(p.ctx, n, args...)
		return strings.Contains(out, text), nil
	})
	if err != nil {
		p.t.Fatalf("%v never printed %q: %s, %v", args, text, out, last)
	}
}

// findInRunbook returns the arguments of the runbook's command that contains a text.
func (p *poisoned) findInRunbook(text string) string {
	page, err := os.ReadFile("../../docs/failures.md")
	testkit.NoError(p.t, err)
	_, runbook, _ := strings.Cut(string(page), "\n## An entry stops every node\n")
	for _, match := range regexp.MustCompile(`(?m)^node1# (?:runuser -u altmail -- )?altmail (.*)$`).FindAllStringSubmatch(runbook, -1) {
		if strings.Contains(match[1], text) {
			return match[1]
		}
	}
	p.t.Fatalf("the runbook has no command with %q", text)
	return ""
}

// awaitNamedEntry restarts the nodes that end, as systemd does, until one names a new entry.
func (p *poisoned) awaitNamedEntry(nodes []*lab.Node) (entry string) {
	advice := regexp.MustCompile(`altmail cluster skip --dry-run (\d+-\d+-\w+)`)
	testkit.NoError(p.t, p.Wait(p.ctx, func() (bool, error) {
		for _, n := range nodes {
			ended, _ := n.Ended()
			if !ended {
				continue
			}
			for _, match := range advice.FindAllStringSubmatch(n.Log(1000), -1) {
				if !p.skipped[match[1]] {
					entry = match[1]
					return true, nil
				}
			}
			testkit.NoError(p.t, p.StartNode(p.ctx, n))
		}
		return false, nil
	}))
	p.skipped[entry] = true
	return entry
}

// followRunbook skips the entry that stops the nodes, and starts the whole cluster.
func (p *poisoned) followRunbook(nodes []*lab.Node, flags ...string) (entry string) {
	entry = p.awaitNamedEntry(nodes)
	for _, n := range nodes {
		testkit.NoError(p.t, n.Kill())
	}
	const exampleEntry, exampleConfirmations = "1-57-9f86d081", "node1=5e0c11aa,node2=07b3d2c4,node3=c8a1f960"
	fillIn := func(text string, confirmations []string) []string {
		examples := strings.NewReplacer(exampleEntry, entry, exampleConfirmations, strings.Join(confirmations, ","))
		return strings.Fields(examples.Replace(p.findInRunbook(text)))
	}
	var confirmations []string
	for _, n := range nodes {
		out := p.runOK(n, fillIn("--dry-run", nil)...)
		p.t.Log(out)
		_, confirmation, _ := strings.Cut(out, "confirmation: ")
		confirmations = append(confirmations, strings.TrimSpace(confirmation))
	}
	_, code, err := p.CLI(p.ctx, nodes[0], fillIn("--confirmed", confirmations[:1])...)
	if code != 77 {
		p.t.Fatalf("without all confirmations: exit %d, %v", code, err)
	}
	for _, n := range nodes {
		p.runOK(n, append(fillIn("--confirmed", confirmations), flags...)...)
	}
	p.startAll()
	return entry
}

func (p *poisoned) startAll() {
	for _, n := range p.Nodes {
		testkit.NoError(p.t, p.StartNode(p.ctx, n))
	}
	testkit.NoError(p.t, p.WaitHealthy(p.ctx, p.Nodes[0], len(p.Nodes)))
}

// deliverTo sends a message to the first account and records the outcome.
func (p *poisoned) deliverTo(n *lab.Node, size int) (Outcome, error) {
	id, raw := p.history.New("INBOX", size)
	outcome, err := Deliver(n.SMTP, p.Account.Address, raw)
	p.history.Done(id, outcome)
	return outcome, err
}

// verifyAll checks that the replicas are equal and have all acknowledged mail.
func (p *poisoned) verifyAll() {
	p.t.Helper()
	testkit.NoError(p.t, p.Compare(p.ctx, p.Nodes[0]))
	testkit.NoError(p.t, p.Check(p.ctx))
	for _, n := range p.Nodes {
		testkit.NoError(p.t, VerifyAt(p.ctx, p.Cluster, n, p.history, []string{"INBOX"}))
	}
}

// grantBackup returns functions that pull a backup, and that restore the first account's INBOX
// as it was at some time.
func (p *poisoned) grantBackup() (pull func(), restoreAt func(time.Time)) {
	dir := p.t.TempDir()
	repo, credential, identity := filepath.Join(dir, "repo"), filepath.Join(dir, "credential"), filepath.Join(dir, "identity")
	key, err := age.GenerateX25519Identity()
	testkit.NoError(p.t, err)
	testkit.NoError(p.t, os.WriteFile(identity, []byte(key.String()), 0o600))
	p.runOK(p.Nodes[0], "backup", "grant", "add", "test", "--recipient", key.Recipient().String(), "--out", credential)
	pull = func() {
		out, err := exec.CommandContext(p.ctx, p.Bin, "backup", "pull", "--logs", "--credential", credential, "--repo", repo).CombinedOutput()
		if err != nil {
			p.t.Fatalf("pull: %v: %s", err, out)
		}
	}
	restoreAt = func(at time.Time) {
		p.t.Log(p.runOK(p.Nodes[0], "backup", "restore", "--repo", repo, "--identity", identity, "--account", p.Account.Address,
			"--mailbox", "INBOX", "--into", "Then", "--at", at.Format(time.RFC3339Nano)))
	}
	return pull, restoreAt
}

// TestSkipPoisonedEntry follows "An entry stops every node" in docs/failures.md.
func TestSkipPoisonedEntry(t *testing.T) {
	if testing.Short() {
		t.Skip("each seeded bug needs a build: .ci/long seeded")
	}
	t.Parallel()
	const poisonSize = 80_000
	corrected := binary(t)
	buggy, err := lab.BuildWithBug(t.Context(), t.TempDir(), "panics")
	testkit.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	c, err := lab.Launch{Bin: buggy, Dir: t.TempDir(), Nodes: 3, Plain: true, MailGroups: 1, Accounts: 2}.Start(ctx)
	testkit.NoError(t, err)
	p := &poisoned{Cluster: c, t: t, ctx: ctx, history: NewHistory(), skipped: map[string]bool{}}
	defer func() {
		for _, n := range c.Nodes {
			if strings.Contains(n.Log(1<<20), "a secret") {
				t.Errorf("the log of %s has the value of a panic", n.Name)
			}
			if t.Failed() {
				t.Logf("--- %s\n%s", n.Name, n.Log(30))
			}
		}
		testkit.NoError(t, c.Stop())
	}()
	first := c.Nodes[0]
	pull, restoreAt := p.grantBackup()
	pull()

	t.Log("a delivery stops every node")
	for _, n := range c.Nodes {
		_, err := p.deliverTo(n, 2000)
		testkit.NoError(t, err)
	}
	outcome, _ := p.deliverTo(first, poisonSize)
	if outcome == Answered {
		t.Fatal("the poison was acknowledged")
	}
	entry := p.followRunbook(c.Nodes)
	p.awaitOutput(first, "entry "+entry, "audit", "list", "--verb", "cluster skip")
	p.awaitOutput(first, "[commands_deferred]", "cluster", "status")

	kind := strings.Trim(p.runOK(first, "config", "get", "store.deferred_commands"), "[]'\n")
	p.awaitOutput(first, `"`+strings.TrimPrefix(kind, "deliver:")+`"`, "account", "list", "--json")

	t.Log("the sender's retry is deferred, and other accounts get mail")
	for _, n := range c.Nodes {
		_, err := p.deliverTo(n, poisonSize)
		if err == nil || !strings.Contains(err.Error(), "451") {
			t.Fatalf("the retry at %s: %v", n.Name, err)
		}
		_, err = Deliver(n.SMTP, c.Accounts[1].Address, client.Octets("other", 2000))
		testkit.NoError(t, err)
	}
	p.verifyAll()

	t.Log("a restore replays the log across the skipped entry")
	afterSkip := time.Now()
	pull()
	restoreAt(afterSkip)

	t.Log("an entry of the directory stops two nodes while the third is off")
	p.runOK(first, "domain", "add", "poison.example")
	testkit.NoError(t, c.Nodes[2].Terminate())
	_, _, err = c.CLI(ctx, first, "domain", "remove", "poison.example")
	if err == nil {
		t.Fatal("the poison was acknowledged")
	}
	p.followRunbook(c.Nodes[:2], "--accept-risk=absent-node")
	p.awaitOutput(c.Nodes[2], "remove_domain", "config", "get", "store.deferred_commands")
	p.verifyAll()

	t.Log("a panic in a connection leaves the node serving")
	conn, err := client.Dialer{Timeout: time.Minute, TLS: &tls.Config{InsecureSkipVerify: true}}.IMAP(ctx, first.IMAPS)
	testkit.NoError(t, err)
	defer conn.Close()
	_, err = conn.Do("CHECK")
	if err == nil || client.Usable(err) {
		t.Errorf("the connection goes on: %v", err)
	}
	p.awaitOutput(first, "altmail_panics_total.imap=1", "stats")
	p.awaitOutput(first, "altmail_panics_total.smtp=0", "stats")
	p.awaitOutput(c.Nodes[1], `"subject": "imap"`, "cluster", "status", "--json")

	t.Log("the corrected version takes the message")
	for _, n := range c.Nodes {
		testkit.NoError(t, n.Terminate())
	}
	c.Bin = corrected
	p.startAll()
	p.runOK(first, strings.Fields(p.findInRunbook("deferred_commands"))...)
	_, err = p.deliverTo(first, poisonSize)
	testkit.NoError(t, err)
	p.verifyAll()
	p.awaitOutput(first, `"paused": "skip"`, "erasure", "list", "--json")
	p.runOK(first, append(strings.Fields(p.findInRunbook("erasure resume")), "--yes")...)

	t.Log("a node joins after the skips")
	joiner, err := c.Make(ctx, "joiner", nil)
	testkit.NoError(t, err)
	_, err = c.Pipe(ctx, joiner, p.runOK(first, "cluster", "invite"), "cluster", "join", "--token-file", "-")
	testkit.NoError(t, err)
	c.Nodes = append(c.Nodes, joiner)
	testkit.NoError(t, c.StartNode(ctx, joiner))
	testkit.NoError(t, c.WaitHealthy(ctx, first, len(c.Nodes)))
	p.verifyAll()
}
