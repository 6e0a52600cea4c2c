package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/disk"
)

// diskKinds are the disk and power faults.
var diskKinds = []kind{
	{name: "power", disk: true, play: playPower},
	{name: "powerall", disk: true, play: playPowerAll},
	{name: "diskfull", disk: true, play: playDiskFull},
	{name: "slowfsync", disk: true, play: playSlowFsync},
	{name: "failfsync", disk: true, play: playFailFsync},
	{name: "failread", disk: true, play: playFailRead},
	{name: "journal", allVote: true, disk: true, play: playJournal},
	{name: "lostdisk", disk: true, play: playLostDisk},
}

// cutPower cuts the power of several nodes simultaneously. draw seeds the choice of
// unsynced changes that survive; with 0 none do.
func (f *field) cutPower(nodes []*lab.Node, draw uint64) error {
	for _, n := range nodes {
		n.Disk.Cut()
	}
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { errs[i] = n.Kill() })
	}
	wg.Wait()
	for i, n := range nodes {
		d := draw
		if d != 0 {
			d += uint64(i)
		}
		r, err := n.Disk.PowerLoss(d)
		errs = append(errs, err)
		f.rec.logLine("%s lost power: %s", n.Name, r)
	}
	return errors.Join(errs...)
}

// powerLossSeed returns a power-loss seed. Half the time it is 0, which drops all unsynced
// changes.
func powerLossSeed(rng *rand.Rand) uint64 {
	if rng.IntN(2) == 0 {
		return 0
	}
	return 1 + rng.Uint64()>>1
}

func playPower(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("power loss of " + n.Name)
	defer over()
	if err := f.cutPower([]*lab.Node{n}, powerLossSeed(rng)); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, 0, 4*time.Second))
	return f.restartNode(n)
}

func playPowerAll(ctx context.Context, f *field, rng *rand.Rand) error {
	all, release, err := f.reserveNodes(ctx, rng, len(f.c.Nodes), nil)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("power loss of all nodes")
	defer over()
	if err := f.cutPower(all, powerLossSeed(rng)); err != nil {
		return err
	}
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, n := range all {
		wg.Go(func() { errs[i] = f.restartNode(n) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// excuse is the grace period after a disk fault in which a node may still exit. Nodes
// often notice failures late, and a clean shutdown takes time.
const excuse = 20 * time.Second

// recordDiskRecovered records that a node's disk has recovered. The fault may legitimately make
// the node exit; mend then restarts it.
func (f *field) recordDiskRecovered(n *lab.Node) error {
	f.mu.Lock()
	f.frail[n] = time.Now()
	f.mu.Unlock()
	return f.restartExited(n)
}

// restartExited restarts a node that exited during the grace period of a disk fault. Any other
// exit is an error.
func (f *field) restartExited(n *lab.Node) error {
	ended, how := n.Ended()
	if !ended {
		return nil
	}
	f.mu.Lock()
	since := time.Since(f.frail[n])
	f.mu.Unlock()
	if since > excuse {
		return fmt.Errorf("%s has ended by itself: %w", n.Name, errors.Join(how, lab.ErrEnded))
	}
	f.rec.logLine("%s had ended: %s", n.Name, n.Log(1))
	return f.restartNode(n)
}

func playDiskFull(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	var st syscall.Statfs_t
	if err := syscall.Statfs(n.DataDir, &st); err != nil {
		return err
	}
	used, err := diskUsage(n.Disk.Backing())
	if err != nil {
		return err
	}
	spare := rng.Int64N(2) * rng.Int64N(1<<20)
	over := f.rec.recordFault(fmt.Sprintf("disk of %s is full but for %d bytes", n.Name, spare))
	defer over()
	n.Disk.SetCapacity(used + spare)
	waitInRound(ctx, randomDuration(rng, 2*time.Second, 12*time.Second))
	n.Disk.SetCapacity(0)
	return f.restartExited(n) // a full disk is no reason to exit
}

func playSlowFsync(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	d := []time.Duration{20 * time.Millisecond, 300 * time.Millisecond, 2 * time.Second, 6 * time.Second}[rng.IntN(4)]
	over := f.rec.recordFault(fmt.Sprintf("each fsync of %s takes %s and more", n.Name, d))
	defer over()
	if err := n.Disk.Set(disk.Fault{Ops: disk.Fsync | disk.FsyncDir, Delay: d, Jitter: d}); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, 3*time.Second, 15*time.Second))
	n.Disk.Clear()
	return f.recordDiskRecovered(n)
}

// playFailFsync fails one fsync. The data is lost but remains in the page cache, so
// only a reboot reveals the loss.
func playFailFsync(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	path := []string{"", "bodies/", "*.db", "state/"}[rng.IntN(4)]
	over := f.rec.recordFault(fmt.Sprintf("an fsync fails at %s (%s)", n.Name, path))
	defer over()
	if err := n.Disk.Set(disk.Fault{Path: path, Ops: disk.Fsync, Err: syscall.EIO, Count: 1 + rng.IntN(2), Skip: rng.IntN(30)}); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, time.Second, 5*time.Second))
	n.Disk.Clear()
	if err := f.cutPower([]*lab.Node{n}, powerLossSeed(rng)); err != nil {
		return err
	}
	return f.restartNode(n)
}

func playFailRead(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	path := []string{"", "bodies/", "state/"}[rng.IntN(3)]
	p := []float64{0.01, 0.2, 1}[rng.IntN(3)]
	over := f.rec.recordFault(fmt.Sprintf("reads of %s (%s) fail, %g of them", n.Name, path, p))
	defer over()
	if err := n.Disk.Set(disk.Fault{Path: path, Ops: disk.Read, Err: syscall.EIO, P: p}); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, time.Second, 8*time.Second))
	n.Disk.Clear()
	return f.recordDiskRecovered(n)
}

// playLostDisk delays body writes on all disks but one, cuts all power, and destroys
// that one disk. The surviving majority must hold every acknowledged message with its
// body.
func playLostDisk(ctx context.Context, f *field, rng *rand.Rand) error {
	// Choose the preferred node before injecting any fault.
	var like *lab.Node
	if groups, err := f.c.Groups(ctx, f.c.Nodes[0]); err == nil && len(groups) > 0 {
		like = groups[uint32(rng.IntN(len(groups)))]
	}
	all, release, err := f.reserveNodes(ctx, rng, len(f.c.Nodes), like)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	mctx, cancel := context.WithTimeout(context.Background(), f.patience)
	defer cancel()
	lost, rest := all[0], all[1:]
	over := f.rec.recordFault(fmt.Sprintf("bodies are slow at %v, then the power goes and the disk of %s is destroyed", nodeNames(rest), lost.Name))
	defer over()
	for _, n := range rest {
		if err := n.Disk.Set(disk.Fault{Path: "bodies/", Ops: disk.Fsync, Delay: 3 * time.Second}); err != nil {
			return err
		}
	}
	waitInRound(ctx, randomDuration(rng, time.Second, 3*time.Second))
	if err := f.cutPower(all, 0); err != nil {
		return err
	}
	for _, n := range rest {
		n.Disk.Clear()
	}
	if err := destroyDisk(lost); err != nil {
		return err
	}
	errs := make([]error, len(rest))
	var wg sync.WaitGroup
	for i, n := range rest {
		wg.Go(func() { errs[i] = f.restartNode(n) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if err := f.evictNode(mctx, lost); err != nil {
		return err
	}
	return f.joinNode(mctx, lost, true)
}
