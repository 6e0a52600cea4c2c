package member

import (
	"context"
	"errors"
	"slices"
	"time"
)

// MaxTokenTime bounds the life of a join token, whose holder can get all keys of the cluster.
const MaxTokenTime = 7 * 24 * time.Hour

// ListTokens returns the join tokens that have not expired by this node's clock, the first to
// expire first. It reads linearizably.
func (m *Manager) ListTokens(ctx context.Context) ([]Token, error) {
	if err := m.Store.Sync(ctx); err != nil {
		return nil, err
	}
	tokens, err := m.Store.Tokens()
	if err != nil {
		return nil, err
	}
	tokens = slices.DeleteFunc(tokens, func(t Token) bool { return m.now().After(t.Expires) })
	slices.SortStableFunc(tokens, func(a, b Token) int { return a.Expires.Compare(b.Expires) })
	return tokens, nil
}

// RevokeToken ends a join token at all nodes, and reports whether there was one. A node that has
// joined with it stays a member.
func (m *Manager) RevokeToken(ctx context.Context, id []byte) (found bool, err error) {
	err = m.Store.RemoveToken(ctx, id)
	if errors.Is(err, ErrNoToken) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, nil
}
