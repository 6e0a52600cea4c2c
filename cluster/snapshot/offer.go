package snapshot

import (
	"encoding/binary"
	"fmt"

	"altmail.se/altmail/cluster"
)

// Offer is all that an InstallSnapshot RPC carries: what to fetch, and where.
type Offer struct {
	Group       cluster.GroupID
	Index, Term uint64
	Source      cluster.NodeID
}

const (
	offerMagic = "ALTMTKT1"
	// OfferSize is the size of every offer in bytes.
	OfferSize = len(offerMagic) + 4 + 8 + 8 + 16
)

// Encode returns the bytes of the offer.
func (t Offer) Encode() []byte {
	b := make([]byte, 0, OfferSize)
	b = append(b, offerMagic...)
	b = binary.BigEndian.AppendUint32(b, uint32(t.Group))
	b = binary.BigEndian.AppendUint64(b, t.Index)
	b = binary.BigEndian.AppendUint64(b, t.Term)
	return append(b, t.Source[:]...)
}

// DecodeOffer reads an offer.
func DecodeOffer(b []byte) (t Offer, err error) {
	if len(b) != OfferSize || string(b[:len(offerMagic)]) != offerMagic {
		return t, fmt.Errorf("%w: ticket", errMalformed)
	}
	t.Group = cluster.GroupID(binary.BigEndian.Uint32(b[8:]))
	t.Index = binary.BigEndian.Uint64(b[12:])
	t.Term = binary.BigEndian.Uint64(b[20:])
	copy(t.Source[:], b[28:])
	return t, nil
}
