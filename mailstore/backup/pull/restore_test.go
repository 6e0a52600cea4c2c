package pull_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// restored is what a repository was restored into.
type restored struct {
	db      *machine.DB
	dir     *directory.Machine
	mails   map[cluster.GroupID]*state.Mail
	missing map[cluster.GroupID]restore.Missing
	sum     restore.Adopted
}

func (k *kit) source(st repo.Storage, what string) *restore.Source {
	k.t.Helper()
	r, err := repo.Open(context.Background(), st, repo.ByGroup)
	testkit.NoError(k.t, err)
	s, err := r.Find(context.Background(), what)
	testkit.NoError(k.t, err)
	src, err := restore.Open(context.Background(), r, s, []age.Identity{k.id}, k.ca)
	testkit.NoError(k.t, err)
	return src
}

// restore restores a snapshot into a state of its own.
func (k *kit) restore(src *restore.Source) *restored {
	k.t.Helper()
	ctx := context.Background()
	r := &restored{mails: map[cluster.GroupID]*state.Mail{}, missing: map[cluster.GroupID]restore.Missing{}}
	var err error
	r.db, err = machine.Open(vfs.NewMem(), "restored", machine.Options{Fatal: func(err error) { k.t.Error(err) }})
	testkit.NoError(k.t, err)
	closed := map[mailstore.AccountID]bool{}
	k.t.Cleanup(func() {
		for _, m := range r.mails {
			testkit.NoError(k.t, m.Close())
		}
		testkit.NoError(k.t, r.dir.Close())
		testkit.NoError(k.t, r.db.Close())
	})
	known := map[mailstore.AccountID]bool{}
	for i, g := range src.Groups() {
		quiet := func(int, int) {}
		if g.Group == 0 {
			r.dir, err = directory.Open(r.db)
			testkit.NoError(k.t, err)
			testkit.NoError(k.t, src.Install(ctx, i, r.dir, quiet))
			rd := r.dir.Read()
			testkit.NoError(k.t, rd.Accounts(func(a *directory.AccountRow) error { known[a.ID] = len(a.WrappedKeys) > 0; return nil }))
			testkit.NoError(k.t, rd.Close())
			continue
		}
		id := cluster.GroupID(g.Group)
		m, err := state.Open(r.db, id)
		testkit.NoError(k.t, err)
		r.mails[id] = m
		testkit.NoError(k.t, src.Install(ctx, i, m, quiet))
		r.missing[id], err = src.Bodies(ctx, i, m, func(cluster.BodyID, []byte) error { return nil }, func(int64) {})
		testkit.NoError(k.t, err)
		a, err := restore.AdoptMail(m, r.missing[id], func(id mailstore.AccountID) bool { return known[id] }, closed, k.of, time.Now())
		testkit.NoError(k.t, err)
		r.sum.Accounts += a.Accounts
		r.sum.Messages += a.Messages
		r.sum.Expunged += a.Expunged
		r.sum.Lost += a.Lost
	}
	testkit.NoError(k.t, restore.AdoptDirectory(k.Ring, r.dir, restore.Founding{
		Node:     restore.Node{ID: cluster.NodeID{9}, Name: "new", Address: "x:1", PublicKey: []byte("key"), Level: 1},
		SealedCA: []byte("ca"),
	}, closed, time.Now()))
	if r.dir.Level() != command.Level {
		k.t.Errorf("the directory is at level %d", r.dir.Level())
	}
	for g, m := range r.mails {
		if m.Level() != command.Level {
			k.t.Errorf("group %s is at level %d", g, m.Level())
		}
		ps, err := m.Check(ctx)
		testkit.NoError(k.t, err)
		for _, p := range ps {
			k.t.Errorf("group %s: %v", g, p)
		}
	}
	ps, err := r.dir.Check(ctx)
	testkit.NoError(k.t, err)
	for _, p := range ps {
		k.t.Errorf("directory: %v", p)
	}
	return r
}

// rows lists the messages of all mailboxes of a group, by account and mailbox.
func rows(t testing.TB, m *state.Mail) map[string]string {
	t.Helper()
	out := map[string]string{}
	r := m.Read()
	defer r.Close()
	testkit.NoError(t, r.Accounts(func(a *state.AccountRow) error {
		boxes, err := r.Mailboxes(a.ID)
		if err != nil {
			return err
		}
		for _, b := range boxes {
			if err := r.Messages(a.ID, b.ID, []mailstore.Range{{First: 1, Last: 1<<32 - 1}}, func(m *state.MessageRow) error {
				out[fmt.Sprintf("%s/%d/%d", a.ID, b.ID, m.UID)] = fmt.Sprintf("%+v, validity %d", *m, b.UIDValidity)
				return nil
			}); err != nil {
				return err
			}
		}
		return nil
	}))
	return out
}

