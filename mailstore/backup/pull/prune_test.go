package pull_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/zstd"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
)

// messageKey is a stored form of the random key that opens a body.
type messageKey struct {
	body    repo.ID
	wrapped []byte
}

// listMessageKeys returns the keys of all stored and queued messages.
func (k *kit) listMessageKeys() (keys []messageKey) {
	for _, g := range k.Mail() {
		m, _ := k.MailState(g)
		r := m.Read()
		testkit.NoError(k.t, r.Accounts(func(a *state.AccountRow) error {
			return r.ContentsAfter(a.ID, mailstore.ContentID{}, func(c *state.ContentRow) error {
				keys = append(keys, messageKey{repo.ID(c.Body.ID), bytes.Clone(c.WrappedKey)})
				return nil
			})
		}))
		testkit.NoError(k.t, r.Queue(false, mailstore.EntryID{}, func(e *state.EntryRow) (bool, error) {
			keys = append(keys, messageKey{repo.ID(e.Body.ID), bytes.Clone(e.Key)})
			return true, nil
		}))
		testkit.NoError(k.t, r.Close())
	}
	return keys
}

// decryptEverything returns all that the identity reveals of a repository: its files, and the
// plaintext of each age file in them, whether or not a snapshot needs it.
func (k *kit) decryptEverything(st repo.Storage) (plain []byte) {
	ctx := k.t.Context()
	names, err := repo.ListFiles(ctx, st)
	testkit.NoError(k.t, err)
	unpacker, err := zstd.NewReader(nil)
	testkit.NoError(k.t, err)
	defer unpacker.Close()
	for _, name := range names {
		file, err := st.Read(ctx, name, 0, -1)
		testkit.NoError(k.t, err)
		plain = append(plain, file...)
		if !strings.HasPrefix(name, "packs/") {
			continue
		}
		for _, sealed := range cutSealedObjects(file) {
			r, err := age.Decrypt(bytes.NewReader(sealed), k.id)
			testkit.NoError(k.t, err)
			packed, err := io.ReadAll(r)
			testkit.NoError(k.t, err)
			plain, err = unpacker.DecodeAll(packed, plain)
			testkit.NoError(k.t, err)
		}
	}
	return plain
}

// cutSealedObjects reads a pack as docs/formats/backup.md describes it.
func cutSealedObjects(pack []byte) (objects [][]byte) {
	end := len(pack) - 32
	entries := pack[end-int(binary.BigEndian.Uint32(pack[end:])) : end]
	for data := pack[8:]; len(entries) > 0; entries = entries[37:] {
		size := binary.BigEndian.Uint32(entries[1:])
		if repo.Kind(entries[0]) == repo.KindSealed {
			objects = append(objects, data[:size])
			entries = entries[32:]
		}
		data = data[size:]
	}
	return objects
}

// pruneTwice removes snapshots and tolerates all dead bodies that it can.
func (k *kit) pruneTwice(st repo.Storage, leave ...*repo.Snapshot) *repo.Repo {
	w, err := repo.NewWriter(k.t.Context(), st, "")
	testkit.NoError(k.t, err)
	for _, leave := range [][]*repo.Snapshot{leave, nil} {
		_, err = w.Prune(k.t.Context(), leave, 1, func(int, int) {})
		testkit.NoError(k.t, err)
	}
	testkit.NoError(k.t, w.Close())
	k.check(st)
	return w.Repo
}

func (k *kit) pullLogs(st repo.Storage) *repo.Snapshot {
	k.Advance(time.Minute)
	res, err := k.pullWith(st, withLogs)
	testkit.NoError(k.t, err)
	return res.Snapshot
}

