package lookup

import (
	"cmp"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/directory"
)

// actor is a user who is not the account's own.
type actor struct {
	id   mailstore.AccountID
	hash mailstore.Hash // the user's identifier hash in the account's access lists
}

// As returns the account as seen by another account's user. Readers check Rights, and
// commands proposed with it are executed only if the user has the rights at apply time
// (RFC 4314). The result shares all data with a. For the owner, As returns a.
func (a *Account) As(by mailstore.AccountID) *Account {
	if by == a.id {
		return a
	}
	return &Account{opened: a.opened, actor: &actor{by, a.keys.IdentifierHash(by)}, keys: a.keys}
}

// AsUser is As for a user who is logged in to another account. It keeps the limits of that login.
func (a *Account) AsUser(user *Account) *Account {
	shared := *a.As(user.id)
	shared.byApp = user.byApp
	return &shared
}

// OtherUsers is the top level of the names of other accounts' mailboxes.
const OtherUsers = "Other Users"

// SharedName returns the name under which other users see a mailbox of the account.
func (a *Account) SharedName(mailbox string) string {
	return OtherUsers + "/" + a.Address() + "/" + mailbox
}

// Actor returns the identifier's hash of the user who uses the account; ok is
// false for its own user.
func (a *Account) Actor() (h mailstore.Hash, ok bool) {
	if a.actor == nil {
		return h, false
	}
	return a.actor.hash, true
}

// User returns the account of the acting user.
func (a *Account) User() mailstore.AccountID {
	if a.actor == nil {
		return a.id
	}
	return a.actor.id
}

// Rights returns the acting user's rights on a mailbox: all for the owner, and those
// in the access list for others. A missing mailbox is mailstore.ErrNoMailbox.
func (v *View) Rights(box mailstore.MailboxID) (mailstore.Rights, error) {
	if err := v.checkMailboxExists(box); err != nil {
		return 0, err
	}
	if v.a.actor == nil {
		return mailstore.AllRights, nil
	}
	step, err := v.a.ReadStep()
	if err != nil {
		return 0, err
	}
	if step == StepClosed {
		return 0, nil
	}
	return v.r.Rights(v.a.id, box, v.a.actor.hash)
}

// Rights is View.Rights on a temporary view.
func (a *Account) Rights(box mailstore.MailboxID) (mailstore.Rights, error) {
	v := a.Read()
	defer v.Close()
	return v.Rights(box)
}

// Granted is a mailbox with what its user may do with it.
type Granted struct {
	mailstore.Mailbox
	Rights mailstore.Rights
}

