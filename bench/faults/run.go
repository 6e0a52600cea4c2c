package faults

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/disk"
	"altmail.se/altmail/bench/lab/lan"
)

// Run creates a cluster and runs rounds of fault injection under load, recovery and
// verification. The Result lists broken promises; an error means that the run itself
// could not be carried out.
func Run(ctx context.Context, o Options) (*Result, error) {
	r, err := newTrial(o)
	if err != nil {
		return r.res, err
	}
	begin := time.Now()
	err = r.runUnderLoad(ctx, r.runRounds)
	r.res.Seconds = time.Since(begin).Seconds()
	if r.rec != nil {
		r.res.Answered, r.res.Refused, r.res.Unknown = r.rec.countOutcomes()
	}
	return r.res, err
}

// trial is one Run.
type trial struct {
	o     Options
	res   *Result
	kinds []kind
	rec   *recorder
	c     *lab.Cluster
	field *field
	load  *load
	watch *worker // inspects mailboxes while clients are paused
	disks bool    // some kind needs them

	mu      sync.Mutex   // guards res.Faults
	playing sync.RWMutex // read-locked by each fault, and write-locked by one that runs alone
}

func newTrial(o Options) (*trial, error) {
	r := &trial{o: o, res: &Result{Seed: o.Seed, Faults: map[string]int{}}}
	return r, r.prepare()
}

