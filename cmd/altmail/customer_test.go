package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/customer"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
)

// customers is a plain and a locked account with every kind of data.
type customers struct {
	*outside
	ctx           context.Context
	plain, locked *customer.Customer
}

func (o *outside) reach(n *demo.Node) customer.Node {
	return customer.Node{Program: o.exe, Config: n.Config, SMTP: n.SMTP, IMAPS: n.IMAPS, Web: n.Web}
}

func (c *customers) visitBoth(n *demo.Node, when string, visit func(*customer.Customer, context.Context, customer.Node) error) {
	c.t.Helper()
	for _, u := range []*customer.Customer{c.plain, c.locked} {
		if err := visit(u, c.ctx, c.reach(n)); err != nil {
			c.t.Fatalf("%s, locked %t: %v", when, u.Locked, err)
		}
	}
}

// TestCustomerData follows the data of plans, credentials, the page, undelete and the trace through
// a change of the root key, a theft, a recovery, a restore and an erasure.
func TestCustomerData(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(3))
	one, two, three := d.Info.Nodes[0], d.Info.Nodes[1], d.Info.Nodes[2]
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	c := &customers{o, ctx, &customer.Customer{Domain: "altmail.example"}, &customer.Customer{Domain: "altmail.example", Locked: true}}
	c.visitBoth(one, "at the start", (*customer.Customer).Create)
	c.raceForAliases(one, two)

	o.ok("key", "rotate", "--config", two.Config)
	c.visitBoth(three, "the link after a new root key", (*customer.Customer).OpenLink)
	o.pull(o.grant(d, "outside"))
	backedUp := *c
	backedUp.plain, backedUp.locked = new(*c.plain), new(*c.locked)

	// The thief of a node can read the links.
	o.kill(d, three)
	o.ok("cluster", "evict", three.Name, "--stolen", "--config", one.Config)
	if err, ok := errors.AsType[*customer.StatusError](c.plain.OpenLink(ctx, o.reach(two))); !ok || err.Status != http.StatusNotFound {
		t.Errorf("a link from before the theft: %v", err)
	}
	c.plain.ResetLink = strings.TrimSpace(o.ok("account", "reset", c.plain.Address, "--config", one.Config))
	testkit.NoError(t, c.plain.OpenLink(ctx, o.reach(one)))

	o.same(one)
	o.kill(d, one, two)
	if out, code := o.typed(two.Name+"\n", "cluster", "recover", "--config", one.Config); code != exit.Done {
		t.Fatalf("recover: exit code %d: %s", code, out)
	}
	d = o.demo("a")
	d.Info.Nodes = []*demo.Node{one}
	testkit.NoError(t, d.Serve(one))
	testkit.NoError(t, d.WaitHealthy(1, patience))
	o.ok("cluster", "open", "--config", one.Config)
	c.visitBoth(one, "after a theft and a recovery", (*customer.Customer).Verify)
	testkit.NoError(t, c.plain.OpenLink(ctx, o.reach(one)))
	c.visitBoth(one, "the recovery code after a theft", (*customer.Customer).UseCode)
	o.kill(d, one)

	n := o.restoreOneNode()
	c = &backedUp
	c.visitBoth(n, "after a restore", (*customer.Customer).Verify)
	c.visitBoth(n, "the link after a restore", (*customer.Customer).OpenLink)
	c.restoreSingly(n)
	c.eraseBoth(n)
}

// restoreOneNode restores the last backup into a new cluster of one node, with logins open.
func (o *outside) restoreOneNode() *demo.Node {
	d := o.demo("b")
	n, err := d.Configure("new")
	testkit.NoError(o.t, err)
	d.Info.Nodes = []*demo.Node{n}
	o.ok("backup", "restore", "--open", "--config", n.Config, "--repo", o.repo, "--identity", o.id)
	testkit.NoError(o.t, d.AddNode(0, n))
	testkit.NoError(o.t, d.WaitHealthy(1, patience))
	return n
}

