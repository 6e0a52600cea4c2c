package offline

import (
	"errors"
	"fmt"
	"slices"

	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/server/skipped"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/commit"
)

// Skip examines or skips a log entry that stops every node. Only the operator skips an entry (R26).
type Skip struct {
	Config   *config.Config
	Ring     *keyring.Ring
	Identity member.Identity
	Entry    group.EntryName
}

// TryEntry is group.TryEntry for this node.
func (s *Skip) TryEntry() (group.NamedEntry, error) {
	return s.withGroup(func(o group.Options) (group.NamedEntry, error) { return group.TryEntry(o, s.Entry) })
}

// SkipEntry is group.SkipEntry for this node. It also makes the node defer commands of the
// entry's kind.
func (s *Skip) SkipEntry() (group.NamedEntry, error) {
	noteKinds := func(command []byte) error {
		kinds, err := commit.ListKinds(command)
		if err != nil {
			return fmt.Errorf("this version cannot read the entry; upgrade the node instead: %w", err)
		}
		return skipped.Note(s.Config.DataDir, s.Entry.String(), kinds)
	}
	return s.withGroup(func(o group.Options) (group.NamedEntry, error) {
		return group.SkipEntry(o, s.Entry, noteKinds)
	})
}

func (s *Skip) withGroup(fn func(group.Options) (group.NamedEntry, error)) (group.NamedEntry, error) {
	if !slices.Contains(s.Identity.Groups, s.Entry.Group) {
		return group.NamedEntry{}, nil
	}
	o, err := openStores(s.Config, s.Ring, s.Identity.Groups)
	if err != nil {
		return group.NamedEntry{}, err
	}
	found, err := fn(o.describeGroup(s.Config, s.Ring, s.Identity, s.Entry.Group))
	closeErr := o.close()
	if found.Failure != nil {
		// A panic can leave an iterator open, which the state reports when it closes.
		found.Failure = errors.Join(found.Failure, closeErr)
		return found, err
	}
	return found, errors.Join(err, closeErr)
}
