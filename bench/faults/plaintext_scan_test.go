//go:build e2e

package faults

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-smtp"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// canary returns a random word that nothing else contains.
func canary(r *rand.Rand, n int) string {
	const letters = "abcdefghijklmnopqrstuvwxyz"
	b := make([]byte, n)
	for i := range b {
		b[i] = letters[r.IntN(len(letters))]
	}
	return string(b)
}

// The log names clients and nodes by their IP addresses.
const clientAddress, nodeAddress = "IP address of a login", "cluster address"

// secrets stores mail with known words in every place a cluster keeps, and
// returns the words.
func secrets(t *testing.T, c *lab.Cluster) []Needle {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	r := rand.New(rand.NewPCG(*seed, 3))
	word := func(what string) Needle { return Needle{what, []byte(canary(r, 20))} }
	subject, body, attached, box, keyword := word("subject"), word("body"), word("attachment"), word("mailbox name"), word("keyword")
	local, sender := word("address"), word("sender")
	// Random bytes that compression can only store as they are: all values but NUL, LF
	// and CR. Of half of them it would make a Huffman code.
	noise := make([]byte, 4096)
	for i := range noise {
		for noise[i] == 0 || noise[i] == '\n' || noise[i] == '\r' {
			noise[i] = byte(r.IntN(256))
		}
	}
	needles := []Needle{subject, body, attached, box, keyword, local, sender, {"8-bit body", noise[1000:1040]},
		{"password", []byte(c.Account.Password)}}
	// Nothing a node writes is in clear, membership included.
	for _, n := range c.Nodes {
		addr, err := readClusterAddr(n)
		testkit.NoError(t, err)
		needles = append(needles, Needle{nodeAddress, []byte(addr)})
	}

	addr := string(local.Bytes) + "@altmail.example"
	if _, _, err := c.CLI(ctx, c.Nodes[0], "address", "add", c.Account.Address, addr); err != nil {
		t.Fatal(err)
	}
	for _, u := range createCustomers(t, ctx, c) {
		for what, text := range u.ListTexts() {
			needles = append(needles, Needle{what, []byte(text)})
		}
	}
	needles = append(needles, Needle{clientAddress, []byte(customerIP)})
	mail := fmt.Sprintf("From: %s@example.org\r\nTo: %s\r\nSubject: %s\r\nMIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=xyz\r\n\r\n"+
		"--xyz\r\nContent-Type: text/plain\r\n\r\n%s\r\n%s\r\n--xyz\r\nContent-Type: application/octet-stream; name=%s.bin\r\nContent-Transfer-Encoding: base64\r\n\r\n%s\r\n--xyz--\r\n",
		sender.Bytes, addr, subject.Bytes, body.Bytes, strings.Repeat(string(body.Bytes)+" ", 50), attached.Bytes,
		base64.StdEncoding.EncodeToString(bytes.Repeat(append(attached.Bytes, ' '), 20)))
	for range 20 {
		testkit.NoError(t, client.Deliver(c.Nodes[0].SMTP, false, string(sender.Bytes)+"@example.org", []string{addr}, []byte(mail), answerTime)[0].Err)
	}
	// The trace keeps refusals, also those that belong to no account.
	refused := word("refused address")
	needles = append(needles, refused)
	if client.Deliver(c.Nodes[0].SMTP, false, string(sender.Bytes)+"@example.org", []string{string(refused.Bytes) + "@altmail.example"}, []byte(mail), answerTime)[0].Err == nil {
		t.Fatal("an unknown address was accepted")
	}
	if out, _, err := c.CLI(ctx, c.Nodes[1], "trace", "--from", string(sender.Bytes)+"@example.org"); err != nil || !strings.Contains(string(out), string(refused.Bytes)) {
		t.Fatalf("the trace lacks the refusal: %s, %v", out, err)
	}
	eight := append([]byte("Subject: eight\r\n\r\n"), noise...)
	eight = append(eight, "\r\n"...)

	cl, err := Dial(c.Nodes[1], c.Account)
	testkit.NoError(t, err)
	defer cl.Close()
	testkit.NoError(t, cl.Create(string(box.Bytes), nil).Wait())
	if _, _, err := Append(cl, string(box.Bytes), eight); err != nil {
		t.Fatal(err)
	}
	if _, err := cl.Select("INBOX", nil).Wait(); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, cl.Store(imap.SeqSetNum(1), &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.Flag(keyword.Bytes)}}, nil).Close())
	if _, err := cl.Copy(imap.SeqSetNum(1, 2, 3), string(box.Bytes)).Wait(); err != nil {
		t.Fatal(err)
	}
	// A transaction that is never finished leaves its message under way.
	conn, err := net.Dial("tcp", c.Nodes[2].SMTP)
	testkit.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	sc := smtp.NewClient(conn)
	testkit.NoError(t, sc.Mail(string(sender.Bytes)+"@example.org", nil))
	testkit.NoError(t, sc.Rcpt(addr, nil))
	w, err := sc.Data()
	testkit.NoError(t, err)
	if _, err := w.Write([]byte(mail)); err != nil {
		t.Fatal(err)
	}
	return needles
}

