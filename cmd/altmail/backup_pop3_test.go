package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
)

// TestRestoreKeepsUIDLs restores an older snapshot. Its messages keep their UIDLs, also the
// imported ones, and new mail never gets a UIDL that a client may remember.
func TestRestoreKeepsUIDLs(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	acc, n := d.Info.Account, d.Info.Nodes[0]
	maildir := filepath.Join(o.dir, "Maildir")
	for _, sub := range []string{"cur", "new", "tmp"} {
		testkit.NoError(t, os.MkdirAll(filepath.Join(maildir, sub), 0o700))
	}
	for name, text := range map[string]string{
		"dovecot-uidlist": "3 V255 N10\n2 :a\n4 PStored :b\n7 P :c\n",
		"cur/a:2,":        "Subject: a\n\na\n", "cur/b:2,": "Subject: b\n\nb\n", "cur/c:2,": "Subject: c\n\nc\n",
	} {
		testkit.NoError(t, os.WriteFile(filepath.Join(maildir, name), []byte(text), 0o600))
	}
	o.ok("account", "import", acc.Address, "--maildir", maildir, "--config", n.Config)
	o.deliver(n, acc.Address, 100)
	saved := o.listUIDLs(n, acc)
	if len(saved) != 4 || !slices.Equal(saved[:3], []string{"00000002000000ff", "Stored", "c"}) {
		t.Fatalf("after the import: %q", saved)
	}
	o.pull(o.grant(d, "outside"))

	o.deliver(n, acc.Address, 100)
	given := o.listUIDLs(n, acc)
	o.destroy(d)

	n = o.restoreOneNode()
	o.deliver(n, acc.Address, 100)
	if now := o.listUIDLs(n, acc); len(given) != 5 || len(now) != 5 || !slices.Equal(now[:4], saved) || slices.Contains(given, now[4]) {
		t.Errorf("before the restore: %q; after it and a delivery: %q", given, now)
	}
}

func (o *outside) listUIDLs(n *demo.Node, a demo.Account) (uidls []string) {
	o.t.Helper()
	c, err := tls.Dial("tcp", n.POP3S, &tls.Config{InsecureSkipVerify: true})
	testkit.NoError(o.t, err)
	defer c.Close()
	testkit.NoError(o.t, c.SetDeadline(time.Now().Add(patience)))
	_, err = fmt.Fprintf(c, "USER %s\r\nPASS %s\r\nUIDL\r\nQUIT\r\n", a.Address, a.Password)
	testkit.NoError(o.t, err)
	answers, err := io.ReadAll(c)
	testkit.NoError(o.t, err)
	for _, line := range regexp.MustCompile(`(?m)^\d+ (\S+)\r$`).FindAllSubmatch(answers, -1) {
		uidls = append(uidls, string(line[1]))
	}
	if len(uidls) == 0 {
		o.t.Fatalf("POP3 lists nothing:\n%s", answers)
	}
	return uidls
}
