package offline

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/states"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/provision/access"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/body"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/state/directory"
)

// RestoreOptions controls Restore.
type RestoreOptions struct {
	LoginsClosed string // why logins are closed afterwards; empty leaves them open
	LoseMessages bool   // continue although the repository has lost bodies, or accounts are unreadable
	// Bucket is the new folder for offloaded bodies; nil brings them to the node. IsResumed means
	// that an earlier run may have stored some there.
	Bucket    *offload.Settings
	IsResumed bool

	// Metadata and Bodies report progress, in pieces and in bytes.
	Metadata func(g cluster.GroupID, done, all int)
	Bodies   func(done, all int64)
}

// Restored is the result of Restore.
type Restored struct {
	restore.Adopted
	// FormerAddress and FormerPrefix name the snapshot's bucket and its folder, if it had one.
	FormerAddress, FormerPrefix string
	InBucket                    offload.Amount
	Rights                      Rights
	Unreadable                  Unreadable
}

// Restore fills a data directory from a backup, for the first node of the
// incarnation next. It replaces any state and logs there: the caller holds the
// lock and has checked that the directory does not belong to a node.
func Restore(ctx context.Context, cfg *config.Config, ring *keyring.Ring, src *restore.Source, next *member.Refounded, opt RestoreOptions) (sum Restored, err error) {
	if err := clearRestore(cfg); err != nil {
		return sum, err
	}
	ids := []cluster.GroupID{}
	for _, g := range src.Groups() {
		ids = append(ids, cluster.GroupID(g.Group))
	}
	if !slices.Contains(ids, cluster.Directory) {
		return sum, exit.Errorf(exit.Data, "the snapshot has no directory")
	}
	o, err := openStores(cfg, ring, ids)
	if err != nil {
		return sum, err
	}
	defer func() { err = errors.Join(err, o.close()) }()
	var all, done int64
	for i, g := range src.Groups() {
		all += g.BodyBytes
		if err := src.Install(ctx, i, o.machines[ids[i]], func(done, of int) {
			opt.Metadata(ids[i], done, of)
		}); err != nil {
			return sum, err
		}
	}
	if err := o.journal.Settle(); err != nil {
		return sum, err
	}
	sum.Unreadable, err = listUnreadable(ctx, ring, o.states)
	if err != nil {
		return sum, err
	}
	if len(sum.Unreadable) > 0 && !opt.LoseMessages {
		return sum, exit.Errorf(exit.NotAllowed, "%s; empty %s and choose another time or snapshot, or restore the rest with --accept-risk=lose-messages",
			sum.Unreadable.Describe(), cfg.DataDir)
	}
	former, err := restore.ReadBucket(ring, o.states.Directory(), o.listMail())
	if err != nil {
		return sum, err
	}
	sum.FormerAddress, sum.FormerPrefix = former.Address, former.Prefix
	needed := uint64(all)
	for _, g := range ids {
		_, stored := o.bodies.MeasureGroup(g) // by an interrupted run
		needed -= min(stored, needed)
	}
	if err := checkRoom(o.bodies.Usage(), needed, former.Offloaded.Bytes, opt.Bucket != nil); err != nil {
		return sum, err
	}
	if err := restore.ReplaceBucket(ring, o.states.Directory(), o.listMail(), opt.Bucket, time.Now()); err != nil {
		return sum, err
	}
	var folder *offload.Folder
	if opt.Bucket != nil {
		if folder, err = offload.OpenFolder(opt.Bucket); err != nil {
			return sum, err
		}
	}
	missing := make([]restore.Missing, len(src.Groups()))
	lost := 0
	for i, g := range ids {
		missing[i], err = src.Bodies(ctx, i, o.machines[g], func(id cluster.BodyID, data []byte) error {
			b, _, err := o.states.FindBody(g, id)
			if err != nil {
				return err
			} else if b.Suffix == 0 {
				return o.bodies.PutVerified(ctx, g, id, data)
			}
			// The folder is new, so the row can keep its suffix.
			return folder.Restore(ctx, g, offload.Object{Body: id, Suffix: b.Suffix}, data, opt.IsResumed)
		}, func(size int64) { done += size; opt.Bodies(done, all) })
		if err != nil {
			return sum, err
		}
		lost += len(missing[i].Lost)
	}
	if lost > 0 && !opt.LoseMessages {
		return sum, exit.Errorf(exit.NotAllowed, "%d bodies are damaged or missing in %s (see altmail backup verify --read-data); to restore the rest: --accept-risk=lose-messages", lost, src.Repo)
	}
	byGroup := map[cluster.GroupID]restore.Missing{}
	for i, g := range src.Groups() {
		byGroup[cluster.GroupID(g.Group)] = missing[i]
	}
	if sum.Adopted, err = adoptGroups(o.states, byGroup, next, nil, opt.LoginsClosed, src.Time()); err != nil {
		return sum, err
	}
	now, err := restore.ReadBucket(ring, o.states.Directory(), o.listMail())
	if sum.InBucket = now.Offloaded; err != nil {
		return sum, err
	}
	sum.Rights = listRights(ctx, ring, o.states)
	return sum, o.bootstrapGroups(cfg, ring, next)
}

