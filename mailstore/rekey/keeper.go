package rekey

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/keyring"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/state/directory"
)

// Config configures a Keeper; all fields are needed.
type Config struct {
	Self cluster.NodeID
	// Cluster is the cluster's id, which its CA is bound to, and Begun when it
	// began.
	Cluster string
	Begun   time.Time
	Ring    *keyring.Ring
	Members *members.Store
	Peers   cluster.Peers
	Groups  cluster.Groups
	// Local returns further details of this node for `key status`.
	Local func() Local
	Log   *slog.Logger
}

// Keeper keeps this node's root keys in line with the directory. On the directory's
// leader it also completes key rotations. Its methods may be called at any time.
type Keeper struct {
	Config
	kick job.Signal

	mu    sync.Mutex // one step at a time
	alone int        // steps in a row in which nobody had the new key
}

// New returns a Keeper and registers its calls. Call Step regularly.
func New(c Config) *Keeper {
	k := &Keeper{Config: c, kick: job.NewSignal()}
	c.Peers.Handle(cluster.MethodKeys, k.serveCall)
	return k
}

// Wakeups returns the channel that signals work for Step.
func (k *Keeper) Wakeups() <-chan struct{} { return k.kick }

// Kick notifies the Keeper that the directory has changed.
func (k *Keeper) Kick() {
	k.kick.Send()
}

// Step performs the work that is due on this node.
func (k *Keeper) Step(ctx context.Context) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	rows, err := k.readRoots()
	if err != nil {
		return err
	}
	err = k.syncKeyring(ctx, rows)
	if !cluster.LeadsDirectory(k.Groups) {
		k.alone = 0
		return err
	}
	// The leader must replace a key that no member supplies.
	return errors.Join(err, k.advanceRotation(ctx, rows))
}

func (k *Keeper) readRoots() (rows []directory.RootRow, err error) {
	err = k.Members.Read(func(r *directory.Reader) error {
		rows, err = r.Roots()
		return err
	})
	return rows, err
}

// syncKeyring adds all keys that the directory names to this node's keyring and removes
// destroyed ones.
func (k *Keeper) syncKeyring(ctx context.Context, rows []directory.RootRow) error {
	marks, err := k.Ring.RootMarks()
	if err != nil {
		return err
	}
	var errs []error
	for _, row := range rows {
		if row.State == directory.RootDestroyed {
			continue
		}
		mark, held := marks[keyring.Epoch(row.Epoch)]
		if err := k.syncRootKey(ctx, &row, mark, held); err != nil {
			errs = append(errs, err)
		}
	}
	for _, row := range rows {
		e := keyring.Epoch(row.Epoch)
		_, held := marks[e]
		if held && row.State == directory.RootDestroyed && e != k.Ring.CurrentRoot() {
			if err := k.Ring.DropRoot(e); err != nil {
				errs = append(errs, err)
				continue
			}
			k.Log.Info("root key destroyed", "epoch", e)
		}
	}
	return errors.Join(errs...)
}

// syncRootKey makes sure that this node has the key of a row, and uses it if it is the current one.
// If held is set, the node has a key of that epoch already, with the given mark.
func (k *Keeper) syncRootKey(ctx context.Context, row *directory.RootRow, mark [16]byte, held bool) error {
	e := keyring.Epoch(row.Epoch)
	if held && mark != row.Mark {
		// This node made the key for a rotation that another node began first. Nothing
		// was sealed under it.
		if err := k.Ring.DropRoot(e); err != nil {
			return fmt.Errorf("root key %d differs from the cluster's: %w", e, err)
		}
		held = false
	}
	if !held {
		if err := k.fetchRootKey(ctx, row); err != nil {
			return err
		}
	}
	if row.State == directory.RootCurrent && k.Ring.CurrentRoot() != e {
		return k.Ring.UseRoot(e)
	}
	return nil
}

// fetchRootKey asks the other members for a root key.
func (k *Keeper) fetchRootKey(ctx context.Context, row *directory.RootRow) error {
	nodes, err := k.Members.Nodes()
	if err != nil {
		return err
	}
	errs := []error{fmt.Errorf("could not fetch root key %d from any other node", row.Epoch)}
	for _, n := range nodes {
		if n.ID == k.Self {
			continue
		}
		var key []byte
		if err := k.callMember(ctx, n.ID, request{Op: opRoot, Epoch: row.Epoch}, &key); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", n.Name, err))
			continue
		}
		if len(key) != keyring.KeySize {
			errs = append(errs, fmt.Errorf("%s sent a key of the wrong size (%d bytes)", n.Name, len(key)))
			continue
		}
		mark, err := keyring.RootMark([keyring.KeySize]byte(key))
		if err != nil {
			return err
		}
		if mark != row.Mark {
			errs = append(errs, fmt.Errorf("%s sent a different key", n.Name))
			continue
		}
		defer clear(key)
		return k.Ring.AddRoot(keyring.Epoch(row.Epoch), [keyring.KeySize]byte(key))
	}
	return errors.Join(errs...)
}

// Rotate begins a change of the root key, unless one is being handed out
// already, and returns the new key's epoch. The change goes on by itself; see
// Status.
func (k *Keeper) Rotate(ctx context.Context) (uint32, error) {
	if err := k.Members.Sync(ctx); err != nil {
		return 0, err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	rows, err := k.readRoots()
	if err != nil {
		return 0, err
	}
	for _, row := range rows {
		if row.State == directory.RootSpreading {
			return row.Epoch, nil
		}
	}
	if len(rows) == 0 {
		return 0, fmt.Errorf("%w: the cluster is still starting; try again", cluster.ErrUnavailable)
	}
	return k.beginRotation(ctx, rows, &pb.BeginRoot{})
}

// beginRotation makes a key, keeps it, and proposes it as the cluster's next. When
// another node is faster, syncKeyring puts that node's key in its place.
func (k *Keeper) beginRotation(ctx context.Context, rows []directory.RootRow, c *pb.BeginRoot) (uint32, error) {
	c.Epoch = rows[len(rows)-1].Epoch + 1
	marks, err := k.Ring.RootMarks()
	if err != nil {
		return 0, err
	}
	// An existing key was made for a proposal whose reply was lost.
	mark, held := marks[keyring.Epoch(c.Epoch)]
	if !held {
		key, err := keyring.NewRootKey()
		if err != nil {
			return 0, err
		}
		if err := k.Ring.AddRoot(keyring.Epoch(c.Epoch), key); err != nil {
			return 0, err
		}
		mark, err = keyring.RootMark(key)
		if err != nil {
			return 0, err
		}
	}
	c.Mark = mark[:]
	if err := k.Members.Propose(ctx, &pb.Command{Op: &pb.Command_BeginRoot{BeginRoot: c}}); err != nil {
		return 0, err
	}
	k.Log.Info("root key rotation started", "epoch", c.Epoch)
	return c.Epoch, nil
}