// TestRestore: rows are what they were, counters are far above, and the cluster
// is a new one.
func TestRestore(t *testing.T) {
	k := newKit(t)
	anna, bo := k.Account("anna@example.se", "password one"), k.Account("bo@example.se", "password two")
	for range 60 {
		k.deliver(200+k.rng.IntN(3000), anna)
	}
	k.deliver(900_000, anna, bo)
	box, err := anna.Mailbox(lookup.Inbox)
	testkit.NoError(t, err)
	_, err = k.Commit.Store(context.Background(), anna, box.ID, []mailstore.Range{{First: 5, Last: 9}},
		commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagSeen, Keywords: []string{"$Work"}})
	testkit.NoError(t, err)
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err = k.pull(st)
	testkit.NoError(t, err)
	want := map[cluster.GroupID]map[string]string{}
	for _, g := range k.Mail() {
		m, _ := k.MailState(g)
		want[g] = rows(t, m)
	}
	k.deliver(1000, bo) // after the snapshot
	r := k.restore(k.source(st, "latest"))
	if r.sum != (restore.Adopted{Accounts: 2, Messages: 62}) {
		t.Errorf("%+v", r.sum)
	}
	for g, m := range r.mails {
		if got := rows(t, m); !maps.Equal(got, want[g]) {
			t.Errorf("group %s: %d rows, had %d, or others", g, len(got), len(want[g]))
		}
	}
	rd := r.mails[anna.Group()].Read()
	b, ok, err := rd.Mailbox(anna.ID(), box.ID)
	testkit.NoError(t, errors.Join(err, rd.Close()))
	if !ok || b.UIDNext < 1<<20 || b.HighestModSeq < 1<<32 {
		t.Errorf("counters: %+v", b)
	}
	dr := r.dir.Read()
	nodes, err := dr.Nodes()
	testkit.NoError(t, err)
	grants, _, err := dr.ClusterRecord(grant.Record)
	testkit.NoError(t, errors.Join(err, dr.Close()))
	if len(nodes) != 1 || nodes[0].Name != "new" || len(grants.Value) != 0 {
		t.Errorf("nodes %+v, %d bytes of grants", nodes, len(grants.Value))
	}
}

// Records whose names the program does not know are backed up and restored.
func TestRestoreUnknownRecords(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	testkit.NoError(t, commit.SetRecord(t.Context(), k.Commit, "unknown", "of the cluster"))
	testkit.NoError(t, commit.ChangeAccountRecord(t.Context(), k.Commit, anna.ID(), "unknown", func(s *string) error {
		*s = "of anna"
		return nil
	}))
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pull(st)
	testkit.NoError(t, err)
	restored := k.restore(k.source(st, "latest")).dir
	got, err := lookup.ReadRecord[string](lookup.New(lookup.Config{Ring: k.Ring, Directory: restored}), "unknown")
	if err != nil || got != "of the cluster" {
		t.Errorf("the cluster's record: %q, %v", got, err)
	}
	rd := restored.Read()
	row, err := rd.Record(anna.ID(), "unknown")
	testkit.NoError(t, errors.Join(err, rd.Close()))
	got, err = rowseal.OpenAccountRecord[string](anna.Keys(), "unknown", row.Value)
	if err != nil || got != "of anna" {
		t.Errorf("the account's record: %q, %v", got, err)
	}
}

// TestRestoreAgain: a second restore of a snapshot reuses no UID or UIDVALIDITY that
// the first restored cluster assigned in a day of work.
func TestRestoreAgain(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	k.deliver(1000, anna)
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pull(st)
	testkit.NoError(t, err)
	box, err := anna.Mailbox(lookup.Inbox)
	testkit.NoError(t, err)
	next := func(age time.Duration) (state.MailboxRow, uint32) {
		k.of = time.Now().Add(-age)
		rd := k.restore(k.source(st, "latest")).mails[anna.Group()].Read()
		b, _, err := rd.Mailbox(anna.ID(), box.ID)
		a, _, aerr := rd.Account(anna.ID())
		testkit.NoError(t, errors.Join(err, aerr, rd.Close()))
		return b, a.NextValidity
	}
	first, validity := next(time.Hour)
	again, further := next(25 * time.Hour)
	if again.UIDNext < first.UIDNext+100_000 || again.HighestModSeq < first.HighestModSeq+100_000 || further < validity+10_000 {
		t.Errorf("first %+v, %d, again %+v, %d", first, validity, again, further)
	}
	if old, _ := next(20 * 365 * 24 * time.Hour); old.UIDNext < again.UIDNext {
		t.Errorf("after twenty years: %+v", old)
	}
}

