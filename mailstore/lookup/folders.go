package lookup

import (
	"errors"
	"math"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// RecordFolders names the account's record that holds FolderSettings. Frozen.
const RecordFolders = "folders"

// FolderSettings says what happens to the mail in an account's Trash and Junk. The JSON is frozen.
type FolderSettings struct {
	Trash Expiry `json:"trash,omitzero"`
	Junk  Expiry `json:"junk,omitzero"`
	// JunkInInbox delivers junk to INBOX, which is the only mailbox that POP3 shows.
	JunkInInbox bool `json:"junk_in_inbox,omitempty"`
}

// Expiry says when messages are expunged from the mailboxes of one special use.
type Expiry struct {
	// After, if set, replaces the time of the plan. 0 means never.
	After *time.Duration `json:"after,omitempty"`
	// Known is the time that the user has chosen, or was last mailed. No message expires sooner (H25).
	Known time.Duration `json:"known,omitempty"`
	// Since is the earliest moment from which the age of a message counts.
	Since time.Time `json:"since,omitzero"`
	// Incarnation is that of the cluster when Since was set. A restore or an outage changes it.
	Incarnation string `json:"incarnation,omitempty"`
	// Interrupted means that the account has been restricted since then, with messages in the folder.
	Interrupted bool `json:"interrupted,omitempty"`
	// Notices counts the mails that have announced a time.
	Notices int `json:"notices,omitempty"`
}

// ReadFolderSettings returns the account's settings for Trash and Junk, as this node knows them.
func (a *Account) ReadFolderSettings() (FolderSettings, error) {
	settings, _, err := ReadAccountRecord[FolderSettings](a, RecordFolders)
	return settings, err
}

// PeekQuota returns an account's quota and use in this node's state, or zeros if its mail group lacks it.
// It opens no keys.
func (r *Reader) PeekQuota(p Profile) (Quota, error) {
	m, err := r.mailState(p.Group)
	if err != nil {
		return Quota{}, err
	}
	snap := m.Read()
	defer r.close(snap)
	row, _, err := snap.Account(p.ID)
	return describeQuota(&row), err
}

// PeekUndelete is Account.ReadUndelete, but opens no keys.
func (r *Reader) PeekUndelete(p Profile) (Undelete, error) {
	m, err := r.mailState(p.Group)
	if err != nil {
		return Undelete{}, err
	}
	snap := m.Read()
	defer r.close(snap)
	row, err := snap.Undelete(p.ID)
	return Undelete{time.Duration(row.Seconds) * time.Second, row.Messages, row.Bytes}, err
}

// scanAccountRows calls fn for the accounts of a mail group, except for erased ones.
func (r *Reader) scanAccountRows(g cluster.GroupID, fn func(*state.AccountRow)) error {
	m, err := r.mailState(g)
	if err != nil {
		return err
	}
	snap := m.Read()
	defer r.close(snap)
	return snap.Accounts(func(row *state.AccountRow) error {
		if !row.Closed {
			fn(row)
		}
		return nil
	})
}

// Aging describes an account's mailboxes of one special use, by the messages that have been there longest.
type Aging struct {
	// Oldest is the earliest save date (RFC 8514) of any message, or zero if the mailboxes are empty.
	Oldest time.Time
	// Mailbox has that message.
	Mailbox mailstore.MailboxID
}

// allUIDs selects every message of a mailbox.
var allUIDs = mailstore.UIDSet{{First: 1, Last: math.MaxUint32}}

// FindOldest returns the oldest message of an account's mailboxes that have exactly the given special
// use, in this node's state. It opens no keys.
func (r *Reader) FindOldest(g cluster.GroupID, id mailstore.AccountID, use mailstore.SpecialUse) (Aging, error) {
	m, err := r.mailState(g)
	if err != nil {
		return Aging{}, err
	}
	snap := m.Read()
	defer r.close(snap)
	boxes, err := snap.Mailboxes(id)
	if err != nil {
		return Aging{}, err
	}
	var aging Aging
	for _, box := range boxes {
		if box.SpecialUse != use || box.Exists == 0 {
			continue
		}
		// Save dates ascend with the UIDs, because entry time never goes back (H21).
		err := snap.Messages(id, box.ID, allUIDs, func(first *state.MessageRow) error {
			saved := time.Unix(first.SaveDate, 0).UTC()
			if aging.Oldest.IsZero() || saved.Before(aging.Oldest) {
				aging = Aging{Oldest: saved, Mailbox: box.ID}
			}
			return errEnough
		})
		if err != nil && !errors.Is(err, errEnough) {
			return Aging{}, err
		}
	}
	return aging, nil
}

// ListSavedUntil returns the UIDs of up to limit messages that entered a mailbox no later than a time.
func (a *Account) ListSavedUntil(box mailstore.MailboxID, until time.Time, limit int) ([]mailstore.UID, error) {
	v := a.Read()
	defer v.Close()
	var uids []mailstore.UID
	err := v.Messages(box, allUIDs, func(m *mailstore.Message) error {
		if m.SaveDate.After(until) || len(uids) == limit {
			return errEnough
		}
		uids = append(uids, m.UID)
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return nil, err
	}
	return uids, nil
}
