// Package upgrade refuses an upgrade that skips a release. Only consecutive releases work together
// in a cluster (P8). The checks write nothing, so the former program can go on with the data.
package upgrade

import (
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/state/machine"
)

// previousRelease is the oldest release that works beside this one, and previousLevel is its
// feature level.
const (
	previousRelease = "0.2.0"
	previousLevel   = 2
)

// ErrSkipped means that the cluster has not finished its upgrade to the previous release. It carries
// an exit code at which systemd does not start the node again.
var ErrSkipped = exit.Errorf(exit.Config, "an upgrade cannot skip a release: first install version %s on all nodes, "+
	`and wait until altmail cluster status --verbose shows "Feature level in use: %d"`, previousRelease, previousLevel)

// CheckData returns ErrSkipped if a stopped node belongs to a cluster below the level of the previous
// release. The caller holds the lock of the data directory. If the node's own state does not show that
// level, CheckData asks the other members, which can take a few seconds.
func CheckData(cfg *config.Config, ring *keyring.Ring, id member.Identity) error {
	if id.Level >= previousLevel || !slices.ContainsFunc(id.Peers, hasJoinedEarly) {
		return nil
	}
	// The mail groups follow the directory, so only its level counts.
	stored, err := machine.ReadLevel(cryptfs.New(vfs.Default, ring.Files()), cfg.StateDir(), cluster.Directory)
	if err != nil && !machine.IsDamage(err) { // whoever opens a damaged state reports or replaces it
		return fmt.Errorf("read the feature level: %w", err)
	}
	if stored >= previousLevel {
		return nil
	}
	if stored > 0 && !hasRunPreviousRelease(id) {
		return ErrSkipped
	}
	levels, err := fetchLevels(ring, id)
	if err != nil {
		return fmt.Errorf("ask the other nodes for their feature levels: %w", err)
	}
	if !isOnlyBehind(stored, levels, len(id.Peers)-1) {
		return ErrSkipped
	}
	return nil
}

// hasJoinedEarly reports whether a node became a member before it had the previous release.
func hasJoinedEarly(n member.Node) bool { return n.Level < previousLevel }

// hasRunPreviousRelease reports whether the previous release or a later one has written an identity.
// Version 0.1.0 stores no contacts.
func hasRunPreviousRelease(id member.Identity) bool {
	isLateSelf := func(n member.Node) bool { return n.ID == id.Node && !hasJoinedEarly(n) }
	return len(id.Contacts) > 0 || slices.ContainsFunc(id.Peers, isLateSelf)
}

// isOnlyBehind reports whether a node whose state lacks the previous level has merely missed it, because
// it was down or is copying. stored is 0 if it has no state. levels are the feature levels that the
// members support, for those of the others that have answered.
func isOnlyBehind(stored uint32, levels []uint32, others int) bool {
	if len(levels) == 0 {
		return stored == 0
	}
	if slices.Min(levels) < previousLevel {
		return false
	}
	// A member of this release has passed the same check.
	return stored == 0 || len(levels) == others || slices.Max(levels) >= command.Level
}

// CheckStatus is CheckData for a node that runs, possibly with an older program. It takes that node's
// cluster status.
func CheckStatus(status *adminpb.ClusterStatusResponse) error {
	var stored uint32
	for _, g := range status.Groups {
		if g.Group == uint32(cluster.Directory) && len(g.Replicas) > 0 {
			stored = g.Level
		}
	}
	var levels []uint32
	for _, n := range status.Nodes {
		if n.Reachable {
			levels = append(levels, n.Level)
		}
	}
	if stored >= previousLevel || isOnlyBehind(stored, levels, len(status.Nodes)) {
		return nil
	}
	return ErrSkipped
}
