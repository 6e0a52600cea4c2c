package pull_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/zstd"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const clusterID = "0123456789abcdef.1"

// TestPull: the first pull fetches everything, later ones only new data.
func TestPull(t *testing.T) {
	k := newKit(t)
	anna, bo := k.Account("anna@example.se", "password one"), k.Account("bo@example.se", "password two")
	for range 400 {
		k.deliver(200+k.rng.IntN(3000), anna)
	}
	k.deliver(900_000, anna, bo)
	st := repo.NewDir(vfs.NewMem(), "r")
	first, err := k.pull(st)
	testkit.NoError(t, err)
	if first.Bodies != 401 || first.Gone != 0 {
		t.Fatalf("first: %+v", first)
	}
	again, err := k.pull(st)
	testkit.NoError(t, err)
	if again.Bodies != 0 || again.Moved > 100_000 {
		t.Fatalf("nothing new: %+v", again)
	}
	for range 10 {
		k.deliver(10_000, bo)
	}
	next, err := k.pull(st)
	testkit.NoError(t, err)
	if next.Bodies != 10 {
		t.Fatalf("next: %+v", next)
	}
	if all := next.New + next.Sealed + next.Lists; float64(next.Moved) > 1.1*float64(all) {
		t.Errorf("%d bytes moved for %d of mail and metadata", next.Moved, all)
	}
	if next.Sealed > first.Sealed {
		t.Errorf("metadata: %d bytes came for ten messages, %d for all before", next.Sealed, first.Sealed)
	}
	if v := k.check(st); v.Snapshots != 3 {
		t.Fatalf("%+v", v)
	}
	st2 := k.server.Stats()
	if st2.Sessions != 3 || st2.Finished != 3 || st2.Bodies != 411 {
		t.Errorf("%+v", st2)
	}
}

// TestCut breaks the line at random points fifty times: the repository is
// always valid, and the next pull goes on.
func TestCut(t *testing.T) {
	testkit.MarkSlow(t)
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 120 {
		k.deliver(5000+k.rng.IntN(60_000), anna)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	failed, moved := 0, int64(0)
	for failed < 50 {
		k.cut.Store(1 + k.rng.Int64N(600_000))
		res, err := k.pull(st)
		if err == nil {
			moved += res.New
			// All is here: more mail, and on with it.
			for range 20 {
				k.deliver(5000+k.rng.IntN(60_000), anna)
			}
		} else {
			failed++
		}
		if _, err := repo.Open(context.Background(), st); err == nil {
			k.check(st)
		}
	}
	k.cut.Store(0)
	res, err := k.pull(st)
	testkit.NoError(t, err)
	v := k.check(st)
	t.Logf("%d snapshots; the last brought %d bodies", v.Snapshots, res.Bodies)
	// Data received before a break was kept, so few bodies were sent twice.
	if given := k.server.Stats().Bodies; given > uint64(k.n)+uint64(failed)*20 {
		t.Errorf("%d bodies given for %d messages", given, k.n)
	}
}

// TestNotHere: a pull completes its snapshot only once every body is available.
func TestNotHere(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(1000, anna)
	}
	m, _ := k.MailState(anna.Group())
	var some cluster.BodyID
	testkit.NoError(t, m.LiveBodies(func(r cluster.BodyRef) error { some = r.ID; return nil }))
	k.hide.Store(some, true)
	st := repo.NewDir(vfs.NewMem(), "r")
	if _, err := k.pull(st); !errors.Is(err, pull.ErrIncomplete) {
		t.Fatalf("got %v", err)
	}
	if v := k.check(st); v.Snapshots != 0 {
		t.Fatalf("%+v", v)
	}
	k.hide.Delete(some)
	res, err := k.pull(st)
	testkit.NoError(t, err)
	if res.Bodies != 1 {
		t.Fatalf("%+v", res)
	}
}

// mute is a connection that breaks when a call is made that fails.
type mute struct {
	pull.Conn
	fails func(call []byte) bool
}

func (m *mute) Write(b []byte) (int, error) {
	if m.fails(b) {
		return 0, errors.Join(io.ErrUnexpectedEOF, m.Close())
	}
	return m.Conn.Write(b)
}

