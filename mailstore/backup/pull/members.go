package pull

import (
	"context"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"

	"golang.org/x/crypto/chacha20poly1305"

	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
)

// membersKey seals the members in a snapshot, so that the repository does not reveal where the nodes are
// (H17). The backup host has no age identity, so the key comes from its credential.
type membersKey struct{ aead cipher.AEAD }

func deriveMembersKey(secret []byte) (membersKey, error) {
	if len(secret) == 0 {
		return membersKey{}, errors.New("the credential has no key")
	}
	key, err := hkdf.Key(sha256.New, secret, nil, "altmail backup members 1", chacha20poly1305.KeySize)
	if err != nil {
		return membersKey{}, err
	}
	aead, err := chacha20poly1305.NewX(key)
	return membersKey{aead}, err
}

// sealMembers returns nil if there are no members. A node of version 0.2.0 names none.
func (k membersKey) sealMembers(m wire.Members) ([]byte, error) {
	if len(m.Nodes) == 0 {
		return nil, nil
	}
	plain, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	nonce := make([]byte, k.aead.NonceSize())
	rand.Read(nonce) // never fails
	return k.aead.Seal(nonce, nonce, plain, nil), nil
}

// openMembers reports false for bytes that were not sealed under this key.
func (k membersKey) openMembers(sealed []byte) (m wire.Members, ok bool) {
	size := k.aead.NonceSize()
	if len(sealed) < size {
		return m, false
	}
	plain, err := k.aead.Open(nil, sealed[:size], sealed[size:], nil)
	if err != nil {
		return m, false
	}
	err = json.Unmarshal(plain, &m)
	return m, err == nil
}

// findMembers returns the members that the last pull with this key has stored, or none.
func (k membersKey) findMembers(ctx context.Context, st repo.Storage) (wire.Members, error) {
	sealed, err := repo.FindMembers(ctx, st, func(sealed []byte) bool {
		_, ok := k.openMembers(sealed)
		return ok
	})
	if err != nil {
		return wire.Members{}, err
	}
	m, _ := k.openMembers(sealed)
	return m, nil
}
