package upkeep

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/state/machine"
)

// verifyAtStart is the size of the largest state that every start reads completely, in
// about 0.15 s. That saves a small node the restart after damage.
const verifyAtStart = 32 << 20

// suspectFile marks a state that was found damaged at run time. The next start might
// not read the damaged part.
func suspectFile(dirs Dirs) string { return dirs.State + ".suspect" }

// MarkDamage wraps die so that it first marks the state as damaged, if that is the cause.
func MarkDamage(dirs Dirs, die func(error)) func(error) {
	return func(err error) {
		if machine.IsDamage(err) {
			err = errors.Join(err, os.WriteFile(suspectFile(dirs), nil, 0o600), disk.SyncDir(disk.Private, dirs.Data))
		}
		die(err)
	}
}

// OpenState opens the state of all groups. If the state is damaged, it moves it aside,
// calls found and creates an empty one; the groups keep their logs and fetch the state
// from other nodes. A node without peers keeps its damaged state and does not start.
func OpenState(fs vfs.FS, dirs Dirs, ring *keyring.Ring, id member.Identity, o machine.Options, found func()) (*machine.DB, error) {
	o.VerifyUpTo = verifyAtStart
	files := cryptfs.New(fs, ring.Files())
	_, err := os.Stat(suspectFile(dirs))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	isSuspect := err == nil
	if !isSuspect {
		db, err := openVerified(files, dirs, o)
		if err == nil {
			return db, nil
		}
		if !machine.IsDamage(err) {
			return nil, err
		}
		o.Logger.Error("the state is damaged", "err", err)
	}
	hasOthers := slices.ContainsFunc(id.Peers, func(p member.Node) bool { return p.ID != id.Node })
	if !hasOthers {
		return nil, fmt.Errorf("the state in %s is damaged, and there is no other node to fetch it from: run altmail backup restore with an empty data directory, or see \"Damaged disks\" in docs/failures.md", dirs.State)
	}
	o.Logger.Error("the state is damaged; moving it aside and fetching a copy from another node; check this disk", "dir", dirs.DamagedState)
	found()
	if err := moveStateAside(dirs); err != nil {
		return nil, fmt.Errorf("move the damaged state aside: %w", err)
	}
	return machine.Open(files, dirs.State, o)
}

// openVerified opens the state, and logs how long that took if all of it was read.
func openVerified(files vfs.FS, dirs Dirs, o machine.Options) (*machine.DB, error) {
	begun := time.Now()
	db, err := machine.Open(files, dirs.State, o)
	if err != nil {
		return nil, err
	}
	if db.Verified() {
		o.Logger.Info("verified the state", "took", time.Since(begun).Round(time.Millisecond))
	}
	return db, nil
}

// moveStateAside durably frees the place of the state, and removes its mark.
func moveStateAside(dirs Dirs) error {
	if _, err := os.Stat(dirs.DamagedState); err == nil {
		// A state was already moved aside, and its replacement may be incomplete. Keep the older one.
		if err := os.RemoveAll(dirs.State); err != nil {
			return err
		}
	}
	// Either may be gone already.
	if err := os.Rename(dirs.State, dirs.DamagedState); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := os.Remove(suspectFile(dirs)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return disk.SyncDir(disk.Private, dirs.Data)
}
