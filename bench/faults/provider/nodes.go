package provider

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/garage"
)

const (
	// domain is that of the launcher's first account, which is the postmaster.
	domain = "altmail.example"
	// eraseWithin is the lowest setting. It shortens each wait of the offloading to five seconds.
	eraseWithin = time.Minute
	// offloadPatience limits the wait for offloading. After a pass, a leader rests twenty times as
	// long as it has read rows, which can take seconds on a busy machine.
	offloadPatience = 5 * time.Minute
	// mostGroups bounds the work of an idle node.
	mostGroups = 3
)

// startProvider starts the store and the nodes, and sets up backups, billing and offloading.
func (r *run) startProvider() (err error) {
	r.model = &model{settings: maps.Clone(defaultSettings)}
	r.store, err = garage.Start(r.ctx, garage.Options{Dir: r.Dir, Nodes: 1, NoSync: true})
	if err != nil {
		return err
	}
	outbound, err := r.prepareOldProvider()
	if err != nil {
		return err
	}
	resolver, err := r.startResolver()
	if err != nil {
		return err
	}
	launch := lab.Launch{
		Bin:         r.Bin,
		Dir:         r.Dir,
		Nodes:       3,
		Seed:        r.rng.Uint64(),
		MailGroups:  1 + r.rng.IntN(2),
		Plain:       true,
		RTT:         lab.RTT{r.RTT},
		POP3AndWeb:  true,
		EraseWithin: eraseWithin,
		// The memtables would take all of a small cache, and thousands of accounts need some.
		DefaultCache: r.load != nil,
		Settings: func(string) string {
			return outbound + resolver + "[inbound]\ntrusted = [\"127.0.0.1\"]\nexempt = [\"127.0.0.1\"]\n"
		},
	}
	r.cluster, err = launch.Start(r.ctx)
	if err != nil {
		return err
	}
	for _, n := range r.cluster.Nodes {
		r.stalls.addNode(n)
	}
	r.serial = len(r.cluster.Nodes)
	r.node = r.cluster.Nodes[0]
	// Each run begins early in a day, so that no paid time ends between two steps.
	r.offset = time.Until(time.Now().Truncate(day).Add(day + time.Hour))
	steps := []func() error{r.setClocks, r.addToken, r.enableSignUp, r.createIdentity, r.grantBackup, r.attachBucket}
	for _, step := range steps {
		err = step()
		if err != nil {
			return err
		}
	}
	return r.pullBackup(nil)
}

func (r *run) stopProcesses() error {
	r.web.CloseIdleConnections()
	errs := []error{r.stopResolver()}
	if r.cluster != nil {
		errs = append(errs, r.killRunning(), r.cluster.Stop())
	}
	if r.store != nil {
		errs = append(errs, r.store.Stop())
	}
	return errors.Join(errs...)
}

// checkProcesses returns an error if a node has ended by itself, or has stalled.
func (r *run) checkProcesses() error {
	for _, n := range r.cluster.Nodes {
		ended, err := n.Ended()
		if ended {
			return errors.Join(fmt.Errorf("%s has ended by itself:\n%s", n.Name, n.Log(30)), err)
		}
	}
	return r.stalls.checkStalls()
}

// makeNode configures a node with a new name.
func (r *run) makeNode() (*lab.Node, error) {
	n, err := r.cluster.Make(r.ctx, r.makeName("n"), nil)
	if err != nil {
		return nil, err
	}
	r.stalls.addNode(n)
	return n, nil
}

func (r *run) writeFile(name, text string) (string, error) {
	path := filepath.Join(r.Dir, name)
	return path, os.WriteFile(path, []byte(text+"\n"), 0o600)
}

func (r *run) listRunning() []*lab.Node {
	return slices.DeleteFunc(slices.Clone(r.cluster.Nodes), func(n *lab.Node) bool { return !n.Up() })
}

func (r *run) killRunning() error {
	var errs []error
	for _, n := range r.listRunning() {
		errs = append(errs, n.Kill())
	}
	return errors.Join(errs...)
}

// setClocks gives all running nodes the run's time, and lets the cluster's time skip to it. By
// itself, entry time ignores clock jumps (H21).
func (r *run) setClocks() error {
	for _, n := range r.listRunning() {
		err := r.awaitSuccess("the clock of "+n.Name, func() error { return n.SetClock(r.offset, 0) })
		if err != nil {
			return err
		}
	}
	// The command is refused until the leaders have heard of the other clocks.
	return r.awaitSuccess("the cluster to confirm the time", func() error {
		_, _, err := r.cluster.CLI(r.ctx, r.node, "cluster", "confirm-time")
		return err
	})
}

// startAll starts the store and the nodes that are down, and waits until the cluster is healthy.
func (r *run) startAll() error {
	err := r.startStore()
	if err != nil || len(r.listRunning()) == len(r.cluster.Nodes) {
		return err
	}
	for _, n := range r.cluster.Nodes {
		if n.Up() {
			continue
		}
		r.noteStep("%s starts", n.Name)
		err = r.cluster.StartNode(r.ctx, n)
		if err != nil {
			return err
		}
	}
	return r.awaitHealthy()
}

// awaitHealthy sets the clocks of new processes, and waits until every node holds everything.
func (r *run) awaitHealthy() error {
	err := r.setClocks()
	if err != nil {
		return err
	}
	return r.awaitSuccess("a healthy cluster", func() error {
		status, err := r.cluster.Status(r.ctx, r.node)
		if err != nil {
			return err
		}
		if !status.Healthy || len(status.Nodes) != len(r.cluster.Nodes) {
			return fmt.Errorf("%d nodes have the problems %q", len(status.Nodes), status.Problems)
		}
		return nil
	})
}