// TestGivesUp: repeated data is not progress, so a pull that always breaks at the same
// place gives up.
func TestGivesUp(t *testing.T) {
	k := newKit(t)
	k.deliver(1000, k.Account("anna@example.se", "password one"))
	k.audit = func() { // it is written down in the directory
		testkit.NoError(t, commit.ChangeRecord(context.Background(), k.Commit, "log", func(s *string) error { *s += "x"; return nil }))
	}
	const enough = 100
	var tries atomic.Int64
	_, err := k.pullWith(repo.NewDir(vfs.NewMem(), "r"), func(o *pull.Options) {
		o.Attempts = 4
		o.Dial = func(ctx context.Context, addr string) (pull.Conn, error) {
			c, err := k.dial(ctx, addr)
			return &mute{c, func(call []byte) bool {
				return bytes.HasPrefix(call, []byte("POST /v1/finish")) && tries.Add(1) < enough
			}}, err
		}
	})
	if !errors.Is(err, wire.ErrStream) || tries.Load() >= enough {
		t.Fatalf("%d tries: %v", tries.Load(), err)
	}
}

// TestRevoked: a revoked credential ends a pull, also one under way.
func TestRevoked(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(1000, anna)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	if _, err := k.pullWith(st, func(o *pull.Options) {
		o.OnProgress = func(p pull.Progress) {
			if p.Stage == "bodies" {
				k.grants()
			}
		}
	}); !errors.Is(err, grant.ErrRefused) {
		t.Fatalf("under way: %v", err)
	}
	if _, err := k.pull(st); !errors.Is(err, grant.ErrRefused) {
		t.Fatalf("the next: %v", err)
	}
	if k.server.Stats().Refused == 0 {
		t.Error("refusals are not counted")
	}
}

// TestNoMajority: an isolated node serves no backup, because it might lack
// acknowledged changes.
func TestNoMajority(t *testing.T) {
	testkit.MarkSlow(t)
	k := newKit(t)
	k.Unavailable(true)
	defer k.Unavailable(false)
	if _, err := k.pull(repo.NewDir(vfs.NewMem(), "r")); !errors.Is(err, cluster.ErrUnavailable) {
		t.Fatalf("got %v", err)
	}
}

// TestRecipients: a grant with another recipient brings the metadata again, so
// that each can read the whole.
func TestRecipients(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	k.deliver(1000, anna)
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pull(st)
	testkit.NoError(t, err)
	other, err := age.GenerateX25519Identity()
	testkit.NoError(t, err)
	k.grants(grant.BackupGrant{Name: "outside", Key: k.spki, Recipients: []string{other.Recipient().String()}})
	res, err := k.pull(st)
	testkit.NoError(t, err)
	r, err := repo.Open(context.Background(), st)
	testkit.NoError(t, err)
	if _, err := audit.ParseHead(res.Snapshot.Core.Audit); err != nil {
		t.Errorf("the snapshot has no head of the audit log: %v", err)
	}
	head, err := r.Get(context.Background(), repo.KindSealed, res.Snapshot.Core.Head)
	testkit.NoError(t, err)
	o, err := wire.NewOpener([]age.Identity{other}, head)
	testkit.NoError(t, err)
	for i, p := range res.Snapshot.Parts {
		for _, id := range repo.IDs(p.Chunks) {
			b, err := r.Get(context.Background(), repo.KindSealed, id)
			testkit.NoError(t, err)
			g := res.Snapshot.Core.Groups[i].Group
			_, err = o.Chunk(g, id, b)
			testkit.NoError(t, err)
			if _, err := o.Chunk(g+1, id, b); !errors.Is(err, wire.ErrSealed) {
				t.Fatal("taken for another group's")
			}
			if _, err := o.Chunk(g, res.Snapshot.Core.Head, b); !errors.Is(err, wire.ErrSealed) {
				t.Fatal("taken for another piece")
			}
		}
	}
	if _, err := wire.NewOpener([]age.Identity{k.id}, head); err == nil {
		t.Fatal("the old identity opens what is sealed to the new one")
	}
	if res.Bodies != 0 {
		t.Errorf("%d bodies came again", res.Bodies)
	}
}

