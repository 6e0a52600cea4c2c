package lookup

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// Lesson returns the oldest lesson with a number above after in this node's state of a
// group.
func (r *Reader) Lesson(g cluster.GroupID, after uint64) (l mailstore.Lesson, found bool, err error) {
	m, err := r.mailState(g)
	if err != nil {
		return l, false, err
	}
	snap := m.Read()
	defer r.close(snap)
	return snap.Lesson(after)
}

// WroteTo reports whether the outbound queue or its history has mail from the account
// to an address, in this node's state.
func (a *Account) WroteTo(address string) (bool, error) {
	local, _, _ := SplitAddress(address)
	r := a.mail.Read()
	defer a.reader.close(r)
	return r.Known(a.id, a.keys.RecipientHash(local+"@"+RecipientDomain(address)))
}

// HasMessageID reports whether a message of the account has or refers to a Message-ID,
// in this node's state. The id has no angle brackets.
func (a *Account) HasMessageID(id string) (bool, error) {
	r := a.mail.Read()
	defer a.reader.close(r)
	_, found, err := r.Thread(a.id, a.keys.ThreadHash(id))
	return found, err
}
