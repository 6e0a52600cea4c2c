package server

import (
	"errors"
	"os"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/state/machine"
)

// verifyAtStart is the size of the largest state that every start reads completely, in
// about 0.15 s. That saves a small node the restart after damage.
const verifyAtStart = 32 << 20

// suspectFile marks a state that was found damaged at run time. The next start might
// not read the damaged part.
func suspectFile(cfg *config.Config) string { return stateDir(cfg) + ".suspect" }

// lostState is where a damaged state is put aside.
func lostState(cfg *config.Config) string { return stateDir(cfg) + ".damaged" }

// suspect wraps die so that it first marks the state as damaged, if that is the cause.
func suspect(cfg *config.Config, die func(error)) func(error) {
	return func(err error) {
		if machine.IsDamage(err) {
			err = errors.Join(err, os.WriteFile(suspectFile(cfg), nil, 0o600), datadir.Sync(cfg.DataDir))
		}
		die(err)
	}
}

// openState opens the state of all groups. If the state is damaged, it moves it aside,
// calls found and creates an empty one; the groups keep their logs and fetch the state
// from other nodes. A node without peers keeps its damaged state and does not start.
func openState(fs vfs.FS, cfg *config.Config, ring *keyring.Ring, id member.Identity, o machine.Options, found func()) (*machine.DB, error) {
	o.VerifyUpTo = verifyAtStart
	open := func() (*machine.DB, error) {
		return machine.Open(cryptfs.New(fs, ring.Files()), stateDir(cfg), o)
	}
	_, err := os.Stat(suspectFile(cfg))
	switch {
	case errors.Is(err, os.ErrNotExist):
		begun := time.Now()
		db, err := open()
		if err == nil && db.Verified() {
			o.Logger.Info("verified the state", "took", time.Since(begun).Round(time.Millisecond))
		}
		if err == nil || !machine.IsDamage(err) {
			return db, err
		}
		o.Logger.Error("the state is damaged", "err", err)
	case err != nil:
		return nil, err
	}
	others := 0
	for _, p := range id.Peers {
		if p.ID != id.Node {
			others++
		}
	}
	if others == 0 {
		return nil, exit.Errorf(exit.Failed, "the state in %s is damaged, and there is no other node to fetch it from: run altmail backup restore with an empty data directory, or see \"Damaged disks\" in the runbook", stateDir(cfg))
	}
	o.Logger.Error("the state is damaged; moving it aside and fetching a copy from another node; check this disk", "dir", lostState(cfg))
	found()
	// If a state was already moved aside, its replacement may be incomplete. Keep the
	// older one.
	if _, err := os.Stat(lostState(cfg)); err == nil {
		if err := os.RemoveAll(stateDir(cfg)); err != nil {
			return nil, err
		}
	} else if err := os.Rename(stateDir(cfg), lostState(cfg)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	if err := os.Remove(suspectFile(cfg)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	if err := datadir.Sync(cfg.DataDir); err != nil {
		return nil, err
	}
	return open()
}

// verifyLater reads a state that openState did not read completely. Damage ends the
// process, and the next start replaces the state. A failed read does not: the state
// would stay, and the node would end again after every start.
func (n *Node) verifyLater() {
	if n.db.Verified() {
		return
	}
	begun := time.Now()
	switch err := n.db.Verify(n.ctx, throttled(n.ctx)); {
	case err == nil:
		n.log.Info("verified the state", "took", time.Since(begun).Round(time.Millisecond))
	case n.ctx.Err() != nil:
	case machine.IsDamage(err):
		n.db.Fail(err)
	default:
		n.log.Error("could not finish verifying the state; check this disk", "err", err)
	}
}

// forgetState removes a state that was moved aside, because its content must be erased
// too. Call it only after the replacement has arrived: all nodes may have lost their
// state.
func forgetState(cfg *config.Config) error { return os.RemoveAll(lostState(cfg)) }
