package large

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/lab/client"
)

const (
	// maxShareMessages is the size of the folders that the two accounts work on.
	maxShareMessages = 10_000
	// manyConnections is what the first account uses to try for more than its share.
	manyConnections = 4
)

// job is a large command that a connection repeats in its own folder.
type job struct {
	name string
	// runOnce runs the command in a folder of n messages, and checks the answer. turn counts the
	// commands of the connection.
	runOnce func(c *client.IMAP, n, turn int) error
}

var jobs = []job{{"STORE 1:*", storeAll}, {"SEARCH FROM", searchSenders}}

// storeAll changes a flag of every message. With CONDSTORE, each changed message gets a response.
func storeAll(c *client.IMAP, n, turn int) error {
	result, err := c.Do(fmt.Sprintf(`UID STORE 1:* %cFLAGS.SILENT (\Flagged)`, "+-"[turn%2]))
	if err != nil {
		return err
	}
	if result.Untagged < n {
		return fmt.Errorf("altmail is wrong: STORE reports %d of %d messages", result.Untagged, n)
	}
	return nil
}

// searchSenders reads the sender of every message, for a name that was not searched for before.
func searchSenders(c *client.IMAP, n, turn int) error {
	result, err := c.Do(fmt.Sprintf("UID SEARCH NOT FROM nobody%d", turn))
	if err != nil {
		return err
	}
	if result.Hits != n {
		return fmt.Errorf("altmail is wrong: SEARCH finds %d of %d messages", result.Hits, n)
	}
	return nil
}

// worker is a connection with its own folder.
type worker struct {
	conn     *client.IMAP
	messages int     // in the folder
	turn     int     // commands so far
	rate     float64 // messages per second in the last measurement
}

// measureShares lets two equal accounts at one node repeat the same job, each alone and both
// together.
func (r *run) measureShares(ctx context.Context) error {
	ctx, disconnect := context.WithCancel(ctx)
	defer disconnect()
	inbox := folder{"INBOX", 0, min(r.mail.folders[0].count, maxShareMessages)}
	var loading errgroup.Group
	for _, user := range []int{firstSharer, secondSharer} {
		loading.Go(func() error { return r.mail.uploadFolders(ctx, r.altmail, user, []folder{inbox}) })
	}
	if err := loading.Wait(); err != nil {
		return fmt.Errorf("load the two accounts: %w", err)
	}
	for i, j := range jobs {
		name := fmt.Sprintf("Job%d-", i)
		first, err := r.connectWorkers(ctx, firstSharer, name, manyConnections, inbox.count)
		if err != nil {
			return err
		}
		second, err := r.connectWorkers(ctx, secondSharer, name, 1, inbox.count)
		if err != nil {
			return err
		}
		if err := r.compareShares(ctx, j, first, second); err != nil {
			return fmt.Errorf("%s: %w", j.name, err)
		}
	}
	return nil
}

// connectWorkers gives a user count connections. Each selects a new folder, whose name begins with
// prefix, with a copy of the messages of INBOX. The connections are closed when ctx ends.
func (r *run) connectWorkers(ctx context.Context, user int, prefix string, count, messages int) ([]*worker, error) {
	var workers []*worker
	for i := range count {
		c, err := r.altmail.selectFolder(ctx, user, "INBOX")
		if err != nil {
			return nil, err
		}
		name := fmt.Sprint(prefix, i)
		err = runCommands(c, "CREATE "+name, "COPY 1:* "+name, "SELECT "+name)
		if err != nil {
			return nil, err
		}
		c.Skim = true
		workers = append(workers, &worker{conn: c, messages: messages})
	}
	return workers, nil
}

// compareShares measures a job of the first account, with one connection and with all, against
// that of the second account.
func (r *run) compareShares(ctx context.Context, j job, first, second []*worker) error {
	if _, err := r.runWorkers(ctx, j, second); err != nil {
		return err
	}
	secondAlone := sumRates(second)
	for _, first := range [][]*worker{first[:1], first} {
		if _, err := r.runWorkers(ctx, j, first); err != nil {
			return err
		}
		firstAlone := sumRates(first)
		t, err := r.runWorkers(ctx, j, slices.Concat(first, second))
		if err != nil {
			return err
		}
		share := Share{
			Job:          j.name,
			Messages:     first[0].messages,
			OtherSeconds: t.other.Seconds(),
			Accounts: [2]Rates{
				{Connections: len(first), Alone: firstAlone, Together: sumRates(first)},
				{Connections: len(second), Alone: secondAlone, Together: sumRates(second)},
			},
		}
		r.result.Shares = append(r.result.Shares, share)
		r.logStep("%s with %d connections and 1: %.0f and %.0f messages per s",
			j.name, len(first), sumRates(first), sumRates(second))
	}
	return nil
}

// runWorkers lets workers repeat a job at the same time, and sets their rates.
func (r *run) runWorkers(ctx context.Context, j job, workers []*worker) (timing, error) {
	return r.altmail.timeWork(ctx, func() error {
		var measuring atomic.Int32
		measuring.Store(int32(len(workers)))
		var all errgroup.Group
		for _, w := range workers {
			all.Go(func() error { return w.repeatJob(j, r.Window, &measuring) })
		}
		return all.Wait()
	})
}

// repeatJob measures the worker's rate, and lowers measuring. It keeps up the load until all other
// workers have done so too.
func (w *worker) repeatJob(j job, window time.Duration, measuring *atomic.Int32) error {
	err := w.measureRate(j, window)
	measuring.Add(-1)
	if err != nil {
		return err
	}
	for measuring.Load() > 0 {
		if err := w.runJob(j); err != nil {
			return err
		}
	}
	return nil
}

// measureRate repeats a job until the window is over, and finishes the last one.
func (w *worker) measureRate(j job, window time.Duration) error {
	began := time.Now()
	for messages := w.messages; ; messages += w.messages {
		if err := w.runJob(j); err != nil {
			return err
		}
		if took := time.Since(began); took >= window {
			w.rate = float64(messages) / took.Seconds()
			return nil
		}
	}
}

func (w *worker) runJob(j job) error {
	err := j.runOnce(w.conn, w.messages, w.turn)
	w.turn++
	return err
}

// sumRates returns the messages per second of an account's workers.
func sumRates(workers []*worker) (sum float64) {
	for _, w := range workers {
		sum += w.rate
	}
	return sum
}