// settled waits until every replica has everything.
func settled(t *testing.T, c *lab.Cluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	testkit.NoError(t, c.WaitHealthy(ctx, c.Nodes[0], len(c.Nodes)))
	testkit.NoError(t, c.Compare(ctx, c.Nodes[0]))
}

// TestNoise looks for known words in the data directories of a cluster that
// runs and of the same cluster stopped, in its backup and in its logs.
func TestNoise(t *testing.T) {
	dir := t.TempDir()
	bin := binary(t)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	c, err := lab.StartDemo(ctx, bin, dir, 3)
	testkit.NoError(t, err)
	needles := secrets(t, c)
	settled(t, c)
	scan := func(what, path string, atLeast int64, needles []Needle) {
		found, read, err := Scan(path, needles)
		testkit.NoError(t, err)
		if read < atLeast {
			t.Errorf("%s: only %d bytes there: the scan proves little", what, read)
		}
		for _, f := range found {
			t.Errorf("%s: %s", what, f)
		}
	}
	for _, n := range c.Nodes {
		scan(n.Name+" running", n.DataDir, 100_000, needles)
	}
	scan("backup", pullBackup(t, ctx, c), 30_000, needles)
	testkit.NoError(t, c.Stop())
	unlogged := slices.DeleteFunc(slices.Clone(needles), func(n Needle) bool { return n.What == clientAddress || n.What == nodeAddress })
	for _, n := range c.Nodes {
		scan(n.Name+" stopped", n.DataDir, 100_000, needles)
		scan("log of "+n.Name, filepath.Join(filepath.Dir(n.Config), "log"), 1000, unlogged)
	}
}

// pullBackup returns a new repository with a snapshot of the cluster and its logs.
func pullBackup(t *testing.T, ctx context.Context, c *lab.Cluster) (repo string) {
	t.Helper()
	repo, credential := filepath.Join(t.TempDir(), "repo"), filepath.Join(t.TempDir(), "credential")
	id, err := age.GenerateX25519Identity()
	if err == nil {
		_, _, err = c.CLI(ctx, c.Nodes[0], "backup", "grant", "add", "noise", "--recipient", id.Recipient().String(), "--out", credential)
	}
	testkit.NoError(t, err)
	if out, err := exec.CommandContext(ctx, c.Bin, "backup", "pull", "--logs", "--credential", credential, "--repo", repo).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return repo
}

// TestNoiseSeesUnsealed shows that the scan is not blind: a build that leaves
// out one seal is caught each time.
func TestNoiseSeesUnsealed(t *testing.T) {
	if testing.Short() {
		t.Skip("each seeded bug needs a build: .ci/long seeded")
	}
	bugs := []string{"unsealed_body", "unsealed_cryptfs", "unsealed_log"}
	for _, bug := range bugs {
		t.Run(bug, func(t *testing.T) {
			bin, err := lab.BuildWithBug(t.Context(), t.TempDir(), bug)
			testkit.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			c, err := lab.StartDemo(ctx, bin, t.TempDir(), 3)
			testkit.NoError(t, err)
			needles := secrets(t, c)
			settled(t, c)
			testkit.NoError(t, c.Stop())
			found, _, err := Scan(c.Nodes[0].DataDir, needles)
			testkit.NoError(t, err)
			if len(found) == 0 {
				t.Errorf("a build with %s is not caught", bug)
			}
		})
	}
}

// TestScan shows that each form of a needle is found.
func TestScan(t *testing.T) {
	dir := t.TempDir()
	needle := Needle{"word", []byte("quixoticzephyrword")}
	for _, f := range append(encodingsOf(needle), Needle{"an address", []byte("somebody@example.org")}) {
		testkit.NoError(t, os.WriteFile(filepath.Join(dir, "x"), append([]byte{0, 1, 200}, f.Bytes...), 0o600))
		found, _, err := Scan(dir, []Needle{needle})
		if err != nil || len(found) == 0 {
			t.Errorf("%s: not found (%v)", f.What, err)
		}
	}
}

// readClusterAddr reads the address of the port between nodes from the node's
// configuration.
func readClusterAddr(n *lab.Node) (string, error) {
	b, err := os.ReadFile(n.Config)
	if err != nil {
		return "", err
	}
	_, rest, ok := strings.Cut(string(b), "[cluster]")
	if !ok {
		return "", fmt.Errorf("%s: no [cluster]", n.Config)
	}
	i := strings.Index(rest, "127.0.0.1:")
	if i < 0 {
		return "", fmt.Errorf("%s: no cluster address", n.Config)
	}
	j := strings.IndexAny(rest[i:], "'\"")
	if j < 0 {
		return "", fmt.Errorf("%s: no cluster address", n.Config)
	}
	return rest[i : i+j], nil
}
