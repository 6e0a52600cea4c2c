package rekey

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/keyring"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/state/directory"
)

const (
	// resealAtOnce limits the values per command, and resealInHand those that one
	// directory scan keeps in memory.
	resealAtOnce = 250
	resealInHand = 5000
	// resealBytes limits the values of one command, which carries each of them twice.
	resealBytes = 128 << 10
	// aloneTimes is the number of consecutive steps after which a new key that no member
	// has is abandoned.
	aloneTimes = 5
)

// advanceRotation takes the next step of a change of keys.
func (k *Keeper) advanceRotation(ctx context.Context, rows []directory.RootRow) error {
	if len(rows) == 0 {
		return k.recordInitialRoot(ctx)
	}
	if last := rows[len(rows)-1]; last.Stolen {
		c := &pb.BeginRoot{}
		if last.State == directory.RootSpreading {
			c.Instead = last.Epoch
		}
		_, err := k.beginRotation(ctx, rows, c)
		return err
	}
	for i := range rows {
		if rows[i].State == directory.RootSpreading {
			return k.activateWhenShared(ctx, rows, &rows[i])
		}
	}
	k.alone = 0
	var errs []error
	for _, row := range rows {
		if row.State == directory.RootRetiring {
			errs = append(errs, k.retireOldKey(ctx, &row))
		}
	}
	return errors.Join(errs...)
}

// recordInitialRoot stores the cluster's initial root key mark in the directory.
func (k *Keeper) recordInitialRoot(ctx context.Context) error {
	ca, err := k.Members.CA()
	if err != nil {
		return err
	}
	if ca == nil {
		return nil // the cluster has not begun yet
	}
	marks, err := k.Ring.RootMarks()
	if err != nil {
		return err
	}
	e := k.Ring.CurrentRoot()
	mark := marks[e]
	return k.Members.Propose(ctx, &pb.Command{Op: &pb.Command_BeginRoot{BeginRoot: &pb.BeginRoot{
		Epoch:   uint32(e),
		Mark:    mark[:],
		Created: uint64(k.Begun.UnixMilli()),
		Current: true,
	}}})
}

// activateWhenShared activates a new key once every member holds it. A node that joins meanwhile
// receives all keys of a member.
func (k *Keeper) activateWhenShared(ctx context.Context, rows []directory.RootRow, row *directory.RootRow) error {
	// The list must include every admitted node, or one would not be asked.
	if err := k.Members.Sync(ctx); err != nil {
		return err
	}
	nodes, err := k.pollMembers(ctx)
	if err != nil {
		return err
	}
	holders, missing := 0, 0
	for _, n := range nodes {
		switch {
		case n.HasKey(row.Epoch, row.Mark):
			holders++
		case !n.Leaving:
			missing++
		}
	}
	if holders == 0 {
		k.alone++
		if k.alone < aloneTimes {
			return nil
		}
		k.alone = 0
		k.Log.Warn("no node has the new root key any more; creating another", "epoch", row.Epoch)
		_, err := k.beginRotation(ctx, rows, &pb.BeginRoot{Instead: row.Epoch})
		return err
	}
	k.alone = 0
	if missing > 0 {
		return nil
	}
	cmd := &pb.Command{Op: &pb.Command_UseRoot{UseRoot: &pb.UseRoot{Epoch: row.Epoch}}}
	if err := k.Members.Propose(ctx, cmd); err != nil {
		return err
	}
	k.Log.Info("root key in use", "epoch", row.Epoch)
	k.Kick()
	return nil
}

// retireOldKey reseals the values under an old key and destroys the key once none remain.
func (k *Keeper) retireOldKey(ctx context.Context, row *directory.RootRow) error {
	epoch := row.Epoch
	if uint32(k.Ring.CurrentRoot()) <= epoch {
		return fmt.Errorf("this node has no root key newer than %d", epoch)
	}
	for {
		found, done, err := k.resealDirectory(ctx, epoch, row.Stolen)
		if err != nil {
			return err
		}
		if found == 0 {
			break
		}
		if done == 0 {
			return fmt.Errorf("%d values are still sealed with root key %d", found, epoch)
		}
	}
	err := k.Members.Propose(ctx, &pb.Command{Op: &pb.Command_DropRoot{DropRoot: &pb.DropRoot{Epoch: epoch}}})
	if errors.Is(err, cluster.ErrRefused) {
		return nil // a node that is behind has just sealed something under it
	}
	if err != nil {
		return err
	}
	k.Log.Info("nothing is sealed under the old root key any more", "epoch", epoch)
	k.Kick()
	return nil
}

