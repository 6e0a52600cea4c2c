package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
)

// playJournal makes a node lose part of its journal in a power loss before a stale start.
func playJournal(ctx context.Context, f *field, rng *rand.Rand) error {
	return f.playStaleStart(ctx, rng, "loses a journal file", func(ctx context.Context, s staleStart) error {
		if err := errors.Join(forAll(s.all, f.restartExited), forAll(s.absent, (*lab.Node).Terminate)); err != nil {
			return err
		}
		// Nothing but the journal may show the loss. A start begins a new file, whose entries
		// the absent nodes have not seen. The power fails before the victim has synced its
		// state or saved its lineage.
		if err := errors.Join(s.victim.Kill(), f.restartNode(s.victim)); err != nil {
			return err
		}
		waitInRound(ctx, randomDuration(rng, 200*time.Millisecond, 1500*time.Millisecond))
		if err := errors.Join(f.cutPower([]*lab.Node{s.victim}, 0), forAll(s.current, (*lab.Node).Kill)); err != nil {
			return err
		}
		what, err := damageJournal(filepath.Join(s.victim.DataDir, "journal"), rng)
		if err != nil {
			return err
		}
		f.rec.logLine("%s: %s", s.victim.Name, what)
		return nil
	})
}

// damageJournal removes, empties or cuts a file of a journal and describes the damage.
// Mostly it takes the journal file that was written last; otherwise any file, or the
// whole folder.
func damageJournal(dir string, rng *rand.Rand) (string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}
	var files []os.FileInfo
	choice := rng.IntN(8)
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			return "", err
		}
		if choice < 2 || filepath.Ext(e.Name()) == ".journal" {
			files = append(files, info)
		}
	}
	if choice == 0 || len(files) == 0 {
		return "removed the journal folder", os.RemoveAll(dir)
	}
	file := slices.MaxFunc(files, func(a, b os.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	if choice == 1 {
		file = files[rng.IntN(len(files))]
	}
	path := filepath.Join(dir, file.Name())
	size := []int64{-1, 0, 4096}[rng.IntN(3)]
	if size < 0 {
		return "removed " + file.Name(), os.Remove(path)
	}
	return fmt.Sprintf("cut %s from %d to %d bytes", file.Name(), file.Size(), size), os.Truncate(path, size)
}