// Rights lists the tokens, app passwords and shares of a restored or recovered cluster. Err says
// why the list is incomplete; that does not fail the restore.
type Rights struct {
	List []access.Right
	Err  error
}

func listRights(ctx context.Context, ring *keyring.Ring, s *states.Set) Rights {
	reader := restore.NewLookup(ring, s.Directory(), s.Mail)
	var out Rights
	var after mailstore.AccountID
	for {
		var page []access.Right
		page, after, out.Err = access.ListRights(ctx, reader, after)
		out.List = append(out.List, page...)
		if out.Err != nil || after == 0 {
			return out
		}
	}
}

// checkRoom returns an error unless the disk can take the bodies. needed includes the offloaded
// bytes, which may come to the node only if it then still accepts mail.
func checkRoom(u body.Usage, needed, offloaded uint64, hasBucket bool) error {
	if hasBucket {
		needed -= min(offloaded, needed)
	}
	switch {
	case u.Total == 0: // the file system reports no size
	case !hasBucket && offloaded > 0 && needed > u.Spare:
		return exit.Errorf(exit.NotAllowed, "the bodies need %s, and this disk can spare %s. %s of them were offloaded; restore those to a bucket with --bucket and --bucket-keys",
			humanize.IBytes(needed), humanize.IBytes(u.Spare), humanize.IBytes(offloaded))
	case needed > u.Free:
		return exit.Errorf(exit.NotAllowed, "the bodies need %s, and this disk has %s free", humanize.IBytes(needed), humanize.IBytes(u.Free))
	}
	return nil
}

// clearRestore removes the leftovers of an interrupted run, except for the bodies,
// which are content-addressed.
func clearRestore(cfg *config.Config) error {
	for _, dir := range []string{cfg.StateDir(), cfg.GroupsDir()} {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	return nil
}

// adoptGroups converts the states to a new incarnation. missing has an entry for every
// group. of is the time of the states; zero means now.
func adoptGroups(s *states.Set, missing map[cluster.GroupID]restore.Missing, next *member.Refounded, succession []byte, loginsClosed string, of time.Time) (sum restore.Adopted, err error) {
	known := map[mailstore.AccountID]bool{}
	r := s.Directory().Read()
	err = r.Accounts(func(a *directory.AccountRow) error {
		known[a.ID] = a.Status != pb.AccountStatus_CLOSED
		return nil
	})
	if err := errors.Join(err, r.Close()); err != nil {
		return sum, err
	}
	now := time.Now()
	var held []cluster.GroupID
	closed := map[mailstore.AccountID]bool{}
	for _, g := range slices.Sorted(maps.Keys(missing)) {
		if g == cluster.Directory {
			continue
		}
		m, ok := s.Mail(g)
		if !ok {
			return sum, cluster.ErrStopped
		}
		held = append(held, g)
		a, err := restore.AdoptMail(m, missing[g], func(id mailstore.AccountID) bool { return known[id] }, closed, of, now)
		if err != nil {
			return sum, err
		}
		sum.Accounts += a.Accounts
		sum.Messages += a.Messages
		sum.Expunged += a.Expunged
		sum.Lost += a.Lost
		sum.Closed += a.Closed
	}
	return sum, restore.AdoptDirectory(s.Directory(), restore.Founding{
		Node: restore.Node{
			ID: next.Self.ID, Name: next.Self.Name, Address: next.Self.Address, PublicKey: next.Self.PublicKey, Level: next.Self.Level,
		},
		SealedCA: next.SealedCA, Succession: succession, LoginsClosed: loginsClosed, Of: of, Groups: held,
	}, closed, now)
}
