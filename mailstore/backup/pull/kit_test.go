package pull_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/source"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/storetest"
)

// kit is a mail store that gives backups over loopback.
type kit struct {
	*storetest.Stack
	t      testing.TB
	rng    *rand.Rand
	server *source.Server
	addr   string
	spki   []byte
	ca     [32]byte
	id     *age.X25519Identity
	n      int // messages

	// cut, if above zero, is after how many bytes of answers a connection
	// breaks.
	cut atomic.Int64
	// broken bodies are not found on this node.
	hide sync.Map
	// behind is set while this node has not heard of the newest messages.
	behind atomic.Bool
	// pin, if there is one, is called once, while a snapshot begins.
	pin func()
	// beforeView, if there is one, is called each time before a group is pinned.
	beforeView func()
	// audit, if there is one, is called for each call of a puller.
	audit func()
	// of is the time that is restored; zero: now.
	of time.Time
	// members is what the node says of its cluster.
	members wire.Members
}

// lateGroups returns each group as a late one.
type lateGroups struct{ *kit }

func (l lateGroups) Group(id cluster.GroupID) (cluster.Group, bool) {
	g, ok := l.kit.Group(id)
	return late{g, l.kit}, ok
}

// late is a group whose state catches up when it is waited for.
type late struct {
	cluster.Group
	k *kit
}

func (l late) ReadIndex(ctx context.Context) error {
	l.k.behind.Store(false)
	if pin := l.k.pin; pin != nil {
		l.k.pin = nil
		pin()
	}
	return l.Group.ReadIndex(ctx)
}

