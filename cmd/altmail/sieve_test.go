package main

import (
	"io"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
)

// putScript stores a script in the demo's account and activates it.
func (o *outside) putScript(d *demo.Cluster, name, text string) {
	o.t.Helper()
	var said strings.Builder
	args := []string{"sieve", "put", d.Info.Account.Address, name, "--activate", "--config", d.Info.Nodes[0].Config}
	if code := run(o.t.Context(), args, strings.NewReader(text), io.Discard, &said); code != exit.Done {
		o.t.Fatalf("sieve put: exit code %d: %s", code, &said)
	}
}

// hasScript checks the text of a script, or of the active one if name is empty.
func (o *outside) hasScript(d *demo.Cluster, name, want string) {
	o.t.Helper()
	args := []string{"sieve", "get", d.Info.Account.Address, "--config", d.Info.Nodes[0].Config}
	if name != "" {
		args = append(args, name)
	}
	got := o.ok(args...)
	if got != want {
		o.t.Errorf("script %q is %q, want %q", name, got, want)
	}
}

// The restore of one account brings its scripts back and replaces none.
func TestRestoreScripts(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	o.putScript(d, "main", "keep;")
	o.pull(o.grant(d, "outside"))
	o.putScript(d, "main", "stop;")
	o.ok(o.extract(d)...)
	o.hasScript(d, "", "stop;")
	o.hasScript(d, "main (restored)", "keep;")
}

// A script that the account no longer has may be a thief's, so it comes back inactive, and under
// a name that no script includes.
func TestRestoreActivatesNoScript(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	address, config := d.Info.Account.Address, d.Info.Nodes[0].Config
	o.putScript(d, "thief", "discard;")
	o.pull(o.grant(d, "outside"))
	o.ok("account", "close", address, "--now", "--yes", "--config", config)
	o.addNewOwner(address, config)
	o.ok(append(o.extract(d), "--to", address)...)
	o.hasScript(d, "thief (restored)", "discard;")
	text, code := o.run("sieve", "get", address, "--config", config)
	if code == exit.Done {
		t.Errorf("a script is active: %q", text)
	}
}
