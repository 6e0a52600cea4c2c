package offline

import (
	"context"
	"errors"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/body"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/states"
)

// RestoreOptions controls Restore.
type RestoreOptions struct {
	LoginsClosed string // why logins are closed afterwards; empty leaves them open
	LoseMessages bool   // continue although the repository has lost bodies, or accounts are unreadable
	// Bucket is the new folder for offloaded bodies; nil brings them to the node. IsResumed means
	// that an earlier run may have stored some there.
	Bucket    *offload.Settings
	IsResumed bool
	// IsTemporary means that no node will run on the result, so its disk needs no room for new mail.
	IsTemporary bool
	// Abort, if it is set, is called from any goroutine when the state database fails, as it does on a
	// full disk. It must end the process, because the database may panic next.
	Abort func(error)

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
func Restore(ctx context.Context, cfg *config.Config, ring *keyring.Ring, src *restore.Source, next *member.Refounded, opt RestoreOptions) (Restored, error) {
	if err := clearRestore(cfg); err != nil {
		return Restored{}, err
	}
	var groups []cluster.GroupID
	for _, g := range src.Groups() {
		groups = append(groups, cluster.GroupID(g.Group))
	}
	if !slices.Contains(groups, cluster.Directory) {
		return Restored{}, exit.Errorf(exit.Data, "the snapshot has no directory")
	}
	o, err := openStoresWithAbort(cfg, ring, groups, opt.Abort)
	if err != nil {
		return Restored{}, err
	}
	r := &restorer{stores: o, cfg: cfg, ring: ring, src: src, groups: groups, opt: opt}
	err = r.fillStores(ctx, next)
	return r.sum, errors.Join(err, o.close())
}

// restorer is one run of Restore.
type restorer struct {
	*stores
	cfg    *config.Config
	ring   *keyring.Ring
	src    *restore.Source
	groups []cluster.GroupID // in the order of src.Groups
	opt    RestoreOptions
	sum    Restored
}

func (r *restorer) fillStores(ctx context.Context, next *member.Refounded) error {
	if err := r.installStates(ctx); err != nil {
		return err
	}
	if err := r.checkKeys(ctx); err != nil {
		return err
	}
	folder, err := r.prepareForBodies()
	if err != nil {
		return err
	}
	missing, err := r.copyBodies(ctx, folder)
	if err != nil {
		return err
	}
	r.sum.Adopted, err = adoptGroups(r.ring, r.states, missing, next, nil, r.opt.LoginsClosed, r.src.Time())
	if err != nil {
		return err
	}
	bucket, err := restore.ReadBucket(r.ring, r.states.Directory(), r.listMail())
	if err != nil {
		return err
	}
	r.sum.InBucket = bucket.Offloaded
	r.sum.Rights = listRights(ctx, r.ring, r.states)
	return r.bootstrapGroups(r.cfg, r.ring, next)
}

func (r *restorer) installStates(ctx context.Context) error {
	for i, g := range r.groups {
		progress := func(done, all int) { r.opt.Metadata(g, done, all) }
		if err := r.src.Install(ctx, i, r.machines[g], progress); err != nil {
			return err
		}
	}
	return r.journal.Settle()
}

// checkKeys refuses states with mail that their keys do not open, unless the operator accepts that.
func (r *restorer) checkKeys(ctx context.Context) error {
	var err error
	r.sum.Unreadable, err = listUnreadable(ctx, r.ring, r.states)
	if err != nil {
		return err
	}
	if len(r.sum.Unreadable) > 0 && !r.opt.LoseMessages {
		return exit.Errorf(exit.NotAllowed, "%s; empty %s and choose another time or snapshot, or restore the rest with --accept-risk=lose-messages",
			r.sum.Unreadable.Describe(), r.cfg.DataDir)
	}
	return nil
}

// sumBodyBytes returns the size of all bodies in the snapshot.
func (r *restorer) sumBodyBytes() int64 {
	var all int64
	for _, g := range r.src.Groups() {
		all += g.BodyBytes
	}
	return all
}

// prepareForBodies checks that the disk can take the bodies, and replaces the snapshot's bucket. It
// returns the folder for the offloaded bodies, or nil if they come to the node.
func (r *restorer) prepareForBodies() (*offload.Folder, error) {
	former, err := restore.ReadBucket(r.ring, r.states.Directory(), r.listMail())
	if err != nil {
		return nil, err
	}
	r.sum.FormerAddress = former.Address
	r.sum.FormerPrefix = former.Prefix
	needed := uint64(r.sumBodyBytes())
	for _, g := range r.groups {
		_, stored := r.bodies.MeasureGroup(g) // by an interrupted run
		needed -= min(stored, needed)
	}
	usage := r.bodies.Usage()
	if r.opt.IsTemporary {
		usage.Spare = math.MaxUint64
	}
	if err := checkRoom(usage, needed, former.Offloaded.Bytes, r.opt.Bucket != nil); err != nil {
		return nil, err
	}
	if err := restore.ReplaceBucket(r.ring, r.states.Directory(), r.listMail(), r.opt.Bucket, time.Now()); err != nil {
		return nil, err
	}
	if r.opt.Bucket == nil {
		return nil, nil
	}
	return offload.OpenFolder(r.opt.Bucket)
}

// copyBodies copies all bodies from the repository, and returns for each group those that it lacks.
func (r *restorer) copyBodies(ctx context.Context, folder *offload.Folder) (map[cluster.GroupID]restore.Missing, error) {
	all := r.sumBodyBytes()
	var done int64
	progress := func(size int64) {
		done += size
		r.opt.Bodies(done, all)
	}
	missing := map[cluster.GroupID]restore.Missing{}
	lost := 0
	for i, g := range r.groups {
		store := func(id cluster.BodyID, data []byte) error { return r.storeBody(ctx, folder, g, id, data) }
		lacking, err := r.src.Bodies(ctx, i, r.machines[g], store, progress)
		if err != nil {
			return nil, err
		}
		missing[g] = lacking
		lost += len(lacking.Lost)
	}
	if lost > 0 && !r.opt.LoseMessages {
		return nil, exit.Errorf(exit.NotAllowed, "%d bodies are damaged or missing in %s (see altmail backup verify --read-data); to restore the rest: --accept-risk=lose-messages", lost, r.src.Repo)
	}
	return missing, nil
}

// storeBody puts a body where its row says: on the node, or in the bucket.
func (r *restorer) storeBody(ctx context.Context, folder *offload.Folder, g cluster.GroupID, id cluster.BodyID, data []byte) error {
	row, _, err := r.states.FindBody(g, id)
	if err != nil {
		return err
	}
	if row.Suffix == 0 {
		return r.bodies.PutVerified(ctx, g, id, data)
	}
	// The folder is new, so the row can keep its suffix.
	return folder.Restore(ctx, g, offload.Object{Body: id, Suffix: row.Suffix}, data, r.opt.IsResumed)
}

// Rights lists the tokens, app passwords and shares of a restored or recovered cluster. Err says
// why the list is incomplete; that does not fail the restore.
type Rights struct {
	List []access.Right
	Err  error
}

func listRights(ctx context.Context, ring *keyring.Ring, s *states.Set) Rights {
	reader := restore.NewLookup(ring, s, nil)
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
		return exit.Errorf(exit.NotAllowed, "the bodies need %s, and this disk can spare %s. %s of them were offloaded; restore those to a bucket with --bucket and --s3-keys",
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
func adoptGroups(ring *keyring.Ring, s *states.Set, missing map[cluster.GroupID]restore.Missing, next *member.Refounded, succession []byte, loginsClosed string, of time.Time) (sum restore.Adopted, err error) {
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
	return sum, restore.AdoptDirectory(ring, s.Directory(), restore.Founding{
		Node: restore.Node{
			ID:        next.Self.ID,
			Name:      next.Self.Name,
			Address:   next.Self.Address,
			PublicKey: next.Self.PublicKey,
			Level:     next.Self.Level,
		},
		SealedCA:     next.SealedCA,
		Succession:   succession,
		LoginsClosed: loginsClosed,
		Of:           of,
		Groups:       held,
	}, closed, now)
}
