// Package restore brings a snapshot back: the state of a whole cluster into an
// empty node, or messages into a running one. It needs an age identity that the
// snapshot was sealed to.
package restore

import (
	"context"
	"errors"
	"fmt"

	"filippo.io/age"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// Source is a snapshot that can be read.
type Source struct {
	Repo *repo.Repo
	Snap *repo.Snapshot
	Head wire.Head
	open *wire.Opener

	ids   []age.Identity
	later *later // nil if there are no logs to replay
}

// The errors of this package.
var (
	// ErrIdentity means that the snapshot is sealed to others.
	ErrIdentity = errors.New("this identity cannot decrypt the snapshot; use the identity of a recipient of the grant")
	// ErrForeign means that the snapshot is signed under another CA than was asked for.
	ErrForeign = errors.New("the snapshot is not signed by the expected CA; check --ca and --repo")
	// ErrLater means that a group is at a feature level that this build does not know.
	ErrLater = errors.New("the snapshot was written by a newer version; upgrade altmail")
)

// Open opens a snapshot. With a fingerprint that is not zero, it must be signed
// under that CA.
func Open(ctx context.Context, r *repo.Repo, s *repo.Snapshot, ids []age.Identity, ca [32]byte) (*Source, error) {
	fp, err := s.Check()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.Name, err)
	}
	if ca != [32]byte{} && fp != ca {
		return nil, ErrForeign
	}
	o, err := openSnapshotKeys(ctx, r, s, ids)
	if err != nil {
		return nil, err
	}
	return &Source{Repo: r, Snap: s, Head: o.Head, open: o, ids: ids}, nil
}

// openSnapshotKeys opens the keys of a snapshot.
func openSnapshotKeys(ctx context.Context, r *repo.Repo, s *repo.Snapshot, ids []age.Identity) (*wire.Opener, error) {
	head, err := r.Get(ctx, repo.KindSealed, s.Core.Head)
	if err != nil {
		return nil, fmt.Errorf("the keys of the snapshot: %w", err)
	}
	o, err := wire.NewOpener(ids, head)
	var no *age.NoIdentityMatchError
	if errors.As(err, &no) {
		return nil, ErrIdentity
	}
	if err != nil {
		return nil, err
	}
	if o.Head.Cluster != s.Core.Cluster {
		return nil, fmt.Errorf("%w: the keys belong to cluster %s, the snapshot to %s",
			wire.ErrSealed, o.Head.Cluster, s.Core.Cluster)
	}
	return o, nil
}

// Snapshots returns the snapshots that the source reads.
func (s *Source) Snapshots() []*repo.Snapshot {
	if s.later != nil {
		return []*repo.Snapshot{s.Snap, s.later.snap}
	}
	return []*repo.Snapshot{s.Snap}
}

// Groups returns the groups of the snapshot; group i is the i-th.
func (s *Source) Groups() []repo.Group { return s.Snap.Core.Groups }

// Install verifies the digest of the i-th group's state, replaces the machine's state
// with it, and replays the log up to the source's time. Every chunk must be readable,
// because other rows may refer to those of a lost one.
func (s *Source) Install(ctx context.Context, i int, m cluster.Machine, reportProgress func(done, all int)) error {
	g := &s.Snap.Core.Groups[i]
	st, err := m.Stage(g.Index, g.Term)
	if err != nil {
		return err
	}
	err = s.fillStage(ctx, i, st, reportProgress)
	if err != nil {
		return errors.Join(fmt.Errorf("group %d: %w", g.Group, err), st.Abort())
	}
	if err := st.Verify(cluster.Digest(g.Digest)); err != nil {
		return errors.Join(fmt.Errorf("group %d: %w", g.Group, err), st.Abort())
	}
	if err := st.Install(); err != nil {
		return errors.Join(fmt.Errorf("group %d: %w", g.Group, err), st.Abort())
	}
	if s.later != nil {
		if err := s.replayLog(ctx, i, m); err != nil {
			return fmt.Errorf("group %d: %w", g.Group, err)
		}
		if d, ok := m.(*directory.Machine); ok {
			return s.checkRootKeys(d)
		}
	}
	return nil
}

// ErrKeyGone means that the keys of that time are in no snapshot.
var ErrKeyGone = errors.New("the root key changed twice between two snapshots, and the key for this time is in neither; choose an earlier or a later time")

// checkRootKeys returns an error if no available root key opens the accounts.
func (s *Source) checkRootKeys(d *directory.Machine) error {
	r := d.Read()
	err := r.Sealed(func(v directory.Sealed) (bool, error) {
		_, hasKey := s.Head.Roots[v.Epoch()]
		isNeeded := v.What == pb.Reseal_ACCOUNT || v.What == pb.Reseal_DOMAIN
		if isNeeded && !hasKey {
			return false, ErrKeyGone
		}
		return true, nil
	})
	return errors.Join(err, r.Close())
}

func (s *Source) fillStage(ctx context.Context, i int, st cluster.Stage, reportProgress func(done, all int)) error {
	g := &s.Snap.Core.Groups[i]
	if len(g.Digest) != len(cluster.Digest{}) {
		return fmt.Errorf("%w: digest", wire.ErrSealed)
	}
	ids := repo.IDs(s.Snap.Parts[i].Chunks)
	done := 0
	return s.Repo.GetEach(ctx, repo.KindSealed, ids, func(f repo.Fetched) error {
		if f.Lost != nil {
			return f.Lost
		}
		records, err := s.open.Chunk(g.Group, f.ID, f.Data)
		if err != nil {
			return err
		}
		if err := st.Write(machine.Block(records)); err != nil {
			return err
		}
		done++
		reportProgress(done, len(ids))
		return nil
	})
}

// Missing are bodies that a group needs and that are not in the repository.
type Missing struct {
	Gone map[cluster.BodyID]bool // expunged before they could be copied
	Lost []cluster.BodyID        // damaged or missing
}

// Bodies calls put, from several goroutines, for each body that the i-th group's
// installed state needs. It returns the missing bodies.
func (s *Source) Bodies(
	ctx context.Context, i int, in cluster.Machine, put func(id cluster.BodyID, b []byte) error, reportProgress func(size int64),
) (m Missing, err error) {
	m.Gone = map[cluster.BodyID]bool{}
	list, gone, err := s.selectBodies(ctx, i, in)
	if err != nil {
		return m, err
	}
	return m, s.forEachBody(ctx, list, gone, put, reportProgress, &m)
}

// selectBodies lists the bodies of the i-th group's installed state, and those that were expunged
// before they could be copied. It selects them in the repository, in place of another group's.
func (s *Source) selectBodies(
	ctx context.Context, i int, in cluster.Machine,
) (list []repo.Body, gone map[repo.ID]bool, err error) {
	if s.later != nil {
		list, gone, err = s.neededBodies(ctx, i, in)
	} else {
		gone = map[repo.ID]bool{}
		for _, id := range repo.IDs(s.Snap.Parts[i].Gone) {
			gone[id] = true
		}
		list, err = s.Repo.Bodies(ctx, s.Snap, i)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("group %d: %w", s.Snap.Core.Groups[i].Group, err)
	}
	if err := s.Repo.SelectBodies(ctx, list); err != nil {
		return nil, nil, fmt.Errorf("group %d: %w", s.Snap.Core.Groups[i].Group, err)
	}
	return list, gone, nil
}
