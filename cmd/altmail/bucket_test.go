package main

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/mailstore/offload/offloadtest"
)

// offloading is a cluster of one node with a bucket and a backup.
type offloading struct {
	*outside
	store   *offloadtest.Store
	keys    string
	cluster *demo.Cluster
	node    *demo.Node
	account demo.Account
	want    map[string]string // the account's messages
}

// runLine runs a command line with its placeholders replaced, on a node unless that is nil.
func (o *offloading) runLine(n *demo.Node, line string) (string, int) {
	o.t.Helper()
	args := strings.Fields(strings.NewReplacer("BUCKET", o.store.Address, "KEYS", o.keys, "REPO", o.repo, "IDENTITY", o.id, "DIR", o.dir).Replace(line))
	if n != nil {
		args = append(args, "--config", n.Config)
	}
	return o.typed("", args...)
}

// expect is runLine for a command that must print each of the texts, and never the secret key.
func (o *offloading) expect(n *demo.Node, code int, line string, texts ...string) {
	o.t.Helper()
	out, got := o.runLine(n, line)
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out, text) }) || strings.Contains(out, offloadtest.Keys.Secret) {
		o.t.Fatalf("%s: exit code %d, want %d and %q: %s", line, got, code, texts, out)
	}
}

// awaitOutput repeats a command until it prints a text.
func (o *offloading) awaitOutput(n *demo.Node, line, text string) {
	o.t.Helper()
	for deadline := time.Now().Add(2 * patience); ; {
		out, _ := o.runLine(n, line)
		if strings.Contains(out, text) {
			return
		} else if time.Now().After(deadline) || !pause(o.t.Context(), 250*time.Millisecond) {
			o.t.Fatalf("%s does not print %q: %s", line, text, out)
		}
	}
}

func (o *offloading) compareMail(n *demo.Node) {
	o.t.Helper()
	if got, _ := o.mail(n, o.account); !maps.Equal(got, o.want) {
		o.t.Fatalf("the mail is %v, want %v", got, o.want)
	}
}

// TestOffloadedMailSurvives follows offloaded mail through restores, a recovery, a repair and a detach.
func TestOffloadedMailSurvives(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := &offloading{outside: newOutside(t), store: offloadtest.NewStore(t)}
	o.keys, o.cluster = filepath.Join(o.dir, "keys"), o.demo("a")
	keys, err := json.Marshal(offloadtest.Keys)
	testkit.NoError(t, err)
	testkit.NoError(t, os.WriteFile(o.keys, keys, 0o600))
	testkit.NoError(t, o.cluster.Start(1))
	o.node, o.account = o.cluster.Info.Nodes[0], o.cluster.Info.Account
	for _, size := range []int{20_000, 30_000, 3_000_000, 100} {
		o.deliver(o.node, o.account.Address, size)
	}
	o.want, _ = o.mail(o.node, o.account)
	o.attachAndPull()
	o.kill(o.cluster, o.node)
	o.expect(o.node, exit.Done, "check --bodies", "3 bodies in the bucket", "0 reported missing", "0 problems")
	o.restoreBothWays()
	o.recoverAndClaim()
	o.repairObjects()
	o.expect(o.node, exit.Done, "bucket detach --keep-objects", "the bucket is detached")
	o.store.SetFault(offloadtest.Refuse)
	o.compareMail(o.node)
	o.expect(o.node, exit.Done, "check --bodies", "0 problems")
	o.expect(o.node, exit.Done, "audit list --verb bucket", "bucket attach", "bucket set", "bucket claim", "bucket repair", "accept-risk=lose-messages", "bucket detach")
	log, err := os.ReadFile(filepath.Join(filepath.Dir(o.node.Config), "log"))
	if testkit.NoError(t, err); !strings.Contains(string(log), "the bucket is detached") || strings.Contains(string(log), offloadtest.Keys.Secret) {
		t.Errorf("the node's log: %s", log)
	}
}

