package faults

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"altmail.se/altmail/bench/lab"
)

// memberKinds are the membership changes.
var memberKinds = []kind{
	{name: "joinleave", lan: true, play: playJoinLeave},
	{name: "wipe", play: playWipe},
	{name: "rollback", allVote: true, play: playRollback},
}

// diskUsage is how many bytes the files of a directory tree take.
func diskUsage(dir string) (n int64, err error) {
	err = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		i, err := d.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		n += i.Size()
		return nil
	})
	return n, err
}

// emptyDir removes everything in a directory, which may be a mount.
func emptyDir(dir string) error {
	list, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range list {
		errs = append(errs, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return errors.Join(errs...)
}

// destroyDisk durably erases a node's disk.
func destroyDisk(n *lab.Node) error {
	err := emptyDir(n.DataDir)
	if n.Disk != nil {
		n.Disk.Sync() // else a power loss would bring it back
	}
	return err
}

// retryCommand retries an admin command until it succeeds. Commands may be refused while
// nodes are degraded.
func (f *field) retryCommand(ctx context.Context, what string, try func(at *lab.Node) error) error {
	var last error
	i := 0
	err := f.c.Wait(ctx, func() (bool, error) {
		i++
		at := f.c.Nodes[i%len(f.c.Nodes)]
		if !at.Up() {
			return false, nil
		}
		last = try(at)
		if last != nil {
			f.rec.logLine("%s: %v", what, last)
		}
		return last == nil, nil
	})
	if err != nil {
		return fmt.Errorf("%s: %w: %w", what, err, last)
	}
	return nil
}

// maxVoters is the maximum number of voters; further members are standbys.
const maxVoters = 5

// joinNode joins a node with an empty data directory and waits until it is complete and, if
// votes is set, a voter. With sites, any node may remain a standby.
func (f *field) joinNode(ctx context.Context, n *lab.Node, votes bool) error {
	if err := f.retryCommand(ctx, n.Name+" joins", func(at *lab.Node) error {
		tctx, cancel := context.WithTimeout(ctx, 15*time.Second)
		defer cancel()
		if at == n {
			return errors.New("not by itself")
		}
		tok, _, err := f.c.CLI(tctx, at, "cluster", "invite")
		if err != nil {
			return err
		}
		_, err = f.c.Pipe(tctx, n, tok, "cluster", "join", "--token-file", "-")
		return err
	}); err != nil {
		return err
	}
	if err := f.restartNode(n); err != nil {
		return err
	}
	return f.waitComplete(ctx, n, votes && !f.hasSites())
}

// waitComplete waits until a node holds everything and, if it is to vote, votes
// everywhere.
func (f *field) waitComplete(ctx context.Context, n *lab.Node, vote bool) error {
	var last string
	err := f.c.Wait(ctx, func() (bool, error) {
		if ended, err := n.Ended(); ended {
			return false, fmt.Errorf("%s has ended: %w\n%s", n.Name, errors.Join(err, lab.ErrEnded), n.Log(30))
		}
		sctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		s, err := f.c.Status(sctx, n)
		if err != nil {
			if ctx.Err() == nil {
				last = err.Error()
			}
			return false, nil
		}
		complete := false
		for _, x := range s.Nodes {
			complete = complete || (x.ID == s.Self && x.Complete)
		}
		var mute []uint32
		for _, g := range s.Groups {
			votes := !vote
			for _, r := range g.Replicas {
				votes = votes || (r.Node == s.Self && r.Voter)
			}
			if !votes {
				mute = append(mute, g.Group)
			}
		}
		last = fmt.Sprintf("complete: %v, without a vote in %v, problems %q", complete, mute, s.Problems)
		return complete && len(mute) == 0, nil
	})
	if err != nil {
		return fmt.Errorf("%s is not complete: %w (%s)\n%s", n.Name, err, last, n.Log(30))
	}
	return nil
}

// playJoinLeave lets one more node join, serve, and leave cleanly.
func playJoinLeave(_ context.Context, f *field, rng *rand.Rand) error {
	// Finish even after the round ends, so that the cluster returns to its original
	// size.
	ctx, cancel := context.WithTimeout(context.Background(), f.patience)
	defer cancel()
	select {
	case f.member <- struct{}{}:
		defer func() { <-f.member }()
	default:
		return nil // another one is under way
	}
	f.guests++
	name := fmt.Sprintf("guest%d", f.guests)
	over := f.rec.recordFault(name + " joins and leaves")
	defer over()
	n, err := f.c.Make(ctx, name, f.guestHost)
	if err != nil {
		return err
	}
	defer func() {
		if err := n.Unmount(); err != nil {
			f.rec.logLine("%s: %v", name, err)
		}
	}()
	if err := f.joinNode(ctx, n, len(f.c.Nodes) < maxVoters); err != nil {
		return errors.Join(err, n.Terminate())
	}
	f.rec.logLine("%s is complete", name)
	f.serving(append(f.c.Nodes[:len(f.c.Nodes):len(f.c.Nodes)], n))
	waitInRound(ctx, randomDuration(rng, time.Second, 5*time.Second))
	f.serving(f.c.Nodes)
	if err := f.retryCommand(ctx, name+" leaves", func(*lab.Node) error {
		tctx, cancel := context.WithTimeout(ctx, 40*time.Second)
		defer cancel()
		if ended, err := n.Ended(); ended {
			return err // an earlier reply was lost
		}
		_, _, err := f.c.CLI(tctx, n, "cluster", "leave")
		return err
	}); err != nil {
		return errors.Join(err, n.Terminate())
	}
	f.rec.logLine("%s has left", name)
	// It ends by itself.
	if err := f.c.Wait(ctx, func() (bool, error) {
		ended, err := n.Ended()
		if ended && err != nil {
			return true, fmt.Errorf("%s left and ended badly: %w\n%s", name, err, n.Log(30))
		}
		return ended, nil
	}); err != nil {
		return errors.Join(err, n.Terminate())
	}
	return nil
}

// playWipe destroys a node's disk; it is evicted and comes back as a new one.
func playWipe(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	mctx, cancel := context.WithTimeout(context.Background(), f.patience)
	defer cancel()
	over := f.rec.recordFault("the disk of " + n.Name + " is destroyed")
	defer over()
	if err := n.Kill(); err != nil {
		return err
	}
	if err := destroyDisk(n); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, 0, 3*time.Second))
	if err := f.evictNode(mctx, n); err != nil {
		return err
	}
	return f.joinNode(mctx, n, true)
}

// evictNode takes a dead node out of the cluster.
func (f *field) evictNode(ctx context.Context, n *lab.Node) error {
	asked := false
	return f.retryCommand(ctx, "evict "+n.Name, func(at *lab.Node) error {
		tctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		if s, err := f.c.Status(tctx, at); err == nil && asked {
			there := false
			for _, x := range s.Nodes {
				there = there || x.Name == n.Name
			}
			if !there {
				return nil // an answer was lost
			}
		}
		asked = true
		_, _, err := f.c.CLI(tctx, at, "cluster", "evict", n.Name)
		return err
	})
}
