package state

// This file lets a mailbox that is deleted and made again have its special use again (RFC 6154).
// Few clients name the use in CREATE.

import (
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// vacancy names the mailbox that had a special use until it was deleted.
type vacancy struct {
	name    mailstore.Hash
	mailbox mailstore.MailboxID // 0 if the use is not vacant
}

// vacancies has an element for each bit of mailstore.SpecialUse, the lowest first.
type vacancies [7]vacancy

// encode appends the vacant uses. It appends nothing if there are none.
func (vs *vacancies) encode(b []byte) []byte {
	for bit, v := range vs {
		if v.mailbox == 0 {
			continue
		}
		b = append(b, byte(bit))
		b = machine.PutUint(b, uint64(v.mailbox))
		b = append(b, v.name[:]...)
	}
	return b
}

// decode reads the rest of a row.
func (vs *vacancies) decode(d *machine.Decoder) {
	*vs = vacancies{}
	last := -1
	for !d.Bad && len(d.Rest) > 0 {
		bit := int(d.Byte())
		mailbox := mailstore.MailboxID(d.Uint32())
		if bit <= last || bit >= len(vs) || mailbox == 0 {
			d.Fail()
			return
		}
		vs[bit] = vacancy{name: d.Hash(), mailbox: mailbox}
		last = bit
	}
}

// recordUses remembers the special uses of a mailbox that is being deleted, with its present name.
func (vs *vacancies) recordUses(b *hotMailbox) {
	for bit := range vs {
		if b.SpecialUse&(1<<bit) != 0 {
			vs[bit] = vacancy{name: b.Hash, mailbox: b.ID}
		}
	}
}

// forgetUses notes that a mailbox has the uses now.
func (vs *vacancies) forgetUses(uses mailstore.SpecialUse) {
	for bit := range vs {
		if uses&(1<<bit) != 0 {
			vs[bit] = vacancy{}
		}
	}
}

// restoreSpecialUses gives a mailbox without a special use those that its name had. The caller
// writes the mailbox and the account.
//
// A mailbox that holds messages gets only the uses that it had itself, because old mail in Trash
// and Junk may expire at once. A shared mailbox gets none, because another user may have named it.
// A weak credential leaves no right behind (H31).
func (m *Mail) restoreSpecialUses(t *machine.Tx, a *hotAccount, b *hotMailbox) error {
	var uses mailstore.SpecialUse
	for bit, v := range a.vacant {
		if v.mailbox != 0 && v.name == b.Hash && (b.Exists == 0 || v.mailbox == b.ID) {
			uses |= 1 << bit
		}
	}
	if uses == 0 || b.SpecialUse != 0 {
		return nil
	}
	shares, err := countRows(t, mailboxKey(&m.Keys, nil, tabACL, a.ID, b.ID))
	if err != nil {
		return err
	}
	if shares > 0 {
		return nil
	}
	b.SpecialUse = uses
	a.vacant.forgetUses(uses)
	return nil
}