func (o *offloading) attachAndPull() {
	n := o.node
	o.expect(n, exit.Done, "bucket status", "no bucket is attached")
	for _, line := range []string{"bucket set --after 1d", "bucket claim", "bucket detach"} {
		o.expect(n, exit.NotAllowed, line, "altmail bucket attach")
	}
	o.expect(n, exit.NotAllowed, "bucket attach BUCKET --s3-keys KEYS", "altmail backup grant add")
	o.grant(o.cluster, "vault")
	o.expect(n, exit.Usage, "bucket attach BUCKET", "--s3-keys")
	o.expect(n, exit.Usage, "bucket attach https://host/bucket --s3-keys KEYS")
	o.expect(n, exit.Usage, "bucket attach s3://host/bucket?secret_key="+offloadtest.Keys.Secret+" --s3-keys KEYS", "region")
	o.expect(n, exit.Unavailable, "bucket attach s3+http://127.0.0.1:1/bucket?region=r --s3-keys KEYS", "connection refused")
	o.expect(n, exit.Data, "bucket attach BUCKET --s3-keys IDENTITY")
	o.expect(n, exit.Data, "bucket attach BUCKET --s3-keys KEYS --min-size 2GiB", "1 GiB")
	o.store.SetFault(offloadtest.Refuse)
	o.expect(n, exit.NotAllowed, "bucket attach BUCKET --s3-keys KEYS", "cannot use the bucket")
	o.store.SetFault(nil)
	o.expect(n, exit.Done, "config set store.erase_within 1m")
	o.expect(n, exit.Done, "bucket attach BUCKET --s3-keys KEYS --min-size 4KiB --json", `"attached": true`)
	o.expect(n, exit.Usage, "bucket set")
	o.expect(n, exit.Partly, "bucket set --after 0s --timeout 1ms", "the nodes go on by themselves")
	o.expect(n, exit.Done, "bucket set --after 0s --timeout 10m", "(3 bodies) in the bucket")
	// The former root key is destroyed, so the records must have been sealed again.
	o.expect(n, exit.Done, "key rotate", "the former one is destroyed")
	o.expect(n, exit.Done, "bucket status", "(3 bodies)")

	o.awaitOutput(n, "bucket status --json", `"local_bodies": "1"`) // the node has freed its copies
	o.store.SetFault(offloadtest.Refuse)
	o.expect(n, exit.TryAgain, "account export --out DIR/export "+o.account.Address, "altmail bucket status")
	o.expect(nil, exit.Partly, "backup pull --credential DIR/vault.json --repo DIR/partial --json", `"unavailable": 3`, `"expunged_meanwhile": 0`)
	o.store.SetFault(nil)
	// The node needs a moment to find that the store is back.
	o.awaitOutput(nil, "backup pull --credential DIR/vault.json --repo REPO --json", `"unavailable": 0`)
	o.compareMail(n)
}

// startRestored configures a node, lets restore fill it, and compares its mail.
func (o *offloading) startRestored(name string, restore func(*demo.Node), status ...string) {
	d := o.demo(name)
	n, err := d.Configure(name)
	testkit.NoError(o.t, err)
	d.Info.Nodes = []*demo.Node{n}
	restore(n)
	testkit.NoError(o.t, d.AddNode(0, n))
	testkit.NoError(o.t, d.WaitHealthy(1, patience))
	o.compareMail(n)
	o.expect(n, exit.Done, "bucket status", status...)
	o.expect(n, exit.Done, "check --bodies", "0 problems")
	o.kill(d, n)
}

