package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/upgrade"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/escrow"
	"altmail.se/altmail/mailstore/upkeep"
)

// Data is a node's data directory, locked and with its keyring open.
type Data struct {
	Ring  *keyring.Ring
	Local *member.Local

	lock *datadir.Lock
}

// OpenData locks the data directory of an existing node and opens its keyring. It returns
// upgrade.ErrSkipped, before anything but the lock is written, if the node's cluster is too old.
func OpenData(cfg *config.Config, key keyring.Source) (*Data, error) {
	d := &Data{}
	var err error
	d.lock, err = datadir.Acquire(cfg.DataDir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, noNode(cfg)
	}
	if err != nil {
		return nil, err
	}
	d.Ring, err = openKeyring(cfg, key)
	if errors.Is(err, keyring.ErrNoKeyring) {
		err = noNode(cfg)
	}
	if err != nil {
		return nil, errors.Join(err, d.lock.Close())
	}
	var isNode bool
	d.Local, isNode, err = member.LoadLocal(d.Ring)
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	if !isNode {
		return nil, errors.Join(noNode(cfg), d.Close())
	}
	if err := upgrade.CheckData(cfg, d.Ring, d.Local.Identity()); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// Close closes the keyring and releases the lock.
func (d *Data) Close() error {
	d.Ring.Close()
	return d.lock.Close()
}

// CheckStart returns the error with which Open would refuse the data directory of
// a stopped node. It does not open the stores.
func CheckStart(cfg *config.Config, key keyring.Source) error {
	d, err := OpenData(cfg, key)
	if err != nil {
		return err
	}
	return errors.Join(d.mayServe(), d.Close())
}

// SupersededAdvice says what to do with a node whose cluster was recovered without it.
const SupersededAdvice = "this node may have the last copy of some mail; " +
	`before you wipe it and join again, see "A survivor turns up later" in docs/failures.md`

// mayServe returns an error if the node must not run on this data.
func (d *Data) mayServe() error {
	id := d.Local.Identity()
	switch {
	case id.Removed:
		return exit.With(exit.NotAllowed, member.ErrRemoved)
	case id.Superseded != "":
		return exit.Errorf(exit.NotAllowed, "cluster %s has taken over from this node's: %s", id.Superseded, SupersededAdvice)
	}
	plan, err := member.LoadPlan(d.Ring)
	if err != nil {
		return err
	}
	if plan != nil {
		return exit.Errorf(exit.NotAllowed, "a recover is unfinished here: run altmail cluster recover to finish it")
	}
	return nil
}

// CheckNoStores returns an error with the given exit code if the data directory
// holds a store. Call it when the directory has no keyring of a node.
func CheckNoStores(cfg *config.Config, code int) error {
	for _, dir := range []string{cfg.StateDir(), cfg.DamagedStateDir(), cfg.GroupsDir(), cfg.BodyDir(), cfg.SearchDir(), node.JournalDir(cfg.DataDir)} {
		used, err := upkeep.HoldsData(dir)
		if err != nil {
			return err
		}
		if !used {
			continue
		}
		return exit.Errorf(code, "%s holds data (%s), but its keyring is missing or incomplete. "+
			"If altmail backup restore was interrupted, run it again. Otherwise put %s back; "+
			"if it is lost, move the directory away and replace this node (\"A node is lost\" in docs/failures.md) or restore a backup",
			cfg.DataDir, filepath.Base(dir), cfg.KeyringPath())
	}
	return nil
}

// noNode returns the error for a data directory without the keyring of a node.
func noNode(cfg *config.Config) error {
	if err := CheckNoStores(cfg, exit.Config); err != nil {
		return err
	}
	return exit.Errorf(exit.Config, "%s is not a node yet; see docs/install.md. If it was one, check that its disk is "+
		"mounted, and then see \"A node is lost\" in docs/failures.md", cfg.DataDir)
}

func openKeyring(cfg *config.Config, src keyring.Source) (*keyring.Ring, error) {
	ring, err := keyring.Open(cfg.KeyringPath(), src)
	if errors.Is(err, keyring.ErrWrongKey) && cfg.Key.Source != config.SourcePeers {
		if _, terr := escrow.ReadReceipt(cfg.DataDir); terr == nil {
			return nil, exit.Errorf(exit.Config, "%w: the other members keep this node's unlock key: key.source = \"peers\"", err)
		}
	}
	return ring, err
}

// removedFile is an empty file that marks a node that has left or was evicted.
// The keyring records that too, but the node may no longer get its unlock key.
func removedFile(cfg *config.Config) string { return filepath.Join(cfg.DataDir, "removed") }

func removedError(cfg *config.Config) error {
	return exit.With(exit.NotAllowed, fmt.Errorf("%s: %w", cfg.DataDir, member.ErrRemoved))
}

// endRemoved stops a node that is no longer a member.
func (n *Node) endRemoved(cause error) {
	if err := os.WriteFile(removedFile(n.cfg), nil, 0o600); err != nil {
		n.log.Warn("could not mark the data directory as removed", "err", err)
	}
	n.end(cause)
}
