package upkeep

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/search"
)

// oneLetter is an account with a message.
type oneLetter struct{ keys *keyring.Account }

func (o oneLetter) Account(context.Context, mailstore.AccountID) (search.MailAccount, error) {
	return o, nil
}

func (o oneLetter) Keys() search.Keys { return o.keys }

func (o oneLetter) Contents(_ mailstore.ModSeq, fn func(mailstore.ContentID) error) (mailstore.ModSeq, error) {
	return 1, fn(mailstore.ContentID{1})
}

func (o oneLetter) Mailboxes() ([]*search.Mailbox, error) { return nil, nil }

func (o oneLetter) Text(_ context.Context, _ mailstore.ContentID, dst []byte, _ int) ([]byte, int, error) {
	return append(dst, "SUBJECT: HELLO\xffTEXT\xff"...), 15, nil
}

// TestRotateIndex changes file keys again and again: the search index goes with
// them, open or not, and keeps no old key alive.
func TestRotateIndex(t *testing.T) {
	dir := t.TempDir()
	ring := newRing(t)
	defer ring.Close()
	keys, err := keyring.NewAccount(1)
	testkit.NoError(t, err)
	mail, files := oneLetter{keys}, filepath.Join(dir, "search")
	open := func() *search.Index {
		x, err := search.Open(cryptfs.New(vfs.Default, ring.Files()), files, search.Options{Text: 1})
		testkit.NoError(t, err)
		return x
	}
	x := open()
	testkit.NoError(t, x.Want(1))
	testkit.NoError(t, search.NewIndexer(x, mail, search.IndexerOptions{Batch: 1, Sweep: 1}).Round(t.Context()))
	find := func() {
		t.Helper()
		q, err := x.Search(t.Context(), 1, keys, []byte("T: HE"), false)
		testkit.NoError(t, err)
		verdicts, err := q.Match(t.Context(), []mailstore.ContentID{{1}}, nil)
		if err != nil || verdicts[0] != search.Present {
			t.Fatalf("got the verdicts %v: %v", verdicts, err)
		}
	}
	find()
	for round := range 5 {
		rewrite := func(ctx context.Context) error { return renewIndex(ctx, ring, x) }
		testkit.NoError(t, rotateFiles(t.Context(), ring, time.Now(), []rewritten{{files, rewrite}}))
		current, _ := ring.FileKey()
		used, err := cryptfs.EpochsInUse(vfs.Default, files)
		if err != nil || len(used) != 1 || used[uint32(current)] != 1 {
			t.Fatalf("files lie under %v, the newest key is %d: %v", used, current, err)
		}
		if got := ring.FileKeyEpochs(); len(got) > 2 {
			t.Fatalf("file keys %v are left", got)
		}
		if round%2 == 0 {
			find() // with the index already open
			continue
		}
		testkit.NoError(t, x.Close())
		x = open()
	}
	find()
	testkit.NoError(t, x.Close())
}
