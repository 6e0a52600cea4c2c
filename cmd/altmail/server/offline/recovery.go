package offline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/state/directory"
)

// Recovery turns a node of a cluster that lost its majority into the first node of a
// new incarnation, using the data on its disk and the bundles of other survivors. The plan in the
// keyring holds the new identity and the progress. Every step is idempotent.
type Recovery struct {
	Config       *config.Config
	Ring         *keyring.Ring
	Was          member.Identity
	Plan         *member.Refounded
	LoginsClosed string // why logins are closed afterwards
	Others       []*Survivor
	// LoseCopies allows recording bodies as lost although one of Others holds them.
	LoseCopies bool
	// AfterStep, if set, is called when a step is done and noted; for tests.
	AfterStep func(step string) error

	// Run sets these. NeedsClaim means that there is a bucket. Stranded counts offloaded bodies
	// although there is none, because this node's groups are from different times.
	HasBucket  bool
	Stranded   uint64
	Rights     Rights
	Unreadable Unreadable
}

// Steps of a plan that are done. The numbers are on the disk.
const (
	stepPlanned = 0
	stepApplied = 1 // every log is applied and emptied
	stepAdopted = 2 // the states are those of the new incarnation
)

// options returns a group's options under the node's former identity.
func (r *Recovery) options(o *stores, g cluster.GroupID) group.Options {
	return o.describeGroup(r.Config, r.Ring, r.Was, g)
}

// Run executes the remaining steps of the plan.
func (r *Recovery) Run() (restore.Adopted, error) {
	if err := r.checkOthers(); err != nil {
		return restore.Adopted{}, err
	}
	o, err := openStores(r.Config, r.Ring, r.Plan.ID.Groups)
	if err != nil {
		return restore.Adopted{}, err
	}
	sum, err := r.convertStores(o)
	if err := errors.Join(err, o.close()); err != nil {
		return sum, err
	}
	if err := r.finishStep("founded"); err != nil {
		return sum, err
	}
	return sum, r.Plan.Keep(r.Ring)
}

// convertStores executes the steps that need the stores.
func (r *Recovery) convertStores(o *stores) (sum restore.Adopted, err error) {
	if r.Plan.Step < stepApplied {
		if err := r.applyRemaining(o); err != nil {
			return sum, err
		}
	}
	// Every log has replayed its journal records or is abandoned.
	if err := o.journal.Settle(); err != nil {
		return sum, err
	}
	if r.Plan.Step < stepAdopted {
		if err := r.mergeBodies(o); err != nil {
			return sum, err
		}
		sum, err = r.adoptStates(o)
		if err != nil {
			return sum, err
		}
	}
	if err := r.collectFindings(o); err != nil {
		return sum, err
	}
	return sum, r.replaceLogs(o)
}

// collectFindings sets the fields that the operator must hear of.
func (r *Recovery) collectFindings(o *stores) error {
	bucket, err := restore.ReadBucket(r.Ring, o.states.Directory(), o.listMail())
	if err != nil {
		return err
	}
	r.HasBucket = bucket.IsAttached()
	if !r.HasBucket {
		r.Stranded = bucket.Offloaded.Bodies
	}
	r.Unreadable, err = listUnreadable(context.Background(), r.Ring, o.states)
	if err != nil {
		return err
	}
	r.Rights = listRights(context.Background(), r.Ring, o.states)
	return nil
}

// replaceLogs removes the former logs, and creates those of the new incarnation.
func (r *Recovery) replaceLogs(o *stores) error {
	if err := os.RemoveAll(r.Config.GroupsDir()); err != nil {
		return err
	}
	if err := disk.SyncDir(disk.Private, r.Config.DataDir); err != nil {
		return err
	}
	if err := o.bootstrapGroups(r.Config, r.Ring, r.Plan); err != nil {
		return err
	}
	return disk.SyncDir(disk.Private, r.Config.DataDir)
}

func (r *Recovery) finishStep(step string) error {
	if r.AfterStep == nil {
		return nil
	}
	return r.AfterStep(step)
}

func (r *Recovery) recordStep(step int, name string) error {
	r.Plan.Step = step
	if err := r.Plan.SavePlan(r.Ring); err != nil {
		return err
	}
	return r.finishStep(name)
}

// applyRemaining executes the unapplied entries of each group's newest log. It abandons a damaged
// log; the operator was warned of that.
func (r *Recovery) applyRemaining(o *stores) error {
	for _, s := range r.Others {
		if err := r.mergeStates(o, s); err != nil {
			return fmt.Errorf("merge the entries of %s: %w", s.Name, err)
		}
	}
	for _, g := range slices.Sorted(maps.Keys(o.machines)) {
		if _, isMerged := r.Plan.Sources[g]; isMerged {
			continue
		}
		self := []group.Member{{Node: r.Was.Node, Incarnation: r.Was.Incarnations[g], Voter: true}}
		if _, err := group.Recover(r.options(o, g), self); err != nil && !group.Lost(err) {
			return err
		}
		if err := r.finishStep(fmt.Sprintf("applied %d", g)); err != nil {
			return err
		}
	}
	return r.recordStep(stepApplied, "applied")
}

// adoptStates converts the states to the new incarnation: it sets the node and the CA, and
// advances the counters past all values that clients may have seen (R23).
func (r *Recovery) adoptStates(o *stores) (sum restore.Adopted, err error) {
	rd := o.states.Directory().Read()
	succession, err := r.successionProofs(rd)
	if err := errors.Join(err, rd.Close()); err != nil {
		return sum, err
	}
	missing := map[cluster.GroupID]restore.Missing{}
	for g := range o.machines {
		lost, err := o.missingBodies(g)
		if err != nil {
			return sum, err
		}
		missing[g] = restore.Missing{Lost: lost}
	}
	if err := restore.SuspendBucket(r.Ring, o.states.Directory(), o.listMail(), time.Now()); err != nil {
		return sum, err
	}
	// The same disk, or another of that time, may be recovered again.
	of := time.UnixMilli(int64(o.states.Directory().Time()))
	sum, err = adoptGroups(r.Ring, o.states, missing, r.Plan, succession, r.LoginsClosed, of)
	if err != nil {
		return sum, err
	}
	return sum, r.recordStep(stepAdopted, "adopted")
}

// successionProofs returns the proofs that show former nodes that this incarnation took
// over. If the directory already has the new CA, an earlier run has stored the proofs
// there.
func (r *Recovery) successionProofs(rd *directory.Reader) ([]byte, error) {
	ca, _, err := rd.ClusterRecord(members.RecordCA)
	if err != nil {
		return nil, err
	}
	proofs, _, err := rd.ClusterRecord(members.RecordSuccession)
	if err != nil {
		return nil, err
	}
	if bytes.Equal(ca.Value, r.Plan.SealedCA) {
		return proofs.Value, nil
	}
	return r.Plan.Succeed(r.Ring, r.Was.Cluster, ca.Value, proofs.Value)
}

// GroupReport describes a stopped node's copy of one group.
type GroupReport struct {
	Group   uint32    `json:"group"`
	Applied uint64    `json:"applied"`
	Index   uint64    `json:"last_index"`
	Term    uint64    `json:"last_term"`
	Heard   time.Time `json:"last_contact"`
	Changed time.Time `json:"newest_change"` // year 1 if the log holds none
	Missing int       `json:"missing_bodies"`
	Damaged string    `json:"damaged,omitempty"`
	// StateLost means that the log is useful only with the state of another survivor.
	StateLost bool `json:"state_lost,omitempty"`
}
