package server

import (
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/diskfull"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
	"altmail.se/altmail/mailstore/upkeep"
)

// stores has the parts that keep data on the node's disk.
type stores struct {
	space   *diskfull.Waiter
	db      *machine.DB
	states  *states.Set
	journal *journal.Journal
	bodies  *body.Store
	search  *search.Index
	damage  *upkeep.Damage
	// die ends the process after a failure of a store.
	die func(error)
}

// openStores opens the state, the journal, the bodies, the search index and the queue's receipts.
func (n *Node) openStores() error {
	n.die = upkeep.MarkDamage(listDirs(n.cfg), exitFatally(n.log))
	n.space = diskfull.NewWaiter(n.ctx, n.log, n.die)
	n.states = states.New(new(directory.Machine))
	n.damage = upkeep.NewDamage(n.log)
	files := n.space.Wrap(disk.System)

	options := machine.Options{
		CacheBytes:    n.cfg.Store.ScaleCache(),
		MemTableBytes: ram.Scale(machine.DefaultMemTableBytes),
		Logger:        n.log,
		Fatal:         n.die,
	}
	countDamage := func() { n.damage.Add(group.AlarmDamaged, cluster.Directory) }
	var err error
	n.db, err = upkeep.OpenState(files, listDirs(n.cfg), n.ring, n.local.Identity(), options, countDamage)
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.db.Close)

	n.journal, err = node.OpenJournal(files, n.cfg.DataDir, n.die, n.log)
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.journal.Close)

	// These stores do not wait for disk space by themselves.
	for _, open := range []func() error{n.openBodies, n.openSearch, n.openReceipts} {
		if err := n.space.Retry(open); err != nil {
			return err
		}
	}
	return nil
}

// openBodies opens the body store. Its writes do not wait for space, because it can
// refuse a body; only its recovery does.
func (n *Node) openBodies() error {
	eraseAfter, orphanAfter := bodyDeadlines(n.cfg)
	bodies, err := body.Open(disk.System, n.cfg.BodyDir(), n.journal, body.Options{
		Fatal:       n.die,
		Live:        n.states,
		Peers:       n.port,
		Members:     n.listOthers,
		Voters:      n.listVoters,
		IsSick:      n.isSick,
		Logger:      n.log,
		EraseAfter:  eraseAfter,
		OrphanAfter: orphanAfter,
		Healed:      n.damage.HandleHeal,
		VerifyState: n.verifyState,
		DiskUsage:   n.measureBodyDisk,
	})
	if err != nil {
		return err
	}
	n.bodies = bodies
	n.closers = append(n.closers, bodies.Close)
	return nil
}

func (n *Node) measureBodyDisk() (vfs.DiskUsage, error) {
	u, err := disk.MeasureUsage(vfs.Default, n.cfg.BodyDir())
	if n.space.Waited() > 0 {
		// The free bytes do not show a quota, a lack of inodes or another file system.
		u.AvailBytes = 0
	}
	return u, err
}

func (n *Node) openSearch() error {
	files := cryptfs.New(disk.System, n.ring.Files())
	index, err := search.Open(files, n.cfg.SearchDir(), search.Options{Text: fulltext.Version, Logger: n.log})
	if err != nil {
		return err
	}
	n.search = index
	n.closers = append(n.closers, index.Close)
	return nil
}

func (n *Node) openReceipts() error {
	receipts, err := queue.OpenReceipts(filepath.Join(n.cfg.DataDir, "receipts"))
	if err != nil {
		return err
	}
	n.sender.receipts = receipts
	n.closers = append(n.closers, receipts.Close)
	return nil
}

// bodyDeadlines derives EraseAfter and OrphanAfter of body.Options from the configuration.
func bodyDeadlines(cfg *config.Config) (erase, orphan time.Duration) {
	within := time.Duration(cfg.Store.EraseWithin)
	return within / 2, min(24*time.Hour, within/8)
}

func listDirs(cfg *config.Config) upkeep.Dirs {
	return upkeep.Dirs{
		Data:         cfg.DataDir,
		State:        cfg.StateDir(),
		Bodies:       cfg.BodyDir(),
		Search:       cfg.SearchDir(),
		DamagedState: cfg.DamagedStateDir(),
	}
}
