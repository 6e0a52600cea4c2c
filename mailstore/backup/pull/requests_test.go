package pull_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
)

// countedStorage counts its reads.
type countedStorage struct {
	repo.Storage
	reads atomic.Int64
}

func (s *countedStorage) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	s.reads.Add(1)
	return s.Storage.Read(ctx, name, off, n)
}

// TestRestoresShareRequests: neither kind of restore makes a request for each message.
func TestRestoresShareRequests(t *testing.T) {
	const messages = 200
	ctx, k, st := t.Context(), newKit(t), &countedStorage{Storage: repo.NewDir(vfs.NewMem(), "r")}
	anna := k.Account("anna@example.se", "password one")
	for range messages {
		k.deliver(300, anna)
	}
	_, err := k.pull(st)
	testkit.NoError(t, err)
	st.reads.Store(0)
	k.restore(k.source(st, "latest"))

	r, err := restore.NewReader(ctx, k.source(st, "latest"), t.TempDir(), func(int, int) {})
	testkit.NoError(t, err)
	defer r.Close()
	a, err := r.Account(ctx, anna.Address())
	testkit.NoError(t, err)
	read := 0
	count := func(*restore.Message) error {
		read++
		return nil
	}
	testkit.NoError(t, r.Messages(ctx, a, "", mailstore.Range{First: 1, Last: messages}, count, func(mailstore.UID) {}))
	if read != messages || st.reads.Load() > messages/4 {
		t.Errorf("%d requests for %d messages", st.reads.Load(), read)
	}
}