func (o *offloading) restoreBothWays() {
	const restore = "backup restore --open --repo REPO --identity IDENTITY"
	former, _, _ := strings.Cut(o.store.ListBodies()[0], "/")
	var puts, room atomic.Int32
	o.store.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		if strings.Contains(r.URL.String(), former) {
			o.t.Errorf("a restored cluster uses the former folder: %s %s", r.Method, r.URL)
		}
		if r.Method != http.MethodPut || r.ContentLength < 1000 {
			return false
		} else if puts.Add(1); room.Add(-1) >= 0 {
			return false
		}
		_, err := io.Copy(io.Discard, r.Body) // like Garage on a full disk
		return err == nil
	})
	defer o.store.SetFault(nil)
	o.startRestored("local", func(n *demo.Node) {
		o.expect(n, exit.NotAllowed, "backup restore --repo DIR/partial --identity IDENTITY", "3 bodies are damaged or missing")
		testkit.NoError(o.t, os.RemoveAll(n.DataDir))
		o.expect(n, exit.Done, restore, "never uses the former folder "+former)
	}, "no bucket is attached")
	o.startRestored("offloaded", func(n *demo.Node) {
		o.expect(n, exit.Usage, restore+" --bucket BUCKET", "--s3-keys")
		room.Store(1)
		o.expect(n, exit.Failed, restore+" --bucket BUCKET --s3-keys KEYS", "not full")
		stored := len(o.store.ListBodies()) - 3
		puts.Store(0)
		room.Store(100)
		o.expect(n, exit.Done, restore+" --bucket BUCKET --s3-keys KEYS", "(3 bodies) in the bucket")
		if keys := o.store.ListBodies(); len(keys) != 6 || int(puts.Load()) > 3-stored {
			o.t.Errorf("%d uploads after %d, and the objects %q", puts.Load(), stored, keys)
		}
	}, "bodies from 4.0 KiB are offloaded after 0s", "(3 bodies)")
	for _, key := range o.store.ListKeys() {
		if !strings.HasPrefix(key, former) {
			o.store.DeleteObject(key)
		}
	}
}

func (o *offloading) recoverAndClaim() {
	n := o.node
	o.expect(n, exit.Done, "cluster recover --open --accept-risk lose-mail", "altmail bucket claim")
	o.cluster = o.demo("a")
	o.cluster.Info.Nodes = []*demo.Node{n}
	testkit.NoError(o.t, o.cluster.Serve(n))
	o.awaitOutput(n, "cluster status", "the cluster was recovered")
	o.expect(n, exit.Partly, "bucket status --json", `"needs_claim": true`)
	o.expect(n, exit.NotAllowed, "bucket detach", "altmail bucket claim")
	o.expect(n, exit.Done, "bucket claim", "owns the folder")
	testkit.NoError(o.t, o.cluster.WaitHealthy(1, patience))
	o.compareMail(n)
}

func (o *offloading) repairObjects() {
	n, keys := o.node, o.store.ListBodies()
	o.expect(n, exit.Done, "bucket set --after 30d")
	o.expect(n, exit.Done, "bucket repair --repo REPO", "0 bodies restored")
	o.store.DeleteObject(keys[0])
	o.expect(n, exit.Partly, "bucket repair --repo DIR/partial --json", `"not_in_backup": 1`, `"declared_lost": 0`)
	o.expect(n, exit.Usage, "bucket repair --repo DIR/partial --accept-risk lose-mail")
	o.expect(n, exit.Partly, "bucket repair --repo DIR/partial --accept-risk lose-messages", "1 body declared lost")

	// Only a download shows wrong bytes, here that of a pull.
	o.store.WriteObject(keys[1], make([]byte, len(o.store.ReadObject(keys[1]))))
	o.grant(o.cluster, "second")
	o.expect(nil, exit.Partly, "backup pull --credential DIR/second.json --repo DIR/partial", "lacks 1 body")
	o.expect(n, exit.Partly, "check", "1 reported missing", "altmail bucket repair")
	o.expect(n, exit.Done, "bucket repair --repo REPO --json", `"repaired": 2`)
	o.expect(n, exit.Done, "check", "1 body in the bucket", "0 reported missing")
	o.compareMail(n)
}
