package lookup

import "altmail.se/altmail/cluster/host/ram"

// openAccountBytes is about the memory of an open account.
const openAccountBytes = 2 << 10

// MeasureAccountCache estimates the memory of the accounts that are kept open.
func (r *Reader) MeasureAccountCache() ram.Cache {
	r.mu.Lock()
	defer r.mu.Unlock()
	return ram.Cache{Used: int64(r.open.Len()) * openAccountBytes, Limit: int64(r.cfg.Accounts) * openAccountBytes}
}

// MeasureUIDCache returns the size of the cache of the mailboxes' UIDs.
func (r *Reader) MeasureUIDCache() ram.Cache {
	r.uids.mu.Lock()
	defer r.uids.mu.Unlock()
	return ram.Cache{Used: int64(r.uids.size), Limit: maxUIDCache}
}
