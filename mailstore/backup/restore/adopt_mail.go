package restore

import (
	"errors"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state"
)

// AdoptMail makes a restored mail group consistent. It closes accounts that the snapshot's
// directory does not know, advances every counter, and removes all that refers to a body that is
// gone. Each missing body that is still referenced then is recorded as lost, so no node waits
// for one (H27). It adds the group's closed accounts to closed. of is the restored time, or zero
// for now.
func AdoptMail(
	m *state.Mail, missing Missing, known func(mailstore.AccountID) bool, closed map[mailstore.AccountID]bool, of, now time.Time,
) (Adopted, error) {
	var sum Adopted
	accounts, err := listAccounts(m)
	if err != nil {
		return sum, err
	}
	var cmds []*pb.Command
	for _, row := range accounts {
		switch {
		case row.Closed:
			closed[row.ID] = true
		case !known(row.ID):
			sum.Closed++
			cmds = append(cmds, &pb.Command{Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: uint64(row.ID)}}})
		default:
			sum.Accounts++
			sum.Messages += int(row.UsedMessages)
		}
	}
	// The jump precedes the drops: it ends all permits, and an entry with one cannot be dropped.
	err = applyCommands(m, append(cmds, jumpCommand(of, now), buildLevelCommand()), now)
	if err != nil {
		return sum, err
	}
	if len(missing.Gone)+len(missing.Lost) == 0 {
		return sum, nil
	}
	err = finishPurges(m, now)
	if err != nil {
		return sum, err
	}
	err = dropGone(m, missing.Gone, now)
	if err != nil {
		return sum, err
	}
	accounts, err = listAccounts(m)
	if err != nil {
		return sum, err
	}
	sum.Expunged = sum.Messages
	for _, row := range accounts {
		sum.Expunged -= int(row.UsedMessages)
	}
	sum.Lost, err = recordLost(m, slices.AppendSeq(slices.Clone(missing.Lost), maps.Keys(missing.Gone)), now)
	return sum, err
}

func listAccounts(m *state.Mail) ([]state.AccountRow, error) {
	var rows []state.AccountRow
	r := m.Read()
	err := r.Accounts(func(row *state.AccountRow) error {
		rows = append(rows, *row)
		return nil
	})
	return rows, errors.Join(err, r.Close())
}

// finishPurges removes the rows of deleted mailboxes and erased accounts, as a running node would.
// Afterwards each message is visible or hidden in an account that is open.
func finishPurges(m *state.Mail, now time.Time) error {
	purge := &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: command.MaxPurge}}}
	for {
		r := m.Read()
		needed, err := r.NeedsPurge()
		err = errors.Join(err, r.Close())
		if err != nil {
			return err
		}
		if !needed {
			return nil
		}
		err = applyCommands(m, []*pb.Command{purge}, now)
		if err != nil {
			return err
		}
	}
}

// dropGone removes the messages, handoffs and queue entries whose bodies are gone. The former
// cluster had deleted or finished them before their bodies were copied.
func dropGone(m *state.Mail, gone map[cluster.BodyID]bool, now time.Time) error {
	if len(gone) == 0 {
		return nil
	}
	r := m.Read()
	cmds, err := listDrops(r, gone)
	err = errors.Join(err, r.Close())
	if err != nil {
		return err
	}
	return applyCommands(m, cmds, now)
}

// listDrops returns the commands of dropGone.
func listDrops(r *state.Reader, gone map[cluster.BodyID]bool) ([]*pb.Command, error) {
	contents := map[mailstore.AccountID][][]byte{}
	err := r.ContentBodiesAfter(state.ContentKey{}, func(key state.ContentKey, body cluster.BodyRef) (bool, error) {
		if gone[body.ID] {
			contents[key.Account] = append(contents[key.Account], key.ID[:])
		}
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	var cmds []*pb.Command
	for _, account := range slices.Sorted(maps.Keys(contents)) {
		for piece := range slices.Chunk(contents[account], command.MaxDropContents) {
			drop := &pb.DropContents{Account: uint64(account), Contents: piece}
			cmds = append(cmds, &pb.Command{Op: &pb.Command_DropContents{DropContents: drop}})
		}
	}
	err = r.Handoffs(func(h *state.HandoffRow) error {
		if gone[h.Body.ID] {
			cmds = append(cmds, &pb.Command{Op: &pb.Command_CloseHandoff{CloseHandoff: &pb.CloseHandoff{Id: slices.Clone(h.ID[:])}}})
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	err = r.Queue(false, mailstore.EntryID{}, func(e *state.EntryRow) (bool, error) {
		if gone[e.Body.ID] {
			drop := &pb.ChangeQueue{Action: pb.ChangeQueue_DROP, Ids: [][]byte{slices.Clone(e.ID[:])}}
			cmds = append(cmds, &pb.Command{Op: &pb.Command_ChangeQueue{ChangeQueue: drop}})
		}
		return true, nil
	})
	return cmds, err
}

// recordLost records those of the bodies as lost that the group still references, and returns
// their number.
func recordLost(m *state.Mail, bodies []cluster.BodyID, now time.Time) (int, error) {
	var cmds []*pb.Command
	for _, id := range bodies {
		_, referenced, err := m.Body(id)
		if err != nil {
			return 0, err
		}
		if referenced {
			cmds = append(cmds, &pb.Command{Op: &pb.Command_BodyLost{BodyLost: &pb.BodyLost{Body: id[:]}}})
		}
	}
	return len(cmds), applyCommands(m, cmds, now)
}
