package rowseal

import (
	"encoding/binary"
	"fmt"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// The type of an access list identifier. Frozen.
const identifierAccount = 1 // the id of an account, 8 bytes

// aclIdentifier returns the bytes that stand for an account in an access list: its id, so
// that nobody takes over rights together with an address.
func aclIdentifier(id mailstore.AccountID) []byte {
	return binary.BigEndian.AppendUint64([]byte{identifierAccount}, uint64(id))
}

// IdentifierHash returns the hash by which the state matches an account in the
// access lists of another.
func (k Keys) IdentifierHash(id mailstore.AccountID) mailstore.Hash {
	return k.Hash(keyring.KindIdentifier, aclIdentifier(id))
}

// SealIdentifier seals an account's id for the access lists of another.
func (k Keys) SealIdentifier(id mailstore.AccountID) Sealed {
	h := k.IdentifierHash(id)
	return Sealed{h, k.Seal(nil, keyring.KindIdentifier, h[:], aclIdentifier(id))}
}

// OpenIdentifier is the inverse of SealIdentifier.
func (k Keys) OpenIdentifier(h mailstore.Hash, sealed []byte) (mailstore.AccountID, error) {
	b, err := k.Account.Open(nil, keyring.KindIdentifier, h[:], sealed)
	if err != nil {
		return 0, Damaged("an identifier", err)
	}
	if len(b) != 9 || b[0] != identifierAccount {
		return 0, fmt.Errorf("%w: an identifier of an unknown format", mailstore.ErrDamaged)
	}
	return mailstore.AccountID(binary.BigEndian.Uint64(b[1:])), nil
}
