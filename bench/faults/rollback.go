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

// copyImage copies a data directory. It omits the file by which a node recognises
// a copy, so the result behaves like a disk image.
func copyImage(to, from string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir():
			return os.MkdirAll(filepath.Join(to, name), 0o700)
		case !d.Type().IsRegular() || name == "origin":
			return nil
		}
		b, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, name), b, 0o600)
	})
}

// forAll calls do for each node and joins the errors.
func forAll(nodes []*lab.Node, do func(*lab.Node) error) (err error) {
	for _, n := range nodes {
		err = errors.Join(err, do(n))
	}
	return err
}

// playRollback restores an old image of one node, and starts that node with only
// the nodes that missed the latest changes. They are a majority, but must wait.
func playRollback(ctx context.Context, f *field, rng *rand.Rand) (err error) {
	select {
	case f.member <- struct{}{}:
		defer func() { <-f.member }()
	default:
		return nil // a guest would change the majority
	}
	all, release, err := f.take(ctx, rng, len(f.c.Nodes), nil)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	// The fault is played to its end, also after the round.
	ctx, cancel := context.WithTimeout(context.Background(), f.patience)
	defer cancel()
	victim, absent, current := all[0], all[1:1+len(all)/2], all[1+len(all)/2:]
	over := f.rec.fault(fmt.Sprintf("%s is rolled back and starts with %v, before %v", victim.Name, nodeNames(absent), nodeNames(current)))
	defer over()
	image, err := os.MkdirTemp(f.c.Launch.Dir, "image-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(image)) }()
	if err := errors.Join(forAll(all, f.mend), victim.Kill(), copyImage(image, victim.DataDir), f.revive(victim)); err != nil {
		return err
	}
	// The absent nodes must see the victim beyond its image. A comparison adds an
	// entry to every group, and members exchange their positions every 2 s.
	for range 3 {
		if err := f.insist(ctx, "compare", func(at *lab.Node) error {
			return errors.Join(forAll(all, f.mend), f.c.Compare(ctx, at))
		}); err != nil {
			return err
		}
		nap(ctx, 2*time.Second)
	}
	if err := forAll(absent, (*lab.Node).Terminate); err != nil {
		return err
	}
	nap(ctx, between(rng, 2*time.Second, 4*time.Second))
	if err := errors.Join(forAll(current, (*lab.Node).Kill), victim.Kill(), destroyDisk(victim), copyImage(victim.DataDir, image)); err != nil {
		return err
	}
	if victim.Disk != nil {
		victim.Disk.Sync()
	}
	if err := errors.Join(forAll(absent, f.revive), f.revive(victim)); err != nil {
		return err
	}
	nap(ctx, between(rng, 3*time.Second, 5*time.Second))
	if err := forAll(current, f.revive); err != nil {
		return err
	}
	// The victim has no vote until it has caught up, so no other node may fail.
	return f.c.WaitHealthy(ctx, victim, len(all))
}