// TestNoise: a stolen repository shows nothing of what the mail store holds.
func TestNoise(t *testing.T) {
	k := newKit(t)
	canary := make([]byte, 4096) // stored raw if nothing seals it
	for i := range canary {
		canary[i] = byte(1 + k.rng.IntN(255))
	}
	anna := k.Account("anna.canaryaddress@canarydomain.se", "canary password")
	_, err := k.Commit.Create(context.Background(), anna, "CanaryMailbox", 0)
	testkit.NoError(t, err)
	k.deliverRaw("Subject: CanarySubject\r\n\r\nCanaryBody "+string(canary)+"\r\n", anna)
	box, err := anna.Mailbox(lookup.Inbox)
	testkit.NoError(t, err)
	_, err = k.Commit.Store(context.Background(), anna, box.ID, []mailstore.Range{{First: 1, Last: 1}},
		commit.FlagChange{Mode: commit.Add, Keywords: []string{"$CanaryKeyword"}})
	testkit.NoError(t, err)
	dir := t.TempDir()
	res, err := k.pull(repo.NewDir(vfs.Default, dir))
	testkit.NoError(t, err)
	index, _ := k.Ring.IndexKey()
	roots := k.Ring.Roots()
	root := roots[k.Ring.CurrentRoot()]
	secrets := [][]byte{canary[:64], index[:], root[:]}
	for _, s := range []string{"canaryaddress", "canarydomain", "CanaryMailbox", "CanarySubject", "CanaryBody", "CanaryKeyword"} {
		secrets = append(secrets, []byte(s))
	}
	scan := func(dir string) (found []string) {
		testkit.NoError(t, filepath.WalkDir(dir, func(p string, d os.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			b, err := os.ReadFile(p)
			if err != nil {
				return err
			}
			for _, text := range append(unpacked(b), b) {
				for _, s := range secrets {
					if bytes.Contains(bytes.ToLower(text), bytes.ToLower(s)) {
						found = append(found, fmt.Sprintf("%s: %q", d.Name(), s[:min(16, len(s))]))
					}
				}
			}
			return nil
		}))
		return found
	}
	if found := scan(dir); len(found) > 0 {
		t.Fatalf("found: %v", found)
	}
	// With the identity, and the same eyes, it is all there.
	open := t.TempDir()
	r, err := repo.Open(context.Background(), repo.NewDir(vfs.Default, dir))
	testkit.NoError(t, err)
	head, err := r.Get(context.Background(), repo.KindSealed, res.Snapshot.Core.Head)
	testkit.NoError(t, err)
	o, err := wire.NewOpener([]age.Identity{k.id}, head)
	testkit.NoError(t, err)
	if !bytes.Equal(o.Head.Index, index[:]) || !bytes.Equal(o.Head.Roots[o.Head.Current], root[:]) {
		t.Fatal("the head has other keys")
	}
	testkit.NoError(t, os.WriteFile(filepath.Join(open, "x"), o.Head.Index, 0o600))
	if len(scan(open)) == 0 {
		t.Fatal("the scan sees nothing at all")
	}
}

// unpacked tries zstd at every place where it may begin.
func unpacked(b []byte) (out [][]byte) {
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(16<<20))
	if err != nil {
		panic(err)
	}
	defer d.Close()
	magic := []byte{0x28, 0xb5, 0x2f, 0xfd}
	for at := 0; ; at++ {
		i := bytes.Index(b[at:], magic)
		if i < 0 {
			return out
		}
		at += i
		text, _ := d.DecodeAll(b[at:], nil)
		out = append(out, text)
	}
}

// TestCredential: what a puller shows is the key that was granted.
func TestCredential(t *testing.T) {
	key, spki, err := pki.NewGuestKey()
	testkit.NoError(t, err)
	c := &grant.Credential{Version: 1, Name: "outside", CA: strings.Repeat("ab", 32), Nodes: []string{"a:1"}, Key: key}
	b, err := c.Encode()
	testkit.NoError(t, err)
	d, err := grant.ParseCredential(b)
	testkit.NoError(t, err)
	var cert *tls.Certificate
	cert, err = d.Certificate(time.Now())
	testkit.NoError(t, err)
	leaf, err := parseLeaf(cert)
	if err != nil || !bytes.Equal(leaf, spki) {
		t.Fatalf("another key: %v", err)
	}
	for _, bad := range [][]byte{nil, []byte("{}"), bytes.Replace(b, []byte("abab"), []byte("xyzw"), 1)} {
		if _, err := grant.ParseCredential(bad); !errors.Is(err, grant.ErrFile) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func parseLeaf(c *tls.Certificate) ([]byte, error) {
	l, err := x509.ParseCertificate(c.Certificate[0])
	if err != nil {
		return nil, err
	}
	return l.RawSubjectPublicKeyInfo, nil
}