// TestDeadBodyHasNoKey: a deleted body stays in its pack, but nothing that the identity decrypts
// holds its key.
func TestDeadBodyHasNoKey(t *testing.T) {
	ctx, k, st := t.Context(), newKit(t), repo.NewDir(vfs.NewMem(), "r")
	k.keepLogs(true)
	anna, bo := k.Account("anna@example.se", "password one"), k.Account("bo@example.se", "password two")
	for i := 0; bo.Group() != anna.Group(); i++ { // so that one pack gets all bodies
		bo = k.Account(fmt.Sprintf("bo%d@example.se", i), "password two")
	}
	before := k.pullLogs(st)

	k.deliver(300, anna)     // is expunged
	k.deliver(300, anna, bo) // is deleted by both
	k.deliver(300, bo)       // is erased with its account, which is locked
	k.deliver(300, anna, bo) // stays with Anna
	out := &commit.Outgoing{Account: anna.ID()}
	out.From, out.To = anna.Address(), []mailstore.Addressee{{Address: "far@example.net"}}
	_, _, err := k.Commit.Send(ctx, commit.NewOp(), &commit.Message{Raw: []byte("To: far\r\n\r\nqueued\r\n"), HeaderLen: 11}, out, nil)
	testkit.NoError(t, err)
	keys := k.listMessageKeys()
	_, _, err = k.Commit.LockAccount(ctx, bo.ID(), []byte("password two"))
	testkit.NoError(t, err)
	keys = append(keys, k.listMessageKeys()...)
	holder := k.pullLogs(st)

	k.expunge(anna, mailstore.Range{First: 1, Last: 2})
	_, _, err = k.Commit.ChangeQueue(ctx, commit.QueueDrop, lookup.QueueFilter{})
	testkit.NoError(t, err)
	testkit.NoError(t, k.Commit.CloseAccount(ctx, bo.ID()))
	for driver := k.Commit.NewDriver(); driver.Step(ctx); {
	}
	k.pullLogs(st)
	k.pullLogs(st)

	countOpenable := func() int {
		plain := k.decryptEverything(st)
		bodies := map[repo.ID]bool{}
		for _, key := range keys {
			if bytes.Contains(plain, key.wrapped) {
				bodies[key.body] = true
			}
		}
		return len(bodies)
	}
	if n := countOpenable(); n != 5 {
		t.Fatalf("the search finds the keys of %d bodies before the prune, want 5", n)
	}
	r := k.pruneTwice(st, holder)
	for _, key := range keys {
		_, err := r.Get(ctx, repo.KindBody, key.body)
		testkit.NoError(t, err)
	}
	if n := countOpenable(); n != 1 {
		t.Errorf("the repository has the keys of %d bodies, want only that of Anna's last message", n)
	}
	k.restore(k.source(st, before.Short()))
	if sum := k.restore(k.source(st, "latest")).sum; sum.Messages != 1 || sum.Lost > 0 {
		t.Errorf("restored %+v", sum)
	}
}

// TestBodyOfInterruptedPullGoes: the log between two kept snapshots has the key of a message that
// neither lists. So its body must not stay.
func TestBodyOfInterruptedPullGoes(t *testing.T) {
	k, anna, st := pulledOnce(t)
	k.deliver(300, anna)
	k.deliver(300, anna)
	keys := k.listMessageKeys()
	// With another CA, the pull fails after it has copied the bodies.
	if _, err := k.pullWith(st, func(o *pull.Options) { o.CA[0]++ }); !errors.Is(err, repo.ErrSignature) {
		t.Fatal(err)
	}
	k.expunge(anna, mailstore.Range{First: 2, Last: 2})
	k.pullLogs(st)
	for _, live := range k.listMessageKeys() {
		keys = slices.DeleteFunc(keys, func(key messageKey) bool { return key.body == live.body })
	}
	r := k.pruneTwice(st)
	hasKey, hasBody := bytes.Contains(k.decryptEverything(st), keys[0].wrapped), r.Has(repo.KindBody, keys[0].body)
	if !hasKey || hasBody {
		t.Errorf("the repository has the key: %t, and the body: %t", hasKey, hasBody)
	}
}

// TestUnprotectedPullDoesNotCount: the snapshot is saved, but the cluster goes on warning.
func TestUnprotectedPullDoesNotCount(t *testing.T) {
	k, _, st := pulledOnce(t)
	res, err := k.pullWith(st, func(o *pull.Options) { o.Protect = func() error { return repo.ErrDenied } })
	testkit.NoError(t, err)
	if !errors.Is(res.Unprotected, repo.ErrDenied) || k.check(st).Snapshots != 2 || k.server.Stats().Finished != 1 {
		t.Errorf("%+v, %+v", res, k.server.Stats())
	}
}
