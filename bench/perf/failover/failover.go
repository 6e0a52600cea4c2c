// Package failover measures what customers see while one of three distant nodes is sick, or while
// bulk work fills its link, and counts the changes of leader while all are overloaded. It needs Linux
// and root. bench/README.md defines the figures.
package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/bench/faults/sick"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster"
)

// These are the roles of the sick node when its failure begins.
const (
	Leader   = "leader"   // of the directory and the mail group
	Follower = "follower" // in both groups
)

const (
	// MinDuration is the shortest failure whose latency can be judged.
	MinDuration = 15 * time.Second
	// baselineTime is how long the usual latency is measured.
	baselineTime = 6 * time.Second
	// busyMargin is how much longer than three round trips a delivery may usually take.
	busyMargin = 60 * time.Millisecond
)

// Options configures Run.
type Options struct {
	Setting
	Failures []sick.Failure
	Roles    []string
	Duration time.Duration // of each failure
	Clients  int           // in IDLE, spread over the nodes
	Accounts int           // of these clients
	Parallel int           // how many clusters run at once
	Progress io.Writer     // receives a line for each row
}

// Run measures each failure in each role on a new cluster. After an error it returns the other rows too.
func Run(ctx context.Context, o Options) (*Result, error) {
	result, err := newResult(ctx, o)
	if err != nil {
		return nil, err
	}
	rows := make([]*Row, len(o.Roles)*len(o.Failures))
	errs := make([]error, len(rows))
	slots := make(chan struct{}, o.Parallel)
	var printing sync.Mutex
	var wg sync.WaitGroup
	for i := range rows {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		wg.Go(func() {
			defer func() { <-slots }()
			t := trial{o: o, failure: o.Failures[i%len(o.Failures)], role: o.Roles[i/len(o.Failures)]}
			name := t.failure.Name + "-" + t.role
			errs[i] = o.runOnCluster(ctx, name, 1+o.Accounts, func(s *site) (err error) {
				rows[i], err = t.measureRow(ctx, s)
				return err
			})
			printing.Lock()
			defer printing.Unlock()
			if errs[i] != nil {
				fmt.Fprintln(o.Progress, errs[i])
				return
			}
			fmt.Fprintf(o.Progress, "%s: %s\n", name, rows[i].summarize())
		})
	}
	wg.Wait()
	result.Rows = slices.DeleteFunc(rows, func(r *Row) bool { return r == nil })
	return result, errors.Join(append(errs, ctx.Err())...)
}

// trial is the measurement of one row.
type trial struct {
	o       Options
	failure sick.Failure
	role    string
}

// period is the time in which a node was sick, or in which a client was connected to it.
type period struct {
	node       *lab.Node
	begin, end time.Time
}

func (p period) includes(t time.Time) bool { return !t.Before(p.begin) && !t.After(p.end) }

// measureRow injects the failure under load, ends it, and checks the mail at every node. If only
// that check fails, it returns the row with the error.
func (t trial) measureRow(ctx context.Context, s *site) (*Row, error) {
	crowd := startCrowd(ctx, s.Nodes, s.Accounts[1:], t.o.Clients)
	defer crowd.stop()
	leader, err := s.settleLeaders(ctx)
	if err != nil {
		return nil, err
	}
	p := period{node: leader}
	if t.role == Follower {
		p.node = s.listOthers(leader)[0]
	}
	healthy := s.listOthers(p.node)[0]
	if err := s.waitFor(ctx, "all clients are in IDLE", crowd.isConnected); err != nil {
		return nil, err
	}
	probes := startProbes(ctx, s, healthy)
	defer probes.stop()
	cluster.Sleep(ctx, baselineTime)
	before, err := readStatus(ctx, healthy)
	if err != nil {
		return nil, err
	}
	if before.findLeader(mailGroup) != leader.Name {
		return nil, errors.New("the leader changed before the failure began")
	}

	endFailure, err := t.failure.Inject(p.node)
	if err != nil {
		return nil, err
	}
	p.begin = time.Now()
	p.end = p.begin.Add(t.o.Duration)
	seen, err := newObserver(before).watchStatus(ctx, healthy, p.begin, p.end)
	crowd.stop()
	err = errors.Join(err, endFailure())
	if err != nil {
		return nil, err
	}
	probes.stop()

	row := &Row{
		Failure:  t.failure.Name,
		Text:     t.failure.Text,
		Disables: t.failure.Disables,
		Role:     t.role,
		Node:     p.node.Name,
		Begin:    p.begin,
		Observed: seen,
	}
	if err := row.addProbes(probes.series, p); err != nil {
		return nil, err
	}
	row.Busy = row.Probes[largeMail].Usual > (busyMargin + 3*slices.Max(t.o.RTT)).Milliseconds()
	row.addCrowd(crowd.members, probes.acknowledged, p)
	if err := s.awaitRecovery(ctx, p.node); err != nil {
		return row, err
	}
	row.Acknowledged, row.Lost, err = probes.countLost(ctx)
	return row, err
}
