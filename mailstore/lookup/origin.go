package lookup

import (
	"crypto/subtle"
	"encoding/binary"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// WithOrigin returns id with its random part replaced by a record that the message
// was imported from source into box. docs/formats/mailstore.md has the layout.
func (a *Account) WithOrigin(
	id mailstore.ContentID, source string, box mailstore.MailboxID, o mailstore.Origin,
) mailstore.ContentID {
	return originCodec{a.sourceHash, source, box}.encode(id, o)
}

// Origin returns the origin that WithOrigin recorded for this source and mailbox, or 0.
func (a *Account) Origin(id mailstore.ContentID, source string, box mailstore.MailboxID) mailstore.Origin {
	return originCodec{a.sourceHash, source, box}.decode(id)
}

func (a *Account) sourceHash(b []byte) mailstore.Hash { return a.keys.Hash(keyring.KindSource, b) }

// originCodec hides an origin in a content id. Bytes 0 to 5 of the id keep their time, bytes 6 to 9
// get a keyed tag of the origin, and bytes 10 to 15 get the origin, masked with a hash of the tag.
type originCodec struct {
	hash   func([]byte) mailstore.Hash
	source string
	box    mailstore.MailboxID
}

func (c originCodec) sum(step byte, id mailstore.ContentID, x []byte) mailstore.Hash {
	b := make([]byte, 0, 17+len(c.source))
	b = append(b, step)
	b = append(b, id[:6]...)
	b = binary.BigEndian.AppendUint32(b, uint32(c.box))
	b = append(b, x...)
	b = append(b, c.source...)
	return c.hash(b)
}

func (c originCodec) encode(id mailstore.ContentID, o mailstore.Origin) mailstore.ContentID {
	var plain [8]byte
	binary.BigEndian.PutUint64(plain[:], uint64(o))
	tag := c.sum(0, id, plain[2:])
	copy(id[6:10], tag[:])
	pad := c.sum(1, id, tag[:4])
	subtle.XORBytes(id[10:], plain[2:], pad[:])
	return id
}

func (c originCodec) decode(id mailstore.ContentID) mailstore.Origin {
	var plain [8]byte
	pad := c.sum(1, id, id[6:10])
	subtle.XORBytes(plain[2:], id[10:], pad[:])
	if tag := c.sum(0, id, plain[2:]); [4]byte(tag[:4]) != [4]byte(id[6:10]) {
		return 0
	}
	return mailstore.Origin(binary.BigEndian.Uint64(plain[:]))
}
