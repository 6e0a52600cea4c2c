package session

import (
	"context"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/lookup"
)

// revokedEvery is the pause between two searches for revoked logins.
const revokedEvery = 30 * time.Second

// WatchRevoked calls KickRevoked regularly until ctx ends. The node that removes a credential ends
// its connections at once, but it does not reach a node that is cut off at that moment.
func (r *Registry) WatchRevoked(ctx context.Context, accounts *lookup.Reader) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-cluster.Tick(revokedEvery):
		}
		if err := r.KickRevoked(accounts); err != nil {
			r.log.Warn("could not check all logins for removed passwords", "err", err)
		}
	}
}

// KickRevoked ends the connections whose password or app password is gone, as this node knows it.
// It goes on after an error, and returns the last one.
func (r *Registry) KickRevoked(accounts *lookup.Reader) (err error) {
	r.mu.Lock()
	conns := slices.Collect(maps.Values(r.conns))
	r.mu.Unlock()
	revoked := map[uint64]bool{}
	for _, c := range conns {
		id := c.identity.Load()
		if id == nil {
			continue
		}
		for _, credential := range id.Credentials {
			exists, readErr := accounts.HasCredential(id.Account, credential)
			if readErr != nil {
				err = readErr
			} else if !exists {
				revoked[c.id] = true
			}
		}
	}
	if len(revoked) > 0 {
		r.Kick(func(i Info) bool { return revoked[i.ID] })
	}
	return err
}
