package rowseal

import (
	"encoding/json"
	"fmt"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// The parts of a queue entry. The reply for recipient n is part n. Frozen.
const (
	PartEnvelope = 0xfe
	PartKey      = 0xff
)

// SealQueued seals one part of a queue entry as JSON. An account's lock does not
// cover it, because mail must leave while the user is logged out.
func (k Keys) SealQueued(id mailstore.EntryID, part byte, v any) ([]byte, error) {
	return k.sealJSON(keyring.KindQueue, append(id[:], part), v)
}

// OpenQueued is the inverse of SealQueued.
func (k Keys) OpenQueued(id mailstore.EntryID, part byte, sealed []byte, v any) error {
	return k.openJSON("a queue entry", keyring.KindQueue, append(id[:], part), sealed, v)
}

// RecipientHash identifies an address that the account has written to.
func (k Keys) RecipientHash(address string) mailstore.Hash {
	return k.Hash(keyring.KindQueue, []byte("to "+FoldCase(address)))
}

// ForwardMark returns a value that only the cluster can compute for this account. It
// marks forwarded messages and authenticates their envelope senders.
func (k Keys) ForwardMark(text string) mailstore.Hash {
	return k.Hash(keyring.KindQueue, []byte("forward "+text))
}

func (k Keys) sealJSON(kind keyring.Kind, object []byte, v any) ([]byte, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("encode the value to seal: %w", err)
	}
	defer clear(b)
	return k.Seal(nil, kind, object, b), nil
}

func (k Keys) openJSON(what string, kind keyring.Kind, object, sealed []byte, v any) error {
	b, err := k.Account.Open(nil, kind, object, sealed)
	if err != nil {
		return Damaged(what, err)
	}
	err = json.Unmarshal(b, v)
	clear(b)
	if err != nil {
		return Damaged(what, err)
	}
	return nil
}