func newKit(t testing.TB) *kit {
	t.Helper()
	stack := storetest.NewWith(t, storetest.Options{Level: 1}) // a restore must raise the level
	k := &kit{Stack: stack, t: t, rng: rand.New(rand.NewPCG(1, uint64(len(t.Name())))), addr: "node"}
	var err error
	k.id, err = age.GenerateX25519Identity()
	testkit.NoError(t, err)
	node := cluster.NodeID{0xaa, 1}
	ca, err := pki.NewCA(clusterID, time.Now())
	testkit.NoError(t, err)
	key, err := pki.NewKey()
	testkit.NoError(t, err)
	csr, err := pki.NewCSR(key)
	testkit.NoError(t, err)
	cert, err := ca.Sign(csr, node.String(), time.Hour, time.Now())
	testkit.NoError(t, err)
	der, err := pki.MarshalKey(key)
	testkit.NoError(t, err)
	testkit.NoError(t, k.Ring.SetIdentity(der, cert))
	k.ca = pki.Fingerprint(ca.Cert().Raw)
	k.server = source.New(source.Config{
		Cluster: clusterID, Node: node, CACert: ca.Cert().Raw, Ring: k.Ring, Groups: lateGroups{k},
		Machine: func(g cluster.GroupID) (source.Machine, bool) {
			if k.beforeView != nil {
				k.beforeView()
			}
			if g == cluster.Directory {
				return k.Directory(), true
			}
			return k.MailState(g)
		},
		Bodies: bodies{k}, FindBody: func(g cluster.GroupID, id cluster.BodyID) (b state.Body, found bool, err error) {
			m, ok := k.MailState(g)
			if !ok {
				return b, false, cluster.ErrStopped
			}
			if k.behind.Load() {
				return b, false, nil
			}
			return m.Body(id)
		},
		Entries: func(ctx context.Context, g cluster.GroupID, from, to uint64, fn func(*cluster.Entry) error) error {
			return k.Solo(g).Entries(ctx, from, to, fn)
		},
		Members: func() wire.Members { return k.members },
		Audit: func(context.Context, string, bool) error {
			if k.audit != nil {
				k.audit()
			}
			return nil
		},
		Directory: k.Directory(), Log: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(func() {
		if err := k.server.Close(); err != nil {
			t.Error(err)
		}
	})
	_, k.spki, err = pki.NewGuestKey()
	testkit.NoError(t, err)
	k.grants(grant.BackupGrant{Name: "outside", Key: k.spki, Recipients: []string{k.id.Recipient().String()}})
	return k
}

func (k *kit) grants(list ...grant.BackupGrant) {
	k.t.Helper()
	testkit.NoError(k.t, commit.SetRecord(context.Background(), k.Commit, grant.Record, list))
}

// bodies hides some.
type bodies struct{ k *kit }

func (b bodies) Open(g cluster.GroupID, id cluster.BodyID) (*body.Handle, error) {
	if _, hidden := b.k.hide.Load(id); hidden {
		return nil, cluster.ErrNotHere
	}
	return b.k.Bodies.Open(g, id)
}

func (b bodies) Verify(ctx context.Context, g cluster.GroupID, id cluster.BodyID) error {
	return b.k.Bodies.Verify(ctx, g, id)
}

func (b bodies) Download(ctx context.Context, g cluster.GroupID, id cluster.BodyID) ([]byte, error) {
	return b.k.Offload.Download(ctx, g, id)
}

func (bodies) Complete(cluster.GroupID) bool { return true }

// conn counts bytes and fails on demand.
type conn struct {
	net.Conn
	k     *kit
	moved atomic.Int64
}

func (c *conn) Moved() int64 { return c.moved.Load() }

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.moved.Add(int64(n))
	if c.k.cut.Load() > 0 && c.k.cut.Add(-int64(n)) <= 0 {
		c.k.cut.Store(1) // every connection from now on, at once
		return 0, errors.Join(io.ErrUnexpectedEOF, c.Conn.Close())
	}
	return n, err
}

func (c *conn) Write(b []byte) (int, error) {
	c.moved.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func (k *kit) dial(ctx context.Context, _ string) (pull.Conn, error) {
	here, there := net.Pipe()
	go k.server.Serve(context.WithoutCancel(ctx), there, k.spki)
	return &conn{Conn: here, k: k}, nil
}

func (k *kit) pull(st repo.Storage) (*pull.Result, error) {
	return k.pullWith(st, func(*pull.Options) {})
}

func (k *kit) pullWith(st repo.Storage, change func(*pull.Options)) (*pull.Result, error) {
	o := pull.Options{
		Storage: st, Dial: k.dial, Nodes: []string{k.addr}, CA: k.ca, Secret: []byte("key"), OnProgress: func(pull.Progress) {},
		Log: slog.New(slog.DiscardHandler), Attempts: 1, Pause: time.Millisecond,
	}
	change(&o)
	return pull.Pull(context.Background(), o)
}

// pullMeanwhile pulls and does something when the bodies are about to come.
func (k *kit) pullMeanwhile(st repo.Storage, do func()) (*pull.Result, error) {
	do = sync.OnceFunc(do)
	return k.pullWith(st, func(o *pull.Options) {
		o.OnProgress = func(p pull.Progress) {
			if p.Stage == "bodies" {
				do()
			}
		}
	})
}

// deliver stores a message of random text.
func (k *kit) deliver(size int, to ...*lookup.Account) {
	k.t.Helper()
	k.n++
	text := make([]byte, size)
	for i := range text {
		text[i] = 'a' + byte(k.rng.IntN(26))
	}
	k.deliverRaw(fmt.Sprintf("Subject: message %d\r\nMessage-ID: <%d@example.org>\r\n\r\n%s\r\n", k.n, k.n, text), to...)
}

func (k *kit) deliverRaw(raw string, to ...*lookup.Account) {
	k.t.Helper()
	m := &commit.Message{Raw: []byte(raw), HeaderLen: strings.Index(raw, "\r\n\r\n") + 4, Summary: []byte("summary of " + raw[:20]), MessageID: fmt.Sprintf("%d@example.org", k.n)}
	var rs []commit.Recipient
	for _, a := range to {
		rs = append(rs, commit.Recipient{Account: a.ID(), Placement: commit.Placement{InternalDate: time.UnixMilli(1700000000000)}})
	}
	for _, err := range k.Commit.Deliver(context.Background(), commit.NewOp(), m, rs) {
		testkit.NoError(k.t, err)
	}
}

func (k *kit) check(st repo.Storage) *repo.Verified {
	k.t.Helper()
	r, err := repo.Open(context.Background(), st, repo.ByGroup)
	testkit.NoError(k.t, err)
	v, err := r.Verify(context.Background(), true, func(int64, int64) {})
	testkit.NoError(k.t, err)
	if len(v.Problems) > 0 || len(v.Incomplete) > 0 {
		k.t.Fatalf("the repository: %+v", v)
	}
	return v
}

// pulledOnce returns a cluster with a message, of which one snapshot was pulled, and
// whose logs the next one brings.
func pulledOnce(t *testing.T) (*kit, *lookup.Account, repo.Storage) {
	t.Helper()
	k := newKit(t)
	k.keepLogs(true)
	anna := k.Account("anna@example.se", "password one")
	k.deliver(300, anna)
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	return k, anna, st
}