// resealDirectory scans the directory once. found counts the values under the key, and done
// those it resealed.
func (k *Keeper) resealDirectory(ctx context.Context, epoch uint32, renew bool) (found, done int, err error) {
	todo, err := k.listSealedValues(ctx, epoch)
	if err != nil {
		return 0, 0, err
	}
	found = len(todo)
	values := job.NewBatch(ctx, "value", 0)
	for len(todo) > 0 {
		n := countFittingValues(todo)
		var items []*pb.Reseal_Item
		for _, s := range todo[:n] {
			values.Do(fmt.Sprintf("%s %x", s.What, s.Key), func(context.Context) error {
				sealed, err := k.resealValue(s, renew)
				if err != nil {
					return err
				}
				items = append(items, &pb.Reseal_Item{What: s.What, Key: s.Key, Old: s.Value, Sealed: sealed})
				return nil
			})
		}
		todo = todo[n:]
		if len(items) == 0 {
			continue
		}
		cmd := &pb.Command{Op: &pb.Command_Reseal{Reseal: &pb.Reseal{Items: items}}}
		if err := k.Members.Propose(ctx, cmd); err != nil {
			return found, done, err
		}
		done += len(items)
	}
	if done == 0 {
		return found, done, values.Err()
	}
	return found, done, nil
}

// listSealedValues returns up to resealInHand of the directory's values that are sealed under a root key.
func (k *Keeper) listSealedValues(ctx context.Context, epoch uint32) (values []directory.Sealed, err error) {
	collect := func(s directory.Sealed) (bool, error) {
		if s.Epoch() == epoch {
			s.Key = bytes.Clone(s.Key)
			s.Value = bytes.Clone(s.Value)
			values = append(values, s)
		}
		return len(values) < resealInHand, ctx.Err()
	}
	err = k.Members.Read(func(r *directory.Reader) error { return r.Sealed(collect) })
	return values, err
}

// countFittingValues returns how many of the first values go into one command. The first always does.
func countFittingValues(values []directory.Sealed) int {
	size := 0
	for n, s := range values {
		size += len(s.Value)
		if n == resealAtOnce || (n > 0 && size > resealBytes) {
			return n
		}
	}
	return len(values)
}

// renewAccountKeys gives an account a new key for new mail, and seals its keys under the current root key.
func (k *Keeper) renewAccountKeys(s directory.Sealed) ([]byte, error) {
	a, err := k.Ring.UnwrapAccount(binary.BigEndian.Uint64(s.Key), s.Value)
	if err != nil {
		return nil, err
	}
	next, err := a.Rotate()
	if errors.Is(err, keyring.ErrTooLarge) {
		return k.Ring.WrapAccount(a) // the account has the maximum number of keys
	}
	if err != nil {
		return nil, err
	}
	return k.Ring.WrapAccount(next)
}

// resealValue seals a value under the current root key. With renew an account gets a
// new key for new mail as well.
func (k *Keeper) resealValue(s directory.Sealed, renew bool) ([]byte, error) {
	if renew && s.What == pb.Reseal_ACCOUNT {
		return k.renewAccountKeys(s)
	}
	var kind keyring.Kind
	object := s.Key
	switch s.What {
	case pb.Reseal_ACCOUNT:
		kind = keyring.KindAccountKeys
	case pb.Reseal_DOMAIN:
		kind = keyring.KindDomain
	case pb.Reseal_TOKEN:
		kind = keyring.KindJoinToken
		object = object[:members.TokenID]
	case pb.Reseal_CLUSTER_RECORD:
		kind = keyring.KindRecord
		if string(s.Key) == members.RecordCA {
			kind = keyring.KindCAKey
			object = []byte(k.Cluster)
		}
	}
	plain, err := k.Ring.OpenRoot(kind, object, s.Value)
	if err != nil {
		return nil, err
	}
	defer clear(plain)
	return k.Ring.SealRoot(kind, object, plain)
}