// Granted returns the mailboxes on which a user who is not the account's own
// has any right, sorted by name.
func (v *View) Granted() ([]Granted, error) {
	if _, err := v.readAccountRow(); err != nil {
		return nil, err
	}
	if v.a.actor == nil {
		return nil, nil
	}
	step, err := v.a.ReadStep()
	if err != nil {
		return nil, err
	}
	if step == StepClosed {
		return nil, nil
	}

	var ids []mailstore.MailboxID
	err = v.r.Granted(v.a.id, func(box mailstore.MailboxID, h mailstore.Hash) error {
		if h == v.a.actor.hash {
			ids = append(ids, box)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	out := make([]Granted, len(ids))
	for i, id := range ids {
		out[i].Mailbox, err = v.Mailbox(id)
		if err != nil {
			return nil, err
		}
		out[i].Rights, err = v.Rights(id)
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(out, func(x, y Granted) int {
		switch {
		case nameLess(x.Name, y.Name):
			return -1
		case nameLess(y.Name, x.Name):
			return 1
		}
		return 0
	})
	return out, nil
}

// Granted is View.Granted on a temporary view.
func (a *Account) Granted() ([]Granted, error) {
	v := a.Read()
	defer v.Close()
	return v.Granted()
}

// ACLEntry says what an account may do with another's mailbox.
type ACLEntry struct {
	Account mailstore.AccountID
	Rights  mailstore.Rights
}

// ACL returns the access list of a mailbox, without its owner, in the order of
// the accounts' ids. A mailbox that is not there is mailstore.ErrNoMailbox.
func (v *View) ACL(box mailstore.MailboxID) ([]ACLEntry, error) {
	if err := v.checkMailboxExists(box); err != nil {
		return nil, err
	}
	rows, err := v.r.ACL(v.a.id, box)
	if err != nil {
		return nil, err
	}
	out := make([]ACLEntry, len(rows))
	for i := range rows {
		out[i].Account, err = v.a.keys.OpenIdentifier(rows[i].Hash, rows[i].Sealed)
		if err != nil {
			return nil, err
		}
		out[i].Rights = rows[i].Rights
	}
	slices.SortFunc(out, func(x, y ACLEntry) int { return cmp.Compare(x.Account, y.Account) })
	return out, nil
}

// ACL is View.ACL on a temporary view.
func (a *Account) ACL(box mailstore.MailboxID) ([]ACLEntry, error) {
	v := a.Read()
	defer v.Close()
	return v.ACL(box)
}

// Grants reports whether any mailbox of the account has an identifier with this
// hash in its access list.
func (a *Account) Grants(h mailstore.Hash) (bool, error) {
	v := a.Read()
	defer v.Close()
	found := false
	err := v.r.Granted(a.id, func(_ mailstore.MailboxID, got mailstore.Hash) error {
		if got == h {
			found = true
		}
		return nil
	})
	return found, err
}

// SharedWith returns the accounts that may share mailboxes with id, according to this
// node. Their Granted method lists the mailboxes, if any. Call SyncDirectory first for
// a current answer.
func (r *Reader) SharedWith(id mailstore.AccountID) ([]mailstore.AccountID, error) {
	rows, err := r.readShares(id, (*directory.Reader).SharedWith)
	out := make([]mailstore.AccountID, len(rows))
	for i := range rows {
		out[i] = rows[i].Owner
	}
	return out, err
}

// SharesOf returns the accounts that one may share mailboxes with, as this node
// knows them.
func (r *Reader) SharesOf(id mailstore.AccountID) ([]mailstore.AccountID, error) {
	rows, err := r.readShares(id, (*directory.Reader).SharesOf)
	out := make([]mailstore.AccountID, len(rows))
	for i := range rows {
		out[i] = rows[i].Grantee
	}
	return out, err
}

func (r *Reader) readShares(
	id mailstore.AccountID, read func(*directory.Reader, mailstore.AccountID) ([]directory.ShareRow, error),
) ([]directory.ShareRow, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return read(snap, id)
}

// Share returns the version of the record that an account may share mailboxes
// with another, as this node knows it, and whether there is one.
func (r *Reader) Share(owner, grantee mailstore.AccountID) (version uint64, ok bool, err error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, ok, err := snap.Share(owner, grantee)
	return row.Version, ok, err
}

// rightLetters are the rights in the order of their bits.
const rightLetters = "lrswipkxtea"

// ParseRights reads rights as RFC 4314 section 2.1 writes them, those of RFC
// 2086 among them: "c" is "kx" and "d" is "te" (section 2.1.1). ok is false for
// a right that is not known.
func ParseRights(text string) (r mailstore.Rights, ok bool) {
	for i := range len(text) {
		switch c := text[i]; c {
		case 'c':
			r |= mailstore.RightCreate | mailstore.RightDelete
		case 'd':
			r |= mailstore.RightDeleted | mailstore.RightExpunge
		default:
			at := strings.IndexByte(rightLetters, c)
			if at < 0 {
				return 0, false
			}
			r |= 1 << at
		}
	}
	return r, true
}

// FormatRights writes rights, with "c" and "d" where any of what they stand for
// is among them (RFC 4314 section 2.1.1).
func FormatRights(r mailstore.Rights) string {
	var b strings.Builder
	for i := range len(rightLetters) {
		if r&(1<<i) != 0 {
			b.WriteByte(rightLetters[i])
		}
	}
	if r&(mailstore.RightCreate|mailstore.RightDelete) != 0 {
		b.WriteByte('c')
	}
	if r&(mailstore.RightDeleted|mailstore.RightExpunge) != 0 {
		b.WriteByte('d')
	}
	return b.String()
}
