package keyring

// AuditKey seals audit log records. It is derived from the index key, which all nodes
// share and which is never rotated. The log's hash chain covers the sealed bytes, so a
// record can never be resealed.
type AuditKey struct{ key *contentKey }

// AuditKey returns the key, or ErrNoRoot before the ring has an index key.
func (r *Ring) AuditKey() (*AuditKey, error) {
	index := r.view.Load().index
	if index == nil {
		return nil, ErrNoRoot
	}
	k, err := newContentKey(0, index, "audit")
	if err != nil {
		return nil, err
	}
	return &AuditKey{k}, nil
}

// Seal returns a record sealed under a random nonce and bound to object.
func (k *AuditKey) Seal(object, plaintext []byte) []byte {
	return k.key.seal(make([]byte, 0, len(plaintext)+Overhead), 0, KindAudit, object, plaintext)
}

// Open opens what Seal made for the same object. Its error is ErrDamaged or
// ErrVersion.
func (k *AuditKey) Open(object, sealed []byte) ([]byte, error) {
	if _, err := boxEpoch(sealed); err != nil {
		return nil, err
	}
	return k.key.open(nil, 0, KindAudit, object, sealed)
}
