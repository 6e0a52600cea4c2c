package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/cmd/altmail/server/offline"
)

// kill ends nodes at once and waits for them.
func (o *outside) kill(d *demo.Cluster, nodes ...*demo.Node) {
	o.t.Helper()
	for _, n := range nodes {
		testkit.NoError(o.t, syscall.Kill(n.PID, syscall.SIGKILL))
		<-d.Done(n)
	}
}

// typed runs the command with an answer to what it asks, and returns all that it
// prints.
func (o *outside) typed(answer string, args ...string) (string, int) {
	o.t.Helper()
	ctx, cancel := context.WithTimeout(o.t.Context(), 2*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, o.exe, args...)
	cmd.Stdin = strings.NewReader(answer)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	var ee *exec.ExitError
	if err != nil && !errors.As(err, &ee) {
		o.t.Fatal(err)
	}
	return out.String(), cmd.ProcessState.ExitCode()
}

// comeBack starts nodes of the lost cluster together; each must stop by itself.
func (o *outside) comeBack(nodes ...*demo.Node) {
	o.t.Helper()
	out, codes := make([]string, len(nodes)), make([]int, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { out[i], codes[i] = o.typed("", "serve", "--config", n.Config) })
	}
	wg.Wait()
	for i, n := range nodes {
		if codes[i] != exit.NotAllowed || !strings.Contains(out[i], "taken over") || strings.Contains(out[i], "msg=serving") {
			o.t.Errorf("%s of the lost cluster, of %d: exit code %d: %s", n.Name, len(nodes), codes[i], out[i])
		}
	}
}

// TestRecover recovers a cluster that has lost two of three nodes, and then starts the lost nodes
// again. A recovery shuts out the former nodes (H18).
func TestRecover(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(3))
	acc := d.Info.Account
	one, two, last := d.Info.Nodes[0], d.Info.Nodes[1], d.Info.Nodes[2]
	for range 40 { // by the node that stays, so that it has all that was answered
		o.deliver(last, acc.Address, 300+o.rng.IntN(5000))
	}
	near := o.mbsync("first", last, acc)
	messages, boxes := o.mail(last, acc)

	recover := func(answer string, more ...string) (string, int) {
		t.Helper()
		return o.typed(answer, append([]string{"cluster", "recover", "--config", last.Config}, more...)...)
	}
	if out, code := recover("node1 node2\n"); code != exit.TryAgain {
		t.Errorf("of a node that runs: exit code %d: %s", code, out)
	}
	o.kill(d, last)
	if out, code := recover("node1 node2\n"); code != exit.NotAllowed || !strings.Contains(out, "start this node and nothing is lost") {
		t.Errorf("with a majority that runs: exit code %d: %s", code, out)
	}
	o.kill(d, one, two)
	other := filepath.Join(o.dir, "one.json")
	testkit.NoError(t, os.WriteFile(other, []byte(o.ok("cluster", "recover", "--dry-run", "--json", "--config", one.Config)), 0o600))
	if out, code := recover("yes\n", "--compare", other, "--accept-risk", "older-copy"); code != exit.NotAllowed || !strings.Contains(out, "nothing was changed") {
		t.Errorf("not confirmed: exit code %d: %s", code, out)
	} else {
		t.Log(out)
	}
	// The disks of the lost ones, for a second return.
	saved := map[*demo.Node]string{one: o.copy(one), two: o.copy(two)}
	o.recoverCrashes(last)

	out, code := recover("node1 node2\n", "--compare", other, "--accept-risk", "older-copy")
	if code != exit.Done || !strings.Contains(out, ".2 continues from node node3: 1 account, 40 messages") {
		t.Fatalf("exit code %d: %s", code, out)
	}
	t.Log(out)

	r := &demo.Cluster{Context: d.Context, Stderr: d.Stderr, Exe: d.Exe, Dir: d.Dir}
	r.Info.Nodes, r.Info.Account = []*demo.Node{last}, acc
	t.Cleanup(r.Stop)
	testkit.NoError(t, r.Serve(last))
	testkit.NoError(t, r.WaitHealthy(1, patience))
	if out, code := o.typed("", "cluster", "status", "--config", last.Config); code != exit.Partly || !strings.Contains(out, "one copy of all mail") {
		t.Errorf("status of the only node: exit code %d: %s", code, out)
	}
	closed, err := imapclient.DialTLS(last.IMAPS, &imapclient.Options{TLSConfig: &tls.Config{InsecureSkipVerify: true}})
	testkit.NoError(t, err)
	var no *imap.Error
	if err := closed.Login(acc.Address, acc.Password).Wait(); !errors.As(err, &no) || no.Code != imap.ResponseCodeUnavailable {
		t.Errorf("a login before logins are opened: %v", err)
	}
	testkit.NoError(t, closed.Close())
	if out := o.ok("cluster", "open", "--dry-run", "--config", last.Config); out != "Accounts that may lack mail:\n  "+acc.Address+"\n" {
		t.Errorf("accounts that may lack mail: %q", out)
	}
	o.ok("cluster", "open", "--config", last.Config)
	if got, now := o.mail(last, acc); !maps.Equal(got, messages) || !maps.Equal(now, boxes) {
		t.Fatalf("%d messages instead of %d, or others; UIDVALIDITY %v, was %v", len(got), len(messages), now, boxes)
	}
	if now := o.mbsync("after", last, acc); !maps.Equal(now, near) {
		t.Errorf("mbsync had %d files, then %d", len(near), len(now))
	}
	o.comeBack(one)
	o.comeBack(one) // it remembers

	for _, name := range []string{"new1", "new2"} {
		n, err := r.Configure(name)
		testkit.NoError(t, err)
		r.Info.Nodes = append(r.Info.Nodes, n)
	}
	testkit.NoError(t, r.AddNode(1, r.Info.Nodes[1]))
	testkit.NoError(t, r.AddNode(2, r.Info.Nodes[2]))
	testkit.NoError(t, r.WaitHealthy(3, 2*patience))
	for n, dir := range saved {
		testkit.NoError(t, os.RemoveAll(n.DataDir))
		testkit.NoError(t, os.Rename(dir, n.DataDir))
	}
	o.comeBack(one, two)

	o.deliver(r.Info.Nodes[1], acc.Address, 100)
	got, _ := o.mail(r.Info.Nodes[2], acc)
	if len(got) != len(messages)+1 {
		t.Errorf("%d messages, then %d", len(messages), len(got))
	}
	for k := range got {
		var uid uint32
		if _, err := fmt.Sscanf(k, "INBOX/%d", &uid); messages[k] == "" && (err != nil || uid < 1<<20) {
			t.Errorf("the new message is %s (%v)", k, err)
		}
	}
	if now := o.mbsync("new", r.Info.Nodes[2], acc); len(now) != len(near)+1 && len(near) > 0 {
		t.Errorf("mbsync had %d files, then %d", len(near), len(now))
	}
	o.ok("check", "--config", last.Config, "--bodies")
}