// awaitCondition waits until cluster status has a condition, or until it no longer has it.
func (r *run) awaitCondition(code string, want bool) error {
	return r.awaitSuccess(fmt.Sprintf("the condition %s to be %t", code, want), func() error {
		status, err := r.cluster.Status(r.ctx, r.node)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(status.Conditions, func(c lab.Condition) bool { return c.Code == code }) != want {
			return fmt.Errorf("the warnings are %q", status.Warnings)
		}
		return nil
	})
}

func (r *run) startStore() error {
	if !r.storeDown {
		return nil
	}
	r.noteStep("the store starts")
	r.storeDown = false
	return r.store.Restart(r.ctx)
}

func (r *run) killStore(*account) error {
	r.storeDown = true
	return r.store.Stop()
}

// pickVictim returns a node that an action may end.
func (r *run) pickVictim() *lab.Node {
	return pickOne(r, slices.DeleteFunc(slices.Clone(r.cluster.Nodes), func(n *lab.Node) bool { return n == r.spared }))
}

// pickOtherNode returns a running node other than victim.
func (r *run) pickOtherNode(victim *lab.Node) *lab.Node {
	return pickOne(r, slices.DeleteFunc(r.listRunning(), func(n *lab.Node) bool { return n == victim }))
}

// killNode kills a node while mail arrives. It stays down until an action needs all nodes.
func (r *run) killNode(a *account) error {
	victim := r.pickVictim()
	r.noteStep("%s, with mail for %s at %s", victim.Name, a.customer, r.node.Name)
	// The run asks a survivor about the answers, even if the mail goes to the victim.
	receiver := r.node
	r.node = r.pickOtherNode(victim)
	killed := make(chan error, 1)
	time.AfterFunc(time.Duration(r.rng.IntN(10_000))*time.Microsecond, func() { killed <- victim.Kill() })
	return errors.Join(r.deliverThrough(receiver, a), r.deliverThrough(receiver, a), <-killed)
}

func (r *run) killAllNodes(*account) error {
	err := r.killRunning()
	if err != nil {
		return err
	}
	return r.startAll()
}

// replaceNode loses a node for good, or has it stolen, and joins a new one.
func (r *run) replaceNode(*account) error {
	victim := r.pickVictim()
	err := victim.Kill()
	if err != nil {
		return err
	}
	r.cluster.Nodes = r.listRunning()
	r.node = pickOne(r, r.cluster.Nodes)
	args := []string{"cluster", "evict", victim.Name}
	if r.rng.IntN(3) == 0 {
		args = append(args, "--stolen")
	}
	err = r.runCommand(args...)
	if err != nil {
		return err
	}
	return r.joinNodes()
}

// joinNodes adds nodes until there are three. The backup gets a grant with their addresses.
func (r *run) joinNodes() error {
	for len(r.cluster.Nodes) < 3 {
		n, err := r.makeNode()
		if err != nil {
			return err
		}
		r.noteStep("%s joins", n.Name)
		token, err := r.pipeCommand("", "cluster", "invite")
		if err != nil {
			return err
		}
		r.cluster.Nodes = append(r.cluster.Nodes, n)
		err = r.awaitSuccess(n.Name+" to join", func() error {
			_, err := r.cluster.Pipe(r.ctx, n, token, "cluster", "join", "--token-file", "-")
			return err
		})
		if err != nil {
			return err
		}
		err = r.cluster.StartNode(r.ctx, n)
		if err != nil {
			return err
		}
		err = r.setClocks()
		if err != nil {
			return err
		}
	}
	err := r.awaitHealthy()
	if err != nil {
		return err
	}
	return r.grantBackup()
}

func (r *run) rotateKey(*account) error {
	r.backups.recordRotation()
	return r.runCommand("key", "rotate")
}

// addGroup adds a mail group, which the next customer gets.
func (r *run) addGroup(*account) error {
	status, err := r.cluster.Status(r.ctx, r.node)
	if err != nil || len(status.Groups) > mostGroups {
		return err
	}
	return r.runCommand("cluster", "add-group", fmt.Sprint(len(status.Groups)))
}

// attachBucket lets the cluster offload every body at once.
func (r *run) attachBucket() error {
	r.attached = true
	_, err := r.pipeCommand("", "bucket", "attach", r.store.Address(""), "--s3-keys", r.store.KeyFile, "--after", "0s", "--min-size", "1")
	return err
}

// toggleBucket begins to bring all mail back to the nodes, or to offload it again.
func (r *run) toggleBucket(*account) error {
	if !r.attached {
		r.noteStep("attach instead")
		return r.attachBucket()
	}
	r.attached = false
	return r.runCommand("bucket", "detach", "--no-wait")
}

// awaitOffloading waits until the nodes hold no body.
func (r *run) awaitOffloading(*account) error {
	if !r.attached {
		err := r.attachBucket()
		if err != nil {
			return err
		}
	}
	return r.awaitSuccessWithin(offloadPatience, "all bodies to leave the nodes", func() error {
		status, err := r.cluster.ReadBucketStatus(r.ctx, r.node)
		if err == nil && status.Local > 0 {
			return fmt.Errorf("the status is %+v", status)
		}
		return err
	})
}
