package session

import (
	"context"
	"maps"
	"slices"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/lookup"
)

// KickRevoked ends the connections whose password or app password no longer logs in, as this node
// knows it. The node that removes a credential ends its connections at once, but it does not reach
// a node that is cut off at that moment.
func (r *Registry) KickRevoked(ctx context.Context, accounts *lookup.Reader) error {
	r.mu.Lock()
	conns := slices.Collect(maps.Values(r.conns))
	r.mu.Unlock()
	revoked := map[uint64]bool{}
	logins := job.NewBatch(ctx, "account", 0)
	for _, c := range conns {
		id := c.identity.Load()
		if id == nil {
			continue
		}
		logins.Do(id.Account, func(context.Context) error {
			gone, err := isRevoked(accounts, id)
			if err == nil && gone {
				revoked[c.id] = true
			}
			return err
		})
	}
	if len(revoked) > 0 {
		r.Kick(func(i Info) bool { return revoked[i.ID] })
	}
	return logins.Err()
}

// isRevoked reports whether the credential of a login is gone, or is a password that mail clients
// may no longer use.
func isRevoked(accounts *lookup.Reader, id *sasl.Identity) (bool, error) {
	for _, credential := range id.Credentials {
		exists, err := accounts.HasCredential(id.Account, credential)
		if err != nil {
			return false, err
		}
		if !exists {
			return true, nil
		}
	}
	if id.App != "" {
		return false, nil
	}
	return accounts.RequiresAppPassword(id.Account)
}