// copy copies the data directory of a node that does not run.
func (o *outside) copy(n *demo.Node) string {
	o.t.Helper()
	dir := filepath.Join(o.t.TempDir(), "data")
	testkit.NoError(o.t, filepath.WalkDir(n.DataDir, func(path string, e fs.DirEntry, err error) error {
		to := filepath.Join(dir, strings.TrimPrefix(path, n.DataDir))
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return os.MkdirAll(to, 0o700)
		case !e.Type().IsRegular(): // a socket
			return nil
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(to, b, 0o600)
	}))
	return dir
}

// recoverCrashes recovers from copies of a node's disk, cut off after each step
// in turn, and goes on.
func (o *outside) recoverCrashes(n *demo.Node) {
	o.t.Helper()
	errCut := errors.New("cut off")
	steps := []string{"applied 0", "applied 1", "applied", "adopted", "founded", ""}
	for i, cut := range steps {
		cfg, err := loadConfig(n.Config)
		testkit.NoError(o.t, err)
		cfg.DataDir = o.copy(n)
		d, err := server.OpenData(cfg, keySource(&env{}, cfg))
		testkit.NoError(o.t, err)
		ring := d.Ring
		r := &offline.Recovery{Config: cfg, Ring: ring, Was: d.Local.Identity(), AfterStep: func(step string) error {
			if step == cut {
				return errCut
			}
			return nil
		}}
		r.Plan, err = member.Refound(ring, r.Was.Cluster, cfg.Name, "127.0.0.1:1", r.Was.Groups, server.FeatureLevel)
		testkit.NoError(o.t, err)
		testkit.NoError(o.t, r.Plan.SavePlan(ring))
		want := r.Plan.Self.ID
		if _, err := r.Run(); (cut != "") != errors.Is(err, errCut) {
			o.t.Fatalf("cut off after %q: %v", cut, err)
		}
		if plan, err := member.LoadPlan(ring); err != nil || (plan != nil) != (cut != "") {
			o.t.Fatalf("cut off after %q: the plan is %v, %v", cut, plan, err)
		} else if plan != nil {
			again := &offline.Recovery{Config: cfg, Ring: ring, Was: r.Was, Plan: plan}
			if _, err := again.Run(); err != nil {
				o.t.Fatalf("after a cut after %q: %v", cut, err)
			}
		}
		if local, ok, err := member.LoadLocal(ring); err != nil || !ok || local.Identity().Node != want {
			o.t.Fatalf("cut off after %q: %v", cut, err)
		}
		testkit.NoError(o.t, d.Close())
		sum, err := checkOffline(&env{ctx: o.t.Context()}, cfg, i == len(steps)-1)
		if err != nil || len(sum.Problems) > 0 || sum.Messages != 40 {
			o.t.Errorf("cut off after %q: %v, %v", cut, sum, err)
		}
	}
}
