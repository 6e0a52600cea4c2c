package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
)

// afterShowAccount is a client that calls a function when the node has answered ShowAccount.
type afterShowAccount struct {
	adminClient
	then func()
}

func (a afterShowAccount) ShowAccount(ctx context.Context, r *adminpb.ShowAccountRequest) (*adminpb.Account, error) {
	defer a.then()
	return a.adminClient.ShowAccount(ctx, r)
}

// If an address passes to another account during a load or an import, that account gets nothing.
func TestNewOwnerDuringImport(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	owner, config := d.Info.Account.Address, configFlag{Config: d.Info.Nodes[0].Config}
	const bo, raw = "bo@altmail.example", "Subject: private\r\n\r\ntext\r\n"
	o.ok("account", "add", bo, "--invite", "--config", config.Config)
	client, err := config.dial()
	testkit.NoError(t, err)
	first, err := client.ShowAccount(t.Context(), &adminpb.ShowAccountRequest{Address: owner})
	testkit.NoError(t, err)
	e := &env{ctx: t.Context(), stdout: io.Discard, stderr: io.Discard}

	// expectRefusal runs a command for a new alias, which the command passes to bo by calling move.
	expectRefusal := func(name string, command func(alias string, move func()) error) {
		t.Helper()
		alias := name + "@altmail.example"
		o.ok("address", "add", owner, alias, "--config", config.Config)
		err := command(alias, func() {
			o.ok("address", "remove", alias, "--config", config.Config)
			o.ok("address", "release", alias, "--config", config.Config)
			o.ok("address", "add", bo, alias, "--config", config.Config)
		})
		if exit.Code(err) != exit.NotAllowed || !strings.Contains(err.Error(), "now belongs to") {
			t.Errorf("%s: %v", name, err)
		}
	}
	newExtract := func(alias string, move func(), messages int) *restore.Extract {
		x := &restore.Extract{Account: alias, AccountID: first.Id, Time: time.Now()}
		x.Messages = func(_ mailstore.UID, add func(*restore.Message) error, _ func(mailstore.UID)) error {
			move()
			move = func() {}
			if messages == 0 {
				return nil
			}
			m := &mailstore.Message{UID: 1, InternalDate: x.Time}
			return add(&restore.Message{Message: m, Mailbox: "Kept", Raw: []byte(raw)})
		}
		return x
	}
	expectRefusal("messages", func(alias string, move func()) error {
		return (&restoreTarget{configFlag: config}).storeMail(e, newExtract(alias, move, 1))
	})
	expectRefusal("elsewhere", func(alias string, move func()) error {
		return (&restoreTarget{configFlag: config, To: alias, Into: "Other"}).storeMail(e, newExtract("x@x.example", move, 1))
	})
	expectRefusal("deleted", func(alias string, move func()) error {
		x := newExtract(alias, move, 1)
		x.Mailbox = &restore.ExtractMailbox{Name: "Kept", UIDValidity: 7, UIDNext: 2, Exists: 1}
		return (&restoreTarget{configFlag: config, Back: true}).storeMail(e, x)
	})
	expectRefusal("scripts", func(alias string, move func()) error {
		x := newExtract(alias, move, 0)
		x.Scripts = []mailstore.Script{{Name: "rules", Text: []byte("keep;")}}
		return (&restoreTarget{configFlag: config}).storeMail(e, x)
	})

	dir := t.TempDir()
	testkit.NoError(t, os.WriteFile(filepath.Join(dir, "old"), []byte("From a@x.example Sat Jan  3 01:05:34 1996\n"+raw), 0o600))
	testkit.NoError(t, os.WriteFile(filepath.Join(dir, ".dovecot.sieve"), []byte("keep;"), 0o600))
	for name, c := range map[string]*accountImportCmd{
		"mailfile":  {Mbox: filepath.Join(dir, "old"), AcceptRisk: []string{"mix-mail"}},
		"filtering": {Sieve: dir},
		"abandoned": {Abandon: true},
	} {
		expectRefusal(name, func(alias string, move func()) error {
			c.Address = alias
			return c.Run(e, afterShowAccount{client, move})
		})
	}

	second, err := client.ShowAccount(t.Context(), &adminpb.ShowAccountRequest{Address: bo})
	testkit.NoError(t, err)
	if second.UsedMessages != 0 {
		t.Errorf("the new owner has got %d messages", second.UsedMessages)
	}
}
