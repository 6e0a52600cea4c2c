//go:build e2e

package faults

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster/testkit"
)

// awaitRefusal waits until all mail ports of a node refuse connections.
func awaitRefusal(ctx context.Context, c *lab.Cluster, n *lab.Node) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, addr := range []string{n.SMTP, n.Submission, n.Submissions, n.LMTP, n.IMAP, n.IMAPS, n.ManageSieve} {
		if err := c.Wait(ctx, func() (bool, error) {
			conn, err := net.Dial("tcp", addr)
			if err == nil {
				return false, conn.Close()
			}
			return addr == "" || errors.Is(err, syscall.ECONNREFUSED), nil
		}); err != nil {
			return fmt.Errorf("%s still accepts connections at %s: %w", n.Name, addr, err)
		}
	}
	return nil
}

// TestOneNameThreeAddresses cuts one node off from the others, but not from the clients.
// Its address is the first of the name that they use.
func TestOneNameThreeAddresses(t *testing.T) {
	t.Parallel()
	const name = "mail.altmail.example"
	for _, program := range []string{"mbsync", "mutt", "msmtp", "unshare"} {
		need(t, program)
	}
	bin, dir := binary(t), t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	ca, err := lab.NewAuthority(dir)
	testkit.NoError(t, err)
	cert, err := ca.Issue(name)
	testkit.NoError(t, err)
	c, err := lab.Launch{Bin: bin, Dir: dir, Nodes: 3, MailGroups: 1, Seed: *seed, CertFile: cert.CertFile, KeyFile: cert.KeyFile}.Start(ctx)
	testkit.NoError(t, err)
	defer func() { testkit.NoError(t, c.Stop()) }()

	alone, hosts := c.Nodes[0], ""
	for _, n := range c.Nodes {
		hosts += fmt.Sprintf("%s %s\n", n.Host.Addr, name)
	}
	values := strings.NewReplacer("NAME", name, "USER", c.Account.Address, "SECRET", c.Account.Password, "ROOTS", ca.CertFile)
	for file, text := range map[string]string{
		"hosts":   hosts,
		"msmtprc": "account default\nhost NAME\nport 587\ntls on\ntls_trust_file ROOTS\nauth plain\nuser USER\npassword SECRET\nfrom USER\n",
		"muttrc": "set from=USER smtp_url=smtps://USER@NAME smtp_pass=SECRET imap_user=USER imap_pass=SECRET\n" +
			"set folder=imaps://NAME record=+Sent ssl_ca_certificates_file=ROOTS\n",
		"mbsyncrc": "IMAPStore far\nHost NAME\nUser USER\nPass SECRET\nSSLType IMAPS\nCertificateFile ROOTS\n\n" +
			"MaildirStore near\nPath ~/mail/\nInbox ~/mail/INBOX\n\nChannel all\nFar :far:\nNear :near:\nPatterns INBOX Sent\nCreate Near\nSyncState *\n",
	} {
		testkit.NoError(t, os.WriteFile(filepath.Join(dir, file), []byte(values.Replace(text)), 0o600))
	}
	// The name exists only in the mount namespace of the command.
	run := func(command string) string {
		t.Helper()
		cmd := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-c", "mount --bind hosts /etc/hosts && "+values.Replace(command))
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "HOME="+dir, "RESOLV_MULTI=on")
		begin := time.Now()
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		t.Logf("%s: %s", command, time.Since(begin).Round(time.Millisecond))
		return string(out)
	}
	if got := run("getent ahosts NAME"); !strings.HasPrefix(got, alone.Host.Addr.String()+" ") {
		t.Fatalf("the clients would not try %s first:\n%s", alone.Name, got)
	}
	setWires := func(r lan.Rule) {
		for _, n := range c.Nodes[1:] {
			c.Net.Set(alone.Host, n.Host, r)
			c.Net.Set(n.Host, alone.Host, r)
		}
	}

	setWires(lan.Rule{Cut: true})
	begin := time.Now()
	testkit.NoError(t, awaitRefusal(ctx, c, alone))
	t.Logf("the ports were closed after %s", time.Since(begin).Round(time.Millisecond))
	s, err := c.Status(ctx, alone)
	testkit.NoError(t, err)
	if !s.HasCondition("mail_ports_closed", alone) {
		t.Errorf("the status reports %q", s.Problems)
	}
	run("(echo Subject: msmtp; echo; echo text) | msmtp -C msmtprc USER")
	run("echo text | mutt -n -F muttrc -s mutt USER")
	run("mkdir mail && mbsync -c mbsyncrc all")
	for box, want := range map[string]int{"INBOX": 2, "Sent": 1} {
		if files, err := filepath.Glob(filepath.Join(dir, "mail", box, "[cn][ue][rw]", "*")); err != nil || len(files) != want {
			t.Errorf("mbsync has %d messages in %s, want %d; error %v", len(files), box, want, err)
		}
	}

	setWires(lan.Rule{})
	testkit.NoError(t, c.WaitHealthy(ctx, alone, 3))
	cl, err := Dial(alone, c.Account)
	testkit.NoError(t, err)
	defer cl.Close()
	if _, seen, err := List(cl, "INBOX"); err != nil || len(seen) != 2 {
		t.Errorf("%s has %d messages after the cut; error %v", alone.Name, len(seen), err)
	}
}
