package lookup

import (
	"bytes"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

const (
	// referenceIDDigits is the length of the account's id at the beginning of a payment reference.
	referenceIDDigits = 16
	// An address is padded to a multiple of addressBlock bytes, which hides its length. With
	// maxSealedAddress, a reference has 198 characters, and Stripe takes 200.
	addressBlock     = 36
	maxSealedAddress = 3 * addressBlock
)

// DerivePaymentReference returns the text by which a payment names an account: its id, and its sealed
// main address, which outlasts a restore that loses the account. If the address is too long, a keyed
// hash of the id takes its place, as in all references of version 0.1.0. Nobody can forge either form.
func (r *Reader) DerivePaymentReference(id mailstore.AccountID, address string) (string, error) {
	if len(address) > maxSealedAddress {
		return r.deriveShortReference(id)
	}
	padded := make([]byte, (len(address)+addressBlock-1)/addressBlock*addressBlock)
	copy(padded, address)
	sealed, err := r.cfg.Ring.SealReference(uint64(id), padded)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%016x%s", uint64(id), base64.RawURLEncoding.EncodeToString(sealed)), nil
}

func (r *Reader) deriveShortReference(id mailstore.AccountID) (string, error) {
	// No address has a space, so this is never the hash of one.
	hash, err := r.AddressHash("payment reference " + id.String())
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%016x%x", uint64(id), hash[:]), nil
}

// ResolvePaymentReference returns the account of a result of DerivePaymentReference, which may be gone,
// and the address if the reference has one. For any other text it returns 0.
func (r *Reader) ResolvePaymentReference(reference string) (id mailstore.AccountID, address string, err error) {
	if len(reference) < referenceIDDigits {
		return 0, "", nil
	}
	number, err := strconv.ParseUint(reference[:referenceIDDigits], 16, 64)
	if err != nil {
		return 0, "", nil
	}
	id = mailstore.AccountID(number)
	short, err := r.deriveShortReference(id)
	if err != nil {
		return 0, "", err
	}
	if subtle.ConstantTimeCompare([]byte(reference), []byte(short)) == 1 {
		return id, "", nil
	}
	sealed, err := base64.RawURLEncoding.DecodeString(reference[referenceIDDigits:])
	if err != nil {
		return 0, "", nil
	}
	padded, err := r.cfg.Ring.OpenReference(number, sealed)
	if errors.Is(err, keyring.ErrDamaged) {
		return 0, "", nil
	}
	if err != nil {
		return 0, "", err
	}
	return id, string(bytes.TrimRight(padded, "\x00")), nil
}
