package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster"
)

// These are the indexes of the accounts of RunLinks.
const (
	otherUser = iota
	bulkUser
	operator
	linkAccounts
)

// idleTime is how long deliveries are measured without bulk work.
const idleTime = 5 * time.Second

// Program is an altmail program with its name in the results.
type Program struct{ Name, Bin string }

// LinkOptions configures RunLinks.
type LinkOptions struct {
	Setting                 // without Bin
	Programs  []Program     // the targets apply to the first
	Rates     []int         // of each host's link, in Mbit/s
	Queue     time.Duration // of each link
	ClientRTT time.Duration // between the nodes and their clients, including the backup host
	Works     []string      // of uploads, download, backup and join
	Duration  time.Duration // of the download, and of a backup or join at the full rate
	Progress  io.Writer     // receives a line for each row
}

// RunLinks measures small deliveries beside bulk work, on one cluster for each rate and program.
// After an error it returns the other rows too.
func RunLinks(ctx context.Context, o LinkOptions) (*Links, error) {
	result := &Links{
		Date:      time.Now(),
		Judged:    o.Programs[0].Name,
		RTT:       o.RTT.String(),
		ClientRTT: o.ClientRTT.Milliseconds(),
		Queue:     o.Queue.Milliseconds(),
	}
	o.realDisks = true
	var errs []error
	for _, rate := range o.Rates {
		for _, program := range o.Programs {
			o.Bin = program.Bin
			t := linkTrial{o: o, program: program.Name, capacity: lan.Capacity{Rate: int64(rate) * lan.Mbit, Queue: o.Queue}}
			errs = append(errs, o.runOnCluster(ctx, fmt.Sprintf("links-%d-%s", rate, program.Name), linkAccounts, func(s *site) error {
				t.site = s
				return t.measureWorks(ctx, result)
			}))
		}
	}
	result.sortRows()
	return result, errors.Join(errs...)
}

// linkTrial measures one program at one rate.
type linkTrial struct {
	*site
	o        LinkOptions
	program  string
	capacity lan.Capacity
	backup   lab.Backup
	filled   int64 // messages from fillStore
	stored   int64 // bytes of all attachments
	alerts   int   // mails to the operator so far
}

func (t *linkTrial) measureWorks(ctx context.Context, result *Links) error {
	if err := t.prepareCluster(ctx); err != nil {
		return err
	}
	crowd := startCrowd(ctx, t.Nodes, t.Accounts[:otherUser+1], len(t.Nodes))
	defer crowd.stop()
	cluster.Sleep(ctx, settleTime)
	idle := t.startDeliveries(ctx)
	cluster.Sleep(ctx, idleTime)
	idle.stop()
	// Mail about the preparation does not count.
	if _, err := t.listNewAlerts(ctx); err != nil {
		return err
	}
	for _, w := range bulkWorks {
		if !slices.Contains(t.o.Works, w.name) {
			continue
		}
		row, err := t.measureWork(ctx, w, idle.series, crowd)
		if err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
		result.Rows = append(result.Rows, row)
		fmt.Fprintln(t.o.Progress, row.summarize())
	}
	return nil
}

// prepareCluster fills the store and then limits the links. It restarts the nodes, so that no
// connection remembers a faster link.
func (t *linkTrial) prepareCluster(ctx context.Context) (err error) {
	t.backup, err = t.GrantBackup(ctx, t.Dir)
	if err != nil {
		return err
	}
	if err := t.fillStore(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	if _, _, err := t.CLI(ctx, t.Nodes[0], "config", "set", "provider.contact", t.Accounts[operator].Address); err != nil {
		return err
	}
	for _, n := range t.Nodes {
		if err := t.WaitHealthy(ctx, n, len(t.Nodes)); err != nil {
			return err
		}
	}
	for _, n := range t.Nodes {
		if err := n.Terminate(); err != nil {
			return err
		}
	}
	for _, n := range t.Nodes {
		if err := t.limitLink(n.Host); err != nil {
			return err
		}
		if err := t.StartNode(ctx, n); err != nil {
			return err
		}
	}
	return t.WaitHealthy(ctx, t.Nodes[0], len(t.Nodes))
}

// limitLink gives a host its capacity, and its distance from the clients.
func (t *linkTrial) limitLink(h *lan.Host) error {
	t.setDistance(h, t.Net.Here(), t.o.ClientRTT)
	h.SetCapacity(t.capacity)
	return h.UseCubic()
}

// startDeliveries sends small messages to the other user through each node.
func (t *linkTrial) startDeliveries(ctx context.Context) *probes {
	p := &probes{site: t.site, acknowledged: map[lab.Account][]receipt{}}
	ctx, p.cancel = context.WithCancel(ctx)
	for _, n := range t.Nodes {
		p.series = append(p.series, p.startSeries(ctx, smallMail, n, func(int) error {
			return p.sendMail(n, t.Accounts[otherUser], floodSize)
		}))
	}
	return p
}

// measureWork runs one bulk work in a healthy cluster. A failure of the work is part of the row.
func (t *linkTrial) measureWork(ctx context.Context, w bulkWork, idle []*series, crowd *crowd) (*LinkRow, error) {
	first := t.Nodes[0]
	var before *status
	err := t.waitFor(ctx, "the cluster is healthy", func() bool {
		var err error
		before, err = readStatus(ctx, first)
		return err == nil && len(before.Problems) == 0 && crowd.isConnected()
	})
	if err != nil {
		return nil, err
	}
	leader, err := t.Leader(ctx, first, mailGroup)
	if err != nil {
		return nil, err
	}
	t.stored, err = t.measureStore(ctx, leader)
	if err != nil {
		return nil, err
	}
	row := &LinkRow{Program: t.program, Rate: int(t.capacity.Rate / lan.Mbit), Work: w.name}
	dropped := crowd.dropped.Load()
	deliveries := t.startDeliveries(ctx)
	begin := time.Now()
	working, cancel := context.WithTimeout(ctx, stepTime+10*t.o.Duration)
	defer cancel()
	deliveries.running.Go(func() {
		defer cancel()
		useful, err := w.run(t, working, leader)
		row.Seconds = time.Since(begin).Seconds()
		if err != nil {
			row.Failure = err.Error()
			return
		}
		row.Share = float64(useful) / row.Seconds / float64(t.capacity.Rate)
	})
	context.AfterFunc(working, deliveries.cancel)
	row.Observed, err = newObserver(before).watchUntilDone(ctx, working, first, begin)
	cancel()
	deliveries.stop()
	if err != nil {
		return nil, err
	}
	row.Dropped = crowd.dropped.Load() - dropped
	row.addDeliveries(idle, deliveries.series, begin)
	row.Alerts, err = t.listNewAlerts(ctx)
	return row, err
}

// listNewAlerts returns the subjects of the mails that the operator has got since the last call.
func (t *linkTrial) listNewAlerts(ctx context.Context) (subjects []string, err error) {
	var mails []client.Fetched
	waitErr := t.waitFor(ctx, "the operator can read mail", func() bool {
		mails, err = fetchMessages(t.Nodes[0], t.Accounts[operator], "1:*", probeTimeout)
		return err == nil
	})
	if waitErr != nil {
		return nil, errors.Join(waitErr, err)
	}
	for _, m := range mails[t.alerts:] {
		subjects = append(subjects, client.Header(m.Data, "Subject"))
	}
	t.alerts = len(mails)
	return subjects, nil
}