// raceForAliases lets both users ask for each of many aliases at two nodes at once.
func (c *customers) raceForAliases(nodes ...*demo.Node) {
	users, won := []*customer.Customer{c.plain, c.locked}, map[string]int{}
	for round := range 30 {
		alias := fmt.Sprintf("wanted%d@altmail.example", round)
		var errs [2]error
		var wg sync.WaitGroup
		for i, u := range users {
			wg.Go(func() { _, errs[i] = u.Open(c.ctx, nodes[(i+round)%2].Web, "aliases/add", "name", alias) })
		}
		wg.Wait()
		if won[alias] = 0; errs[0] != nil {
			won[alias] = 1
		}
		refusal, ok := errors.AsType[*customer.StatusError](errs[1-won[alias]])
		if errs[won[alias]] != nil || !ok || refusal.Status != http.StatusUnprocessableEntity {
			c.t.Fatalf("%s: the answers are %v", alias, errs)
		}
	}
	for i, u := range users {
		shown := c.ok("account", "show", u.Address, "--config", nodes[i].Config)
		for alias, winner := range won {
			if strings.Contains(shown, alias) != (winner == i) {
				c.t.Errorf("user %d got %s, and user %d has: %s", winner, alias, i, shown)
			}
		}
	}
}

// restoreSingly restores one account's mail into the running cluster.
func (c *customers) restoreSingly(n *demo.Node) {
	restore := func(code int, want string, u *customer.Customer, more ...string) {
		c.t.Helper()
		args := []string{"backup", "restore", "--config", n.Config, "--repo", c.repo, "--identity", c.id, "--account", u.Address}
		if out, got := c.typed("", append(args, more...)...); got != code || !strings.Contains(out, want) {
			c.t.Errorf("restore %v: exit code %d: %s", more, got, out)
		}
	}
	// The mails about the app password and the link, the reminder, the broadcast and the delivery
	// come back; hidden mail does not.
	const all = "restored 5 messages"
	secret := filepath.Join(c.dir, "secret")
	testkit.NoError(c.t, os.WriteFile(secret, []byte(c.locked.AppPassword), 0o600))
	restore(exit.NotAllowed, "neither the password nor the recovery code", c.locked, "--password-file", secret)
	testkit.NoError(c.t, os.WriteFile(secret, []byte(c.locked.Code), 0o600))
	restore(exit.Done, all, c.locked, "--password-file", secret)
	restore(exit.Data, "", c.plain, "--mailbox", c.plain.Folder)

	c.ok("account", "set", c.plain.Address, "--step", "read-only", "--config", n.Config)
	restore(exit.NotAllowed, "altmail account set --paid-until", c.plain)
	c.ok("account", "set", c.plain.Address, "--step", "none", "--config", n.Config)
	c.ok("account", "close", c.plain.Address, "--yes", "--config", n.Config)
	restore(exit.NotAllowed, "altmail account reopen", c.plain, "--mailbox", "INBOX")
	restore(exit.Done, all, c.plain, "--to", c.locked.Address, "--into", "Other")
	c.ok("account", "reopen", c.plain.Address, "--config", n.Config)
	restore(exit.Done, all, c.plain, "--mailbox", "INBOX")
}

// eraseBoth erases one account, and lets the hidden mail and the trace of the other end.
func (c *customers) eraseBoth(n *demo.Node) {
	c.ok("account", "close", c.locked.Address, "--now", "--yes", "--config", n.Config)
	c.awaitNoDeadRows(n)
	c.ok("account", "deleted", "purge", c.plain.Address, "--config", n.Config)
	c.ok("config", "set", "log.trace", "0s", "--config", n.Config)
	c.awaitNoDeadRows(n)
	if out, code := c.typed("", "account", "add", c.locked.Alias, "--invite", "--config", n.Config); code != exit.Data || !strings.Contains(out, "is reserved") {
		c.t.Errorf("the alias of an erased account: exit code %d: %s", code, out)
	}
	if _, err := c.locked.Open(c.ctx, n.Web, ""); err == nil {
		c.t.Error("the session of an erased account works")
	}
}

func (c *customers) awaitNoDeadRows(n *demo.Node) {
	c.t.Helper()
	for {
		out := c.ok("check", "--erased", "--config", n.Config)
		if strings.Contains(strings.Join(strings.Fields(out), " "), "rows nothing") {
			return
		}
		if !pause(c.ctx, 100*time.Millisecond) {
			c.t.Fatal(out)
		}
	}
}