func (r *trial) prepare() error {
	o := &r.o
	o.Round = cmp.Or(o.Round, 20*time.Second)
	o.Nodes = cmp.Or(o.Nodes, 3)
	o.Accounts = cmp.Or(o.Accounts, 3)
	o.Heal = cmp.Or(o.Heal, 2*time.Minute)
	o.Erase = cmp.Or(o.Erase, 2*time.Minute)
	o.LogEntries = cmp.Or(o.LogEntries, 256)
	o.Think = cmp.Or(o.Think, 150*time.Millisecond)
	if o.Progress == nil {
		o.Progress = io.Discard
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	all := faultKinds()
	for _, name := range o.Faults {
		if !slices.ContainsFunc(all, func(k kind) bool { return k.name == name }) {
			return fmt.Errorf("no kind of fault is called %q; there are %s", name, strings.Join(KindNames(), " "))
		}
	}
	for _, k := range all {
		if len(o.Faults) > 0 && !slices.Contains(o.Faults, k.name) {
			continue
		}
		if obstacle := o.findObstacle(k); obstacle != "" {
			r.res.Left = append(r.res.Left, k.name+": "+obstacle)
			continue
		}
		r.disks = r.disks || k.disk
		r.kinds = append(r.kinds, k)
	}
	if len(r.kinds) == 0 {
		return errors.New("no fault is left to do: " + strings.Join(r.res.Left, "; "))
	}
	return nil
}

// runUnderLoad calls work while the cluster and its clients run.
func (r *trial) runUnderLoad(ctx context.Context, work func(context.Context) error) (err error) {
	if err := os.MkdirAll(r.o.Dir, 0o700); err != nil {
		return err
	}
	log, err := os.OpenFile(filepath.Join(r.o.Dir, "faults.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	r.rec = newRecorder(log)
	rules, ok := diskRules[r.o.Rules]
	if !ok {
		rules = []disk.Rules{disk.POSIX, disk.Loose, disk.Ext4}[r.o.Seed%3]
	}
	l := lab.Launch{
		Bin: r.o.Bin, Dir: r.o.Dir, Nodes: r.o.Nodes, Seed: r.o.Seed, Accounts: r.o.Accounts, Plain: r.o.Plain,
		LogEntries: r.o.LogEntries, EraseWithin: r.o.Erase, Log: r.o.Log,
		Disks: r.disks, DiskRules: rules, MailGroups: []int{1, 3}[r.o.Seed%2],
		// Otherwise the nodes report the missing Internet while local redirects are queued.
		Settings: func(string) string { return "[outbound]\nloopback_only = true\n" },
	}
	if r.o.Nordic {
		l.Wires = lan.Nordic
	}
	if r.o.Sites {
		l.Sites = sites
	}
	if !r.o.Plain && !r.o.Unlimited {
		l.Capacity = chooseCapacity(r.o.Seed)
		fmt.Fprintf(r.o.Progress, "%d nodes, each on %s\n", l.Nodes, l.Capacity)
	}
	sctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	r.c, err = l.Start(sctx)
	if err != nil {
		return err
	}
	defer func() {
		if serr := r.c.Stop(); serr != nil && err == nil {
			err = fmt.Errorf("stop: %w", serr)
		}
	}()
	if err := r.onlyPossible(sctx); err != nil {
		return err
	}
	r.field, err = newField(r.c, r.rec)
	if err != nil {
		return err
	}
	r.field.resetWires()
	r.load = &load{c: r.c, rec: r.rec, seed: r.o.Seed, think: r.o.Think, groups: map[string]uint32{}}
	r.load.setNodes(r.c.Nodes)
	r.field.serving = r.load.setNodes
	r.field.patience = r.o.Heal * 3 / 2
	r.watch = &worker{
		load: r.load,
		name: "verifier",
		rng:  rand.New(rand.NewPCG(r.o.Seed, 999)),
		rows: map[string][]check.Row{},
		used: map[string]bool{},
		kept: map[string]*replica{},
	}
	if err := r.createMailboxes(sctx); err != nil {
		return err
	}
	if err := r.field.prepareKinds(sctx, r.kinds); err != nil {
		return err
	}
	r.load.start()
	defer r.load.stopClients()
	return work(ctx)
}

func (r *trial) runRounds(ctx context.Context) error {
	rng := rand.New(rand.NewPCG(r.o.Seed, 0))
	for begin := time.Now(); ctx.Err() == nil && (r.res.Rounds == 0 || time.Since(begin) < r.o.Duration); {
		r.res.Rounds++
		ok, err := r.runRound(ctx, rng)
		if err != nil && ctx.Err() != nil {
			return nil // canceled
		}
		if err != nil {
			for _, n := range r.c.Nodes {
				if ended, how := n.Ended(); ended {
					err = fmt.Errorf("%w; %s has ended: %w", err, n.Name, errors.Join(how, lab.ErrEnded))
				}
			}
			r.res.Failure = err.Error()
		}
		if err != nil || !ok {
			return r.saveEvidence()
		}
	}
	return nil
}

// onlyPossible omits the faults that this binary does not support.
func (r *trial) onlyPossible(ctx context.Context) error {
	ok, err := r.c.Nodes[0].CanSetClock(ctx)
	if err != nil || ok {
		return err
	}
	r.kinds = slices.DeleteFunc(r.kinds, func(k kind) bool {
		if k.tag {
			r.res.Left = append(r.res.Left, k.name+": the binary has no build tag faults")
		}
		return k.tag
	})
	if len(r.kinds) == 0 {
		return errors.New("no fault is left to do: " + strings.Join(r.res.Left, "; "))
	}
	return nil
}

// createMailboxes makes the mailboxes of every account and learns where they live.
func (r *trial) createMailboxes(ctx context.Context) error {
	for _, a := range r.c.Accounts {
		g, err := r.c.AccountGroup(ctx, r.c.Nodes[0], a.Address)
		if err != nil {
			return err
		}
		r.load.groups[a.Address] = g
		c, err := client.DialIMAP(r.c.Nodes[0].IMAP, a.Address, a.Password, answerTime)
		if err != nil {
			return err
		}
		for _, box := range mailboxes[1:] {
			if _, err := c.Do("CREATE " + box); err != nil {
				return errors.Join(err, c.Close())
			}
		}
		if err := c.Close(); err != nil {
			return err
		}
	}
	return nil
}

// runRound injects faults, waits for recovery and verifies the cluster.
func (r *trial) runRound(ctx context.Context, rng *rand.Rand) (bool, error) {
	if err := r.expungeOld(); err != nil {
		return false, err
	}
	begin := time.Now()
	was := r.faultCounts()
	if err := r.injectFaults(ctx, rng); err != nil {
		return false, err
	}
	took, err := r.healAndVerify(ctx)
	if err != nil {
		return false, err
	}
	a, ref, u := r.rec.countOutcomes()
	p50, p99, n := r.rec.latency()
	fmt.Fprintf(r.o.Progress, "round %d  %s  answered %d refused %d unknown %d  (+%d, p50 %s p99 %s)  healthy after %s  %s\n",
		r.res.Rounds, time.Since(begin).Round(time.Second), a, ref, u, n, p50.Round(time.Millisecond), p99.Round(time.Millisecond),
		took.Round(100*time.Millisecond), r.describeFaultsSince(was))
	return r.res.Held(), nil
}

// healAndVerify returns how long the cluster took to recover, and records the violations.
func (r *trial) healAndVerify(ctx context.Context) (took time.Duration, err error) {
	r.rec.logLine("healing")
	r.field.resetWires()
	ctx, cancel := context.WithTimeout(ctx, r.o.Heal)
	defer cancel()
	begin := time.Now()
	if err := r.waitHealthy(ctx); err != nil {
		return 0, err
	}
	if err := r.answersAgain(ctx); err != nil {
		return 0, err
	}
	took = time.Since(begin)
	r.res.Violations, err = r.verify(ctx)
	return took, err
}

func (r *trial) faultCounts() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[string]int{}
	for k, v := range r.res.Faults {
		out[k] = v
	}
	return out
}

func (r *trial) describeFaultsSince(was map[string]int) string {
	var out []string
	for _, k := range r.kinds {
		if n := r.faultCounts()[k.name] - was[k.name]; n > 0 {
			out = append(out, fmt.Sprintf("%s×%d", k.name, n))
		}
	}
	return strings.Join(out, " ")
}

// injectFaults injects faults, one or two at a time, for the duration of a round.
func (r *trial) injectFaults(ctx context.Context, rng *rand.Rand) error {
	rctx, cancel := context.WithTimeout(ctx, r.o.Round)
	defer cancel()
	players := 1 + rng.IntN(2)
	errs := make([]error, players)
	var wg sync.WaitGroup
	for i := range players {
		own := rand.New(rand.NewPCG(rng.Uint64(), uint64(i)))
		wg.Go(func() {
			for rctx.Err() == nil && errs[i] == nil {
				waitInRound(rctx, randomDuration(own, 0, 2*time.Second))
				if rctx.Err() != nil {
					return
				}
				k := r.kinds[own.IntN(len(r.kinds))]
				if err := r.playKind(rctx, k, own); err != nil {
					errs[i] = fmt.Errorf("%s: %w", k.name, err)
					cancel()
				}
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// playKind plays one fault, unless the round ends before its turn.
func (r *trial) playKind(ctx context.Context, k kind, rng *rand.Rand) error {
	if k.alone {
		r.playing.Lock()
		defer r.playing.Unlock()
		if err := r.waitHealthy(ctx); err != nil {
			return atEnd(err)
		}
	} else {
		r.playing.RLock()
		defer r.playing.RUnlock()
	}
	if ctx.Err() != nil {
		return nil
	}
	r.mu.Lock()
	r.res.Faults[k.name]++
	r.mu.Unlock()
	return k.play(ctx, r.field, rng)
}

// waitHealthy waits until every node reports a healthy cluster. A node may exit meanwhile
// only because of a recent disk fault.
func (r *trial) waitHealthy(ctx context.Context) error {
	for _, n := range r.c.Nodes {
		var ill []string
		if err := r.c.Wait(ctx, func() (bool, error) {
			if err := r.restartExited(); err != nil {
				return false, err
			}
			s, err := r.c.Status(ctx, n)
			if err != nil {
				return false, nil // retry
			}
			ill = s.Problems
			return s.Healthy && len(s.Nodes) == len(r.c.Nodes), nil
		}); err != nil {
			return fmt.Errorf("%s: not healthy: %w: %s", n.Name, err, strings.Join(ill, "; "))
		}
	}
	return nil
}

// restartExited restarts nodes that exited because of a disk fault.
func (r *trial) restartExited() error {
	for _, n := range r.c.Nodes {
		if err := r.field.restartExited(n); err != nil {
			return err
		}
	}
	return nil
}

// answersAgain checks that every node takes mail forevery account.
func (r *trial) answersAgain(ctx context.Context) error {
	for _, n := range r.c.Nodes {
		for _, a := range r.c.Accounts {
			r.watch.account = a
			err := r.c.Wait(ctx, func() (bool, error) {
				return r.watch.deliverTo(n, []string{a.Address}), r.restartExited()
			})
			if err != nil {
				return fmt.Errorf("%s takes no mail for %s again: %w", n.Name, a.Address, err)
			}
		}
	}
	return nil
}

// sessionAt opens the verifier's session at a node.
func (r *trial) sessionAt(n *lab.Node, a lab.Account) error {
	r.watch.dropSession()
	c, err := client.DialIMAP(n.IMAP, a.Address, a.Password, answerTime)
	if err != nil {
		return fmt.Errorf("%s: %s: %w", n.Name, a.Address, err)
	}
	r.watch.node = n
	r.watch.imap = c
	r.watch.account = a
	return nil
}

// verify pauses the clients and runs all checks.
func (r *trial) verify(ctx context.Context) ([]check.Violation, error) {
	resume := r.load.pauseClients()
	defer resume()
	defer r.watch.dropSession()
	r.rec.logLine("at rest")
	if err := r.waitHandoffs(ctx); err != nil {
		return nil, err
	}
	var last []check.Op // what the last node shows
	for _, n := range r.c.Nodes {
		last = nil
		for _, a := range r.c.Accounts {
			if err := r.sessionAt(n, a); err != nil {
				return nil, err
			}
			for _, box := range mailboxes {
				l, err := r.watch.listMailbox(box, true, true)
				if err != nil {
					return nil, fmt.Errorf("%s: %s/%s: %w", n.Name, a.Address, box, err)
				}
				last = append(last, *l)
			}
			for _, box := range []string{"INBOX", "Flags"} {
				if _, err := r.watch.catchUpAs(a.Address+" "+box, box); err != nil {
					return nil, fmt.Errorf("%s: %s/%s: %w", n.Name, a.Address, box, err)
				}
			}
		}
	}
	violations := check.All(r.rec.history())
	var asked []check.Violation
	if len(violations) == 0 { // otherwise the IDLE sessions may never agree
		asked = r.checkIdleCounts(ctx, last)
	}
	if err := r.compareReplicas(ctx); err != nil {
		asked = append(asked, check.Violation{Rule: "compare", At: r.rec.now(), Text: err.Error()})
	}
	if len(violations)+len(asked) == 0 {
		// A replica that was behind may have caught up only now, and still fetch bodies.
		if err := r.waitHealthy(ctx); err != nil {
			return nil, err
		}
	}
	if err := r.c.Check(ctx); err != nil {
		asked = append(asked, check.Violation{Rule: "check", At: r.rec.now(), Text: err.Error()})
	}
	violations = mergeViolations(ctx, violations, asked)
	if len(violations) == 0 {
		r.rec.compactHistory(last)
	}
	return violations, nil
}

// mergeViolations merges the violations from the history with those from the final queries to
// the nodes. A query that failed because the run was canceled is not a finding; a
// timeout is.
func mergeViolations(ctx context.Context, history, asked []check.Violation) []check.Violation {
	if errors.Is(ctx.Err(), context.Canceled) {
		return history
	}
	return append(history, asked...)
}

// compareReplicas compares all replicas. It retries for a while, because a leader change can
// cause a refusal or missing replies. Real differences persist across retries.
func (r *trial) compareReplicas(ctx context.Context) error {
	wctx, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	var last error
	err := r.c.Wait(wctx, func() (bool, error) {
		last = r.c.Compare(wctx, r.c.Nodes[0])
		return last == nil, nil
	})
	if err != nil {
		return errors.Join(last, err)
	}
	return nil
}

// catchUpAs is like catchUp but uses the named client's separate cache.
func (w *worker) catchUpAs(who, box string) (*check.Op, error) {
	all := w.kept
	if all[who] != nil {
		w.kept = map[string]*replica{box: all[who]}
	} else {
		w.kept = map[string]*replica{}
	}
	op, err := w.catchUp(box, true)
	all[who] = w.kept[box]
	w.kept = all
	return op, err
}

// waitHandoffs waits for handoffs between groups to complete. The rules report messages
// that do not arrive in time.
func (r *trial) waitHandoffs(ctx context.Context) error {
	want := map[check.Place]map[string]bool{}
	for _, op := range r.rec.history().Ops {
		if op.Later && op.Outcome == check.Answered && op.Kind == check.Deliver {
			for _, to := range op.To {
				if want[to] == nil {
					want[to] = map[string]bool{}
				}
				want[to][op.Msg] = true
			}
		}
	}
	wctx, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	removed := map[string]bool{}
	for _, op := range r.rec.history().Ops {
		if op.Kind == check.Expunge {
			removed[op.From.String()+op.Msg] = true
		}
	}
	for _, a := range r.c.Accounts {
		p := check.Place{Account: a.Address, Mailbox: "INBOX"}
		var failed error
		err := r.c.Wait(wctx, func() (bool, error) {
			if err := r.sessionAt(r.c.Nodes[0], a); err != nil {
				failed = err
				return false, nil
			}
			l, err := r.watch.listMailbox("INBOX", false, false)
			if err != nil {
				failed = err
				return false, nil
			}
			failed = nil
			there := map[string]bool{}
			for _, row := range l.View.Rows {
				there[row.Msg] = true
			}
			for msg := range want[p] {
				if !there[msg] && !removed[p.String()+msg] {
					return false, nil
				}
			}
			return true, nil
		})
		if failed != nil {
			return failed
		}
		if err != nil {
			r.rec.logLine("not all that was handed over to %s has come", p)
		}
	}
	return nil
}

// checkIdleCounts checks that every IDLE session has the correct message count.
func (r *trial) checkIdleCounts(ctx context.Context, rest []check.Op) (out []check.Violation) {
	wctx, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	for _, w := range r.load.watchers {
		for _, l := range rest {
			if l.From.Account != w.account.Address || l.From.Mailbox != "INBOX" {
				continue
			}
			var node string
			var count int
			// A disconnected watcher will reconnect and get a fresh count.
			err := r.c.Wait(wctx, func() (bool, error) {
				node, count = w.lastCount()
				return node != "" && count == len(l.View.Rows), nil
			})
			if err != nil {
				out = append(out, check.Violation{
					Rule:  "idle",
					Place: l.From,
					At:    r.rec.now(),
					Text:  fmt.Sprintf("IDLE at %q was told of %d messages, there are %d", node, count, len(l.View.Rows)),
				})
			}
		}
	}
	return out
}
