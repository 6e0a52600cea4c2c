package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"

	"altmail.se/altmail/bench/lab"
)

// playStateFile stops a node, truncates or removes one file of its state database,
// and starts it again. The node counts as degraded until it has recovered.
func playStateFile(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("a state file of " + n.Name + " is cut or removed")
	defer over()
	if err := n.Kill(); err != nil {
		return err
	}
	// A start moves the rows from the log into a table, which the manifest's last
	// record names. Without it a young node has no table to lose.
	if err := f.restartAndWait(n); err != nil {
		return err
	}
	if err := n.Terminate(); err != nil {
		return err
	}
	f.mu.Lock()
	first := !f.stateDamaged[n]
	f.stateDamaged[n] = true
	f.mu.Unlock()
	what, err := damageState(filepath.Join(n.DataDir, "state"), first, rng)
	if err != nil {
		return err
	}
	f.rec.logLine("%s: %s", n.Name, what)
	return f.restartAndWait(n)
}

func (f *field) restartAndWait(n *lab.Node) error {
	if err := f.restartNode(n); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), f.patience)
	defer cancel()
	return f.waitComplete(ctx, n, true)
}

// damageState damages the newest file of one kind in dir and describes the damage.
// A node's first damage is always a cut of the manifest. Pebble accepts that only
// while the last record is a flush, which is most likely in a young database.
func damageState(dir string, first bool, rng *rand.Rand) (string, error) {
	pattern, cut := "MANIFEST-*", int64(22)
	if !first && rng.IntN(2) == 0 {
		pattern = []string{"MANIFEST-*", "*.log", "*.sst", "marker.manifest.*"}[rng.IntN(4)]
		cut = rng.Int64N(2) << rng.IntN(16) // 0 removes the file
	}
	files, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(files) == 0 {
		return "no file matches " + pattern, err
	}
	path := files[len(files)-1]
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if cut == 0 || info.Size() == 0 {
		return "removed " + info.Name(), os.Remove(path)
	}
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return "", err
	}
	size := max(0, info.Size()-cut)
	return fmt.Sprintf("cut %s from %d to %d bytes", info.Name(), info.Size(), size), errors.Join(file.Truncate(size), file.Sync(), file.Close())
}
