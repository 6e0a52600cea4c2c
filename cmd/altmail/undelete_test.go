package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestUndelete deletes mail at one node and brings it back at another, while a client waits at
// the third.
func TestUndelete(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("cluster")
	testkit.NoError(t, d.Start(3))
	nodes, acc := d.Info.Nodes, d.Info.Account
	command := func(verb string, args ...string) []string {
		return slices.Concat(strings.Fields("account "+verb), []string{acc.Address, "--config", nodes[1].Config}, args)
	}
	prints := func(want string, args []string) {
		t.Helper()
		if out := o.ok(args...); !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Fatalf("%v prints no %q:\n%s", args, want, out)
		}
	}
	for _, bad := range [][]string{{}, {"--since", "soon"}, {"--since", "0"}, {"--since", "2999-01-01"}} {
		if _, code := o.run(command("undelete", bad...)...); code != exit.Usage {
			t.Errorf("%v: exit code %d", bad, code)
		}
	}
	if _, code := o.run(command("set", "--undelete", "400d")...); code != exit.Data {
		t.Errorf("400 days: exit code %d", code)
	}
	prints("undelete 3d;", command("set", "--undelete", "3d"))
	for range 3 {
		o.deliver(nodes[0], acc.Address, 500)
	}
	c := o.imap(nodes[0], acc)
	defer c.Close()
	testkit.NoError(t, c.Create("Lists/Go", nil).Wait())
	_, err := c.Select("INBOX", nil).Wait()
	testkit.NoError(t, err)
	_, err = c.Move(imap.UIDSetNum(3), "Lists/Go").Wait()
	testkit.NoError(t, err)
	testkit.NoError(t, c.Delete("Lists/Go").Wait())
	testkit.NoError(t, c.Store(imap.UIDSetNum(1), &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagDeleted, imap.FlagFlagged}}, nil).Close())
	testkit.NoError(t, c.UnselectAndExpunge().Wait())
	prints("INBOX messages 1", command("deleted list"))
	prints("Lists/Go mailbox 1", command("deleted list"))
	prints("undelete 3d; 2 messages hidden", command("show"))

	dir := filepath.Join(o.dir, "export")
	o.ok(command("export", "--out", dir)...)
	for file, want := range map[string]string{"deleted/Lists/Go.mbox": "Subject: message 3", "audit.json": "account set", "addresses.json": acc.Address} {
		if b, err := os.ReadFile(filepath.Join(dir, file)); err != nil || !strings.Contains(string(b), want) {
			t.Errorf("%s has no %q: %v", file, want, err)
		}
	}

	exists := make(chan uint32, 10)
	waiting, err := imapclient.DialTLS(nodes[2].IMAPS, &imapclient.Options{TLSConfig: insecure, UnilateralDataHandler: &imapclient.UnilateralDataHandler{
		Mailbox: func(m *imapclient.UnilateralDataMailbox) {
			if m.NumMessages != nil {
				exists <- *m.NumMessages
			}
		},
	}})
	testkit.NoError(t, err)
	defer waiting.Close()
	testkit.NoError(t, waiting.Login(acc.Address, acc.Password).Wait())
	_, err = waiting.Select("INBOX", nil).Wait()
	testkit.NoError(t, err)
	search := func() string {
		found, err := waiting.UIDSearch(&imap.SearchCriteria{Text: []string{"message 1"}, Flag: []imap.Flag{imap.FlagFlagged}, NotFlag: []imap.Flag{imap.FlagDeleted}}, nil).Wait()
		testkit.NoError(t, err)
		return found.All.String()
	}
	if got := search(); got != "" {
		t.Errorf("a search finds hidden mail: %s", got)
	}
	idle, err := waiting.Idle()
	testkit.NoError(t, err)
	prints("restored 2 messages and 1 mailbox", command("undelete", "--since", "1h"))
	select {
	case <-exists:
	case <-time.After(patience):
		t.Fatal("IDLE reports nothing")
	}
	testkit.NoError(t, idle.Close())
	testkit.NoError(t, idle.Wait())
	if got := search(); got != "4" {
		t.Errorf("a search finds %q, want the new UID 4", got)
	}
	var again struct {
		Restored *int `json:"restored_messages"`
	}
	if err := json.Unmarshal([]byte(o.ok(command("undelete", "--since", "1h", "--json")...)), &again); err != nil || again.Restored == nil || *again.Restored != 0 {
		t.Errorf("the second time: %+v, %v", again, err)
	}

	testkit.NoError(t, c.Delete("Lists/Go").Wait())
	prints("no deleted mail is left", command("deleted purge"))
	prints("restored 0 messages and 0 mailboxes", command("undelete", "--mailbox", "Lists"))
	o.ok(command("set", "--undelete", "plan")...)
	prints("undelete time: off", command("deleted list"))
	o.same(nodes[0])
	o.ok("check", "--config", nodes[2].Config)
}