// TestRestoreGone: everything is restored except messages expunged during the pull.
func TestRestoreGone(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(1000, anna)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pullMeanwhile(st, func() { k.expunge(anna, mailstore.Range{First: 2, Last: 3}) })
	testkit.NoError(t, err)
	r := k.restore(k.source(st, "latest"))
	if r.sum.Expunged != 2 || r.sum.Lost != 0 {
		t.Errorf("%+v", r.sum)
	}
	var uids []string
	for key := range rows(t, r.mails[anna.Group()]) {
		uids = append(uids, key[strings.LastIndex(key, "/")+1:])
	}
	if slices.Sort(uids); !slices.Equal(uids, []string{"1", "4", "5"}) {
		t.Errorf("UIDs %v", uids)
	}
}

// TestRestoreGoneSuspended: an account that was suspended in the snapshot, and has
// lost messages while it was pulled, does not stop the restore.
func TestRestoreGoneSuspended(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 3 {
		k.deliver(1000, anna)
	}
	testkit.NoError(t, k.Commit.SuspendAccount(context.Background(), anna.ID()))
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pullMeanwhile(st, func() {
		testkit.NoError(t, k.Commit.ResumeAccount(context.Background(), anna.ID()))
		k.expunge(anna, mailstore.Range{First: 2, Last: 2})
	})
	testkit.NoError(t, err)
	r := k.restore(k.source(st, "latest"))
	m := r.mails[anna.Group()]
	if r.sum.Expunged != 1 || len(rows(t, m)) != 2 {
		t.Errorf("%+v", r.sum)
	}
	rd := m.Read()
	row, _, err := rd.Account(anna.ID())
	testkit.NoError(t, errors.Join(err, rd.Close()))
	if !row.Frozen {
		t.Error("the account is not suspended any more")
	}
}

// deaf is a storage that does not notice when its caller is interrupted.
type deaf struct{ repo.Storage }

func (d deaf) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	return d.Storage.Read(context.WithoutCancel(ctx), name, off, n)
}

// TestRestoreInterrupted: a restore that is interrupted is never taken for whole.
func TestRestoreInterrupted(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(1000, anna)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pull(st)
	testkit.NoError(t, err)
	src := k.source(deaf{st}, "latest")
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	for i, g := range src.Groups() {
		if cluster.GroupID(g.Group) != anna.Group() {
			continue
		}
		n := 0
		_, err := src.Bodies(ctx, i, nil, func(cluster.BodyID, []byte) error { n++; return nil }, func(int64) {})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%d bodies put, and %v", n, err)
		}
	}
}

// TestRestoreDamaged: lost bodies are reported and the rest is restored. Lost metadata
// fails the restore.
func TestRestoreDamaged(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(1000, anna)
	}
	dir := t.TempDir()
	st := repo.NewDir(vfs.Default, dir)
	_, err := k.pull(st)
	testkit.NoError(t, err)
	// One bit of each of two bodies, then one of the metadata.
	m, _ := k.MailState(anna.Group())
	var ids []repo.ID
	testkit.NoError(t, m.LiveBodies(func(r cluster.BodyRef) error { ids = append(ids, repo.ID(r.ID)); return nil }))
	src := k.source(st, "latest")
	for _, id := range ids[:2] {
		testkit.NoError(t, src.Repo.SelectBodies(t.Context(), []repo.Body{{ID: id}}))
		flip(t, dir, src.Repo, repo.KindBody, id)
	}
	r := k.restore(k.source(st, "latest"))
	if r.sum.Lost != 2 || len(rows(t, r.mails[anna.Group()])) != 5 {
		t.Errorf("%+v", r.sum)
	}
	rd, err := restore.NewReader(context.Background(), k.source(st, "latest"), t.TempDir(), func(int, int) {})
	testkit.NoError(t, err)
	a, err := rd.Account(context.Background(), "anna@example.se")
	testkit.NoError(t, err)
	n, lost := 0, 0
	err = rd.Messages(context.Background(), a, "", mailstore.Range{First: 1, Last: 1<<32 - 1}, func(*restore.Message) error { n++; return nil }, func(mailstore.UID) { lost++ })
	testkit.NoError(t, errors.Join(err, rd.Close()))
	if n != 3 || lost != 2 {
		t.Errorf("%d messages read, %d lost", n, lost)
	}
	flip(t, dir, src.Repo, repo.KindSealed, repo.IDs(src.Snap.Parts[0].Chunks)[0])
	bad := k.source(st, "latest")
	db, err := machine.Open(vfs.NewMem(), "x", machine.Options{})
	testkit.NoError(t, err)
	d, err := directory.Open(db)
	testkit.NoError(t, err)
	if err := bad.Install(context.Background(), 0, d, func(int, int) {}); !errors.Is(err, repo.ErrDamaged) {
		t.Errorf("got %v", err)
	}
	testkit.NoError(t, errors.Join(d.Close(), db.Close()))
}

