package lookup

import "time"

// Remembered reports whether a key of the account's Sieve scripts is valid in this node's
// state. The state time stands still in an idle group, so now counts if it is later.
func (a *Account) Remembered(key string, now time.Time) (bool, error) {
	r := a.mail.Read()
	defer a.reader.close(r)
	expires, err := r.Expiry(a.id, a.keys.MemoryHash(key))
	if err != nil {
		return false, err
	}
	clock := uint64(max(now.UnixMilli(), 0))
	return expires > max(a.mail.Time(), clock), nil
}
