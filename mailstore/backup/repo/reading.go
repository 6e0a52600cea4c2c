package repo

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
	"time"
)

// readingFor is how long the mark of a dead reader stays valid, so that an interrupted
// restore can resume with the same snapshot.
const readingFor = 3 * 24 * time.Hour

// Reading protects snapshots from pruning until done is called, or for three days. It
// needs write access but no lock. The marks hold all data in their names, because
// prune may run as a user who cannot read these files.
func (r *Repo) Reading(ctx context.Context, now time.Time, snaps ...*Snapshot) (done func() error, err error) {
	var id [8]byte
	rand.Read(id[:]) // never fails (crypto/rand)
	var marks []string
	done = func() error {
		var errs []error
		for _, m := range marks {
			err := r.st.Remove(context.WithoutCancel(ctx), m)
			if !errors.Is(err, ErrDenied) { // the mark then expires
				errs = append(errs, err)
			}
		}
		return errors.Join(errs...)
	}
	for _, s := range snaps {
		name := strings.TrimPrefix(s.Name, snapshotFolder+"/")
		mark := readingFolder + "/" + name + "." + strconv.FormatInt(now.Unix(), 10) + "." + hex.EncodeToString(id[:])
		if err := r.st.Write(ctx, mark, []byte("x")); err != nil {
			return nil, errors.Join(err, done())
		}
		marks = append(marks, mark)
	}
	return done, nil
}

// BeingRead returns the snapshots, by file, that a prune is to leave for now.
func (w *Writer) BeingRead(ctx context.Context, now time.Time) (map[string]bool, error) {
	marks, err := w.st.List(ctx, readingFolder)
	if err != nil {
		return nil, err
	}
	out := map[string]bool{}
	for _, m := range marks {
		name, rest, _ := strings.Cut(m.Name, ".")
		at, _, _ := strings.Cut(rest, ".")
		since, err := strconv.ParseInt(at, 10, 64)
		// A mark in the future comes from a wrong clock.
		if err != nil || now.Sub(time.Unix(since, 0)).Abs() > readingFor {
			if err := w.st.Remove(ctx, readingFolder+"/"+m.Name); err != nil {
				return nil, err
			}
			continue
		}
		out[snapshotFolder+"/"+name] = true
	}
	return out, nil
}
