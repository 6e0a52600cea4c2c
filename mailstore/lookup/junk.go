package lookup

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/state"
)

// RecordTraining names the account's record that holds its Training. It is not a part of
// FolderSettings, from which version 0.1.0 would have dropped it. Frozen.
const RecordTraining = "training"

// Training is a user's choice about the training of the junk filter. The JSON is frozen.
type Training struct {
	// Off means that the account's mail teaches nothing.
	Off bool `json:"off,omitempty"`
}

// ReadTraining returns the account's Training as this node knows it.
func (a *Account) ReadTraining() (Training, error) {
	training, _, err := ReadAccountRecord[Training](a, RecordTraining)
	return training, err
}

// MayTrainFilter reports whether the junk filter may learn from the account's mail, as this node
// knows it. It may not if the account is locked, suspended or closed, or if its user has opted out.
func (a *Account) MayTrainFilter() (bool, error) {
	if a.Locked() {
		return false, nil
	}
	directory := a.reader.cfg.Directory.Read()
	defer a.reader.close(directory)
	row, found, err := directory.Account(a.id)
	if err != nil || !found || findStatus(&row) != Active {
		return false, err
	}
	training, err := a.ReadTraining()
	if err != nil {
		return false, err
	}
	return !training.Off, nil
}

// ScanLessons calls fn for the lessons with a number above after in this node's state of a group,
// in their order. fn must not block.
func (r *Reader) ScanLessons(g cluster.GroupID, after uint64, fn func(mailstore.Lesson)) error {
	m, err := r.mailState(g)
	if err != nil {
		return err
	}
	snap := m.Read()
	defer r.close(snap)
	return snap.ScanLessons(after, fn)
}

// ListModSeqs returns the highest modification sequence of each account that has messages in this
// node's mail groups. It opens no keys.
func (r *Reader) ListModSeqs() (map[mailstore.AccountID]mailstore.ModSeq, error) {
	all := map[mailstore.AccountID]mailstore.ModSeq{}
	for _, g := range r.cfg.Groups.Mail() {
		err := r.scanAccountRows(g, func(row *state.AccountRow) {
			if row.UsedMessages > 0 {
				all[row.ID] = row.ModSeq
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// WroteTo reports whether the outbound queue or its history has mail from the account
// to an address, in this node's state.
func (a *Account) WroteTo(addr string) (bool, error) {
	r := a.mail.Read()
	defer a.reader.close(r)
	return r.Known(a.id, a.keys.RecipientHash(address.WithCleanDomain(addr)))
}

// HasMessageID reports whether a message of the account has or refers to a Message-ID,
// in this node's state. The id has no angle brackets.
func (a *Account) HasMessageID(id string) (bool, error) {
	r := a.mail.Read()
	defer a.reader.close(r)
	_, found, err := r.Thread(a.id, a.keys.ThreadHash(id))
	return found, err
}
