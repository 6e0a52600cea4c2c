package faults

import (
	"context"
	"errors"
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

// playRollback restores an old image of one node before a stale start.
func playRollback(ctx context.Context, f *field, rng *rand.Rand) error {
	return f.playStaleStart(ctx, rng, "is rolled back", func(ctx context.Context, s staleStart) (err error) {
		image, err := os.MkdirTemp(f.c.Dir, "image-")
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(image)) }()
		if err := errors.Join(forAll(s.all, f.restartExited), s.victim.Kill(), copyImage(image, s.victim.DataDir), f.restartNode(s.victim)); err != nil {
			return err
		}
		// The absent nodes must see the victim beyond its image. A comparison adds an
		// entry to every group, and members exchange their positions every 2 s.
		for range 3 {
			if err := f.retryCommand(ctx, "compare", func(at *lab.Node) error {
				return errors.Join(forAll(s.all, f.restartExited), f.c.Compare(ctx, at))
			}); err != nil {
				return err
			}
			waitInRound(ctx, 2*time.Second)
		}
		if err := forAll(s.absent, (*lab.Node).Terminate); err != nil {
			return err
		}
		waitInRound(ctx, randomDuration(rng, 2*time.Second, 4*time.Second))
		return errors.Join(forAll(s.current, (*lab.Node).Kill), s.victim.Kill(), destroyDisk(s.victim), copyImage(s.victim.DataDir, image))
	})
}