// flip changes one bit of an object where it lies.
func flip(t testing.TB, dir string, r *repo.Repo, kind repo.Kind, id repo.ID) {
	t.Helper()
	b, err := r.Get(context.Background(), kind, id)
	testkit.NoError(t, err)
	es, err := os.ReadDir(filepath.Join(dir, "packs"))
	testkit.NoError(t, err)
	for _, e := range es {
		path := filepath.Join(dir, "packs", e.Name())
		pack, err := os.ReadFile(path)
		testkit.NoError(t, err)
		if at := strings.Index(string(pack), string(b)); at >= 0 {
			pack[at+len(b)/2] ^= 4
			testkit.NoError(t, os.WriteFile(path, pack, 0o600))
			return
		}
	}
	t.Fatal("the object is in no pack")
}

// TestReader: messages come out of a snapshot byte for byte, of all mailboxes,
// of one, one alone.
func TestReader(t *testing.T) {
	k := newKit(t)
	anna, bo := k.Account("anna@example.se", "password one"), k.Account("bo@example.se", "password two")
	var want []string
	for i := range 6 {
		raw := fmt.Sprintf("Subject: message %d and more\r\n\r\nbody %d\r\n", i, i)
		want = append(want, raw)
		k.deliverRaw(raw, anna)
	}
	k.deliver(3000, bo)
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pull(st)
	testkit.NoError(t, err)
	dir := t.TempDir()
	r, err := restore.NewReader(context.Background(), k.source(st, "latest"), dir, func(int, int) {})
	testkit.NoError(t, err)
	ctx := context.Background()
	a, err := r.Account(ctx, "Anna@EXAMPLE.se")
	testkit.NoError(t, err)
	read := func(box string, uid mailstore.UID) (got []string) {
		uids := mailstore.Range{First: uid, Last: uid}
		if uid == 0 {
			uids = mailstore.Range{First: 1, Last: 1<<32 - 1}
		}
		err := r.Messages(ctx, a, box, uids, func(m *restore.Message) error {
			got = append(got, string(m.Raw))
			if m.Mailbox != lookup.Inbox || m.InternalDate.UnixMilli() != 1700000000000 {
				t.Errorf("in %s of %s", m.Mailbox, m.InternalDate)
			}
			return nil
		}, func(uid mailstore.UID) { t.Errorf("%d is lost", uid) })
		testkit.NoError(t, err)
		return got
	}
	if got := read("", 0); !slices.Equal(got, want) {
		t.Errorf("all: %q", got)
	}
	if got := read("INBOX", 3); !slices.Equal(got, want[2:3]) {
		t.Errorf("one: %q", got)
	}
	if got := read("Sent", 0); len(got) != 0 {
		t.Errorf("Sent: %q", got)
	}
	if err := r.Messages(ctx, a, "Nowhere", mailstore.Range{First: 1, Last: 9}, nil, nil); !errors.Is(err, mailstore.ErrNoMailbox) {
		t.Errorf("got %v", err)
	}
	if _, err := r.Account(ctx, "nobody@example.se"); !errors.Is(err, mailstore.ErrNoAddress) {
		t.Errorf("got %v", err)
	}
	// What it keeps on the disk meanwhile is noise.
	testkit.NoError(t, filepath.WalkDir(dir, func(p string, e os.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(p)
		if errors.Is(err, os.ErrNotExist) {
			return nil // the open database has removed it since the listing
		}
		if err == nil && strings.Contains(string(b), "example.se") {
			t.Errorf("%s shows an address", p)
		}
		return err
	}))
	testkit.NoError(t, r.Close())
}

func TestForeign(t *testing.T) {
	k := newKit(t)
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pull(st)
	testkit.NoError(t, err)
	r, err := repo.Open(context.Background(), st, repo.ByGroup)
	testkit.NoError(t, err)
	s, err := r.Find(context.Background(), "latest")
	testkit.NoError(t, err)
	other, err := age.GenerateX25519Identity()
	testkit.NoError(t, err)
	if _, err := restore.Open(context.Background(), r, s, []age.Identity{other}, k.ca); !errors.Is(err, restore.ErrIdentity) {
		t.Errorf("another identity: %v", err)
	}
	if _, err := restore.Open(context.Background(), r, s, []age.Identity{k.id}, [32]byte{1}); !errors.Is(err, restore.ErrForeign) {
		t.Errorf("another CA: %v", err)
	}
}
