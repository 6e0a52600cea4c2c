package rekey

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

const clusterID = "0011.1"

// world is a few nodes with a directory each, which all apply one log.
type world struct {
	t      *testing.T
	mu     sync.Mutex
	log    []cluster.Entry
	nodes  []*fakeNode
	leader int
	// fail is asked before and after each proposal is committed.
	fail func(c *pb.Command, committed bool) error
}

// fakeNode is one node: Groups, Group and Peers of its Keeper.
type fakeNode struct {
	cluster.Groups // a Keeper calls only Group
	w              *world
	n              int
	id             cluster.NodeID
	ring           *keyring.Ring
	file           string
	dir            *directory.Machine
	keeper         *Keeper
	handler        cluster.Handler
	applied        int
	down           bool
	behind         bool // applies nothing
}

func newWorld(t *testing.T, nodes int) *world {
	w := &world{t: t}
	var roots map[keyring.Epoch][keyring.KeySize]byte
	var index [keyring.KeySize]byte
	for i := range nodes {
		n := &fakeNode{w: w, n: i, id: cluster.NodeID{byte(i + 1)}, file: filepath.Join(t.TempDir(), "keyring")}
		testkit.NoError(t, keyring.CreateFileKey(n.file+".key"))
		ring, err := keyring.Create(n.file, keyring.FileSource{Path: n.file + ".key"})
		testkit.NoError(t, err)
		n.ring = ring
		if i == 0 {
			_, err = ring.NewRoot()
			testkit.NoError(t, err)
			roots = ring.Roots()
			index, _ = ring.IndexKey()
		} else {
			testkit.NoError(t, ring.AddRoot(1, roots[1]))
			testkit.NoError(t, ring.SetIndexKey(index))
		}
		db, err := machine.Open(vfs.NewMem(), "state", machine.Options{CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
		testkit.NoError(t, err)
		n.dir, err = directory.Open(db)
		testkit.NoError(t, err)
		t.Cleanup(func() {
			ps, err := n.dir.Check(context.Background())
			if err != nil || len(ps) > 0 {
				t.Errorf("node %d: check: %v, %v", n.n, ps, err)
			}
			if err := errors.Join(n.dir.Close(), db.Close()); err != nil {
				t.Error(err)
			}
		})
		w.nodes = append(w.nodes, n)
		n.start()
	}
	for _, n := range w.nodes {
		testkit.NoError(t, n.keeper.Members.Propose(t.Context(), &pb.Command{Op: &pb.Command_PutNode{PutNode: &pb.PutNode{
			Id: n.id[:], Name: fmt.Sprintf("n%d", n.n), Address: "192.0.2.1:1", PublicKey: []byte{byte(n.n)}, Level: 1, ExpectNew: true,
		}}}))
	}
	return w
}

// start restarts the node from its disk.
func (n *fakeNode) start() {
	n.keeper = New(Config{
		Self: n.id, Cluster: clusterID, Begun: time.Unix(1_700_000_000, 0), Ring: n.ring, Members: members.New(n, n.dir), Peers: n,
		Groups: n, Local: func() Local { return Local{Source: "file"} },
		Log: slog.New(slog.DiscardHandler),
	})
}

func (n *fakeNode) Group(cluster.GroupID) (cluster.Group, bool) { return n, true }
func (n *fakeNode) ID() cluster.GroupID                         { return cluster.Directory }
func (n *fakeNode) Leader() (cluster.NodeID, bool)              { return n.w.nodes[n.w.leader].id, true }
func (n *fakeNode) IsLeader() bool                              { return n.w.leader == n.n }
func (n *fakeNode) WaitApplied(context.Context, uint64) error   { return nil }
func (n *fakeNode) Self() cluster.NodeID                        { return n.id }
func (n *fakeNode) Handle(_ cluster.Method, h cluster.Handler)  { n.handler = h }
func (n *fakeNode) ReadIndex(context.Context) error {
	if n.behind {
		return cluster.ErrUnavailable
	}
	return nil
}

func (n *fakeNode) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	for _, o := range n.w.nodes {
		if o.id == to && !o.down {
			return o.handler(ctx, n.id, bytes.Join(req, nil))
		}
	}
	return nil, cluster.ErrUnavailable
}

func (n *fakeNode) Propose(_ context.Context, p cluster.Proposal) (cluster.Outcome, error) {
	w := n.w
	w.mu.Lock()
	defer w.mu.Unlock()
	c, err := command.Decode(p.Command)
	if err != nil {
		return cluster.Outcome{}, err
	}
	if w.fail != nil {
		if err := w.fail(c, false); err != nil {
			return cluster.Outcome{}, err
		}
	}
	i := uint64(len(w.log) + 1)
	w.log = append(w.log, cluster.Entry{Index: i, Term: 1, Kind: cluster.KindCommand, Time: 1_800_000_000_000 + i, First: p.First, Op: p.Op, Command: p.Command})
	var out cluster.Outcome
	for _, o := range w.nodes {
		if v := o.catchUp(); o == n {
			out = cluster.Outcome{Index: i, Value: v}
		}
	}
	if w.fail != nil {
		if err := w.fail(c, true); err != nil {
			return cluster.Outcome{}, err
		}
	}
	return out, nil
}

// catchUp applies the committed entries and returns the last result.
func (n *fakeNode) catchUp() []byte {
	if n.behind || n.applied == len(n.w.log) {
		return nil
	}
	rs, err := n.dir.Apply(n.w.log[n.applied:])
	testkit.NoError(n.w.t, err)
	n.applied = len(n.w.log)
	return rs[len(rs)-1].Value
}

// fill puts one of everything that is sealed under a root key into the directory,
// through a node, and returns how to read it all back.
func (w *world) fill(n *fakeNode, accounts int) (check func(*fakeNode)) {
	w.t.Helper()
	keys := map[uint64][16]byte{}
	base := uint64(len(w.log)) << 16
	for i := range accounts {
		id := base + uint64(i) + 1
		a, err := keyring.NewAccount(id)
		testkit.NoError(w.t, err)
		wrapped, err := n.ring.WrapAccount(a)
		testkit.NoError(w.t, err)
		keys[id] = a.Hash(keyring.KindAddress, nil)
		h := a.Hash(keyring.KindAddress, []byte("address"))
		testkit.NoError(w.t, n.keeper.Members.Propose(w.t.Context(), &pb.Command{Op: &pb.Command_AddAccount{AddAccount: &pb.AddAccount{
			Id: id, Group: 1, WrappedKeys: wrapped, Address: &pb.Name{Hash: h[:]}, Credential: &pb.Credential{Id: make([]byte, 16), Verifier: []byte("v")},
		}}}))
	}
	domain := bytes.Repeat([]byte{7}, 16)
	seal := func(kind keyring.Kind, object []byte) []byte {
		b, err := n.ring.SealRoot(kind, object, []byte("plain"))
		testkit.NoError(w.t, err)
		return b
	}
	const record = "a name that the program does not know"
	token := []byte{1, 2, 3, 4, 5, 6, 7, byte(base >> 16)}
	for _, c := range []*pb.Command{
		{Op: &pb.Command_PutDomain{PutDomain: &pb.PutDomain{Domain: &pb.Name{Hash: domain, Sealed: seal(keyring.KindDomain, domain)}}}},
		{Op: &pb.Command_PutToken{PutToken: &pb.PutToken{Id: append(bytes.Clone(token), make([]byte, 8)...), Verifier: seal(keyring.KindJoinToken, token), Expires: 1 << 60}}},
		{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: members.RecordCA, Value: seal(keyring.KindCAKey, []byte(clusterID))}}},
		{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: "other", Value: seal(keyring.KindRecord, []byte("other"))}}},
		{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: record, Value: seal(keyring.KindRecord, []byte(record))}}},
	} {
		testkit.NoError(w.t, n.keeper.Members.Propose(w.t.Context(), c))
	}
	return func(n *fakeNode) {
		w.t.Helper()
		rd := n.dir.Read()
		defer rd.Close()
		for id, want := range keys {
			row, ok, err := rd.Account(mailstore.AccountID(id))
			if err != nil || !ok {
				w.t.Fatalf("account %d: %t, %v", id, ok, err)
			}
			a, err := n.ring.UnwrapAccount(id, row.WrappedKeys)
			if err != nil || a.Hash(keyring.KindAddress, nil) != want {
				w.t.Fatalf("node %d can't open account %d: %v", n.n, id, err)
			}
		}
		open := func(kind keyring.Kind, object, sealed []byte) {
			w.t.Helper()
			if b, err := n.ring.OpenRoot(kind, object, sealed); err != nil || string(b) != "plain" {
				w.t.Fatalf("node %d: %v: %q, %v", n.n, kind, b, err)
			}
		}
		d, _, err := rd.Domain(mailstore.Hash(domain))
		testkit.NoError(w.t, err)
		open(keyring.KindDomain, domain, d.Sealed)
		tok, _, err := rd.Token([16]byte(append(bytes.Clone(token), make([]byte, 8)...)))
		testkit.NoError(w.t, err)
		open(keyring.KindJoinToken, token, tok.Verifier)
		s, _, err := rd.ClusterRecord(members.RecordCA)
		testkit.NoError(w.t, err)
		open(keyring.KindCAKey, []byte(clusterID), s.Value)
		s, _, err = rd.ClusterRecord(record)
		testkit.NoError(w.t, err)
		open(keyring.KindRecord, []byte(record), s.Value)
	}
}

// settle steps all nodes until nothing older than a root key is left anywhere.
func (w *world) settle(epoch keyring.Epoch, each func()) {
	w.t.Helper()
	for range 200 {
		done := true
		for _, n := range w.nodes {
			if n.down {
				continue
			}
			if err := n.keeper.Step(w.t.Context()); err != nil && each == nil {
				w.t.Fatal(err)
			}
			roots := n.ring.Roots()
			done = done && len(roots) == 1 && n.ring.CurrentRoot() >= epoch
		}
		if done {
			return
		}
		if each != nil {
			each()
		}
	}
	for _, n := range w.nodes {
		rows, err := n.keeper.readRoots()
		w.t.Logf("node %d: holds %d, current %d, rows %+v, %v", n.n, len(n.ring.Roots()), n.ring.CurrentRoot(), rows, err)
	}
	w.t.Fatal("the change of keys does not end")
}

func TestRotate(t *testing.T) {
	w := newWorld(t, 3)
	check := w.fill(w.nodes[0], 600)
	testkit.NoError(t, w.nodes[0].keeper.Step(t.Context())) // records the first key
	old := w.nodes[0].ring.Roots()[1]

	// A member that is away holds it up, and is named.
	w.nodes[2].down = true
	e, err := w.nodes[1].keeper.Rotate(t.Context())
	if err != nil || e != 2 {
		t.Fatal(e, err)
	}
	if e, err := w.nodes[0].keeper.Rotate(t.Context()); err != nil || e != 2 {
		t.Fatalf("begun twice: %d, %v", e, err)
	}
	for range 10 {
		testkit.NoError(t, w.nodes[1].keeper.Step(t.Context()))
		testkit.NoError(t, w.nodes[0].keeper.Step(t.Context()))
	}
	st, err := w.nodes[0].keeper.Status(t.Context())
	testkit.NoError(t, err)
	if len(st.Roots) != 2 || st.Roots[0].Accounts != 600 || st.Roots[0].Others != 5 || len(st.Roots[1].Waits) != 1 || st.Roots[1].Waits[0] != "n2" {
		t.Fatalf("status %+v", st.Roots)
	}
	if w.nodes[0].ring.CurrentRoot() != 1 {
		t.Fatal("a key is used that not every member holds")
	}
	w.nodes[2].down = false
	w.settle(2, nil)
	for _, n := range w.nodes {
		check(n)
		for _, k := range n.ring.Roots() {
			if k == old {
				t.Errorf("node %d keeps the old root key", n.n)
			}
		}
	}
}

// Records of the maximum size are resealed, although together they exceed one command.
func TestRotateLargeRecords(t *testing.T) {
	w := newWorld(t, 1)
	n := w.nodes[0]
	w.fill(n, 1)
	plain := make([]byte, command.MaxClusterRecord)
	var names []string
	for i := range 12 {
		name := "remote/" + string(rune('a'+i))
		sealed, err := n.ring.SealRoot(keyring.KindRecord, []byte(name), plain)
		testkit.NoError(t, err)
		testkit.NoError(t, n.keeper.Members.Propose(t.Context(), &pb.Command{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: name, Value: sealed}}}))
		names = append(names, name)
	}
	w.fail = func(c *pb.Command, _ bool) error {
		if size := proto.Size(c); size > 512<<10 {
			t.Errorf("a command has %d bytes, more than a group accepts", size)
		}
		return nil
	}
	testkit.NoError(t, n.keeper.Step(t.Context()))
	_, err := n.keeper.Rotate(t.Context())
	testkit.NoError(t, err)
	w.settle(2, nil)
	rd := n.dir.Read()
	defer rd.Close()
	for _, name := range names {
		s, _, err := rd.ClusterRecord(name)
		testkit.NoError(t, err)
		if b, err := n.ring.OpenRoot(keyring.KindRecord, []byte(name), s.Value); err != nil || !bytes.Equal(b, plain) {
			t.Errorf("%s: %d bytes, %v", name, len(b), err)
		}
	}
}

// The leader dies at each proposal in turn, before or after the commit, and another
// node continues.
func TestRotateSurvives(t *testing.T) {
	for k := 1; ; k++ {
		w := newWorld(t, 3)
		check := w.fill(w.nodes[0], 3)
		testkit.NoError(t, w.nodes[0].keeper.Step(t.Context()))
		asked, hit := 0, false
		w.fail = func(*pb.Command, bool) error {
			if asked++; asked == k {
				hit = true
				w.leader = (w.leader + 1) % 3
				return cluster.ErrUnavailable
			}
			return nil
		}
		if _, err := w.nodes[0].keeper.Rotate(t.Context()); err != nil {
			// The operator gives the command again, elsewhere.
			if _, err := w.nodes[1].keeper.Rotate(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		w.settle(2, func() {
			for _, n := range w.nodes {
				n.start() // nothing of it is in memory alone
			}
		})
		for _, n := range w.nodes {
			check(n)
		}
		if !hit {
			if k < 9 {
				t.Fatalf("only %d places to fail at", k)
			}
			return
		}
	}
}

// The only node that has the new key is gone for good before it gave it away.
func TestKeyLost(t *testing.T) {
	w := newWorld(t, 3)
	check := w.fill(w.nodes[0], 3)
	testkit.NoError(t, w.nodes[0].keeper.Step(t.Context()))
	w.nodes[2].behind = false
	_, err := w.nodes[2].keeper.Rotate(t.Context())
	testkit.NoError(t, err)
	w.nodes[2].down = true
	testkit.NoError(t, w.nodes[0].keeper.Members.RemoveNode(t.Context(), w.nodes[2].id, false))
	w.settle(3, func() {})
	check(w.nodes[0])
	check(w.nodes[1])
}

// Only members get a key, and only from a node that can confirm the membership.
func TestGive(t *testing.T) {
	w := newWorld(t, 3)
	testkit.NoError(t, w.nodes[0].keeper.Members.RemoveNode(t.Context(), w.nodes[2].id, true))
	if _, err := w.nodes[0].keeper.sendRootKey(t.Context(), w.nodes[2].id, 1); !errors.Is(err, cluster.ErrNotMember) {
		t.Errorf("an evicted node is given a root key: %v", err)
	}
	w.nodes[1].behind = true
	if _, err := w.nodes[1].keeper.sendRootKey(t.Context(), w.nodes[0].id, 1); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("a node without a majority gives a root key: %v", err)
	}
}

// A stolen node knew every key there is: all are replaced without being asked,
// accounts get new keys, old mail stays readable, and tokens are void.
func TestStolen(t *testing.T) {
	w := newWorld(t, 3)
	w.fill(w.nodes[0], 3)
	testkit.NoError(t, w.nodes[0].keeper.Step(t.Context()))
	if _, err := w.nodes[0].keeper.Rotate(t.Context()); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, w.nodes[2].keeper.Step(t.Context())) // it has the key that is handed out, too
	thief := w.nodes[2].ring.Roots()
	w.nodes[2].down = true
	testkit.NoError(t, w.nodes[0].keeper.Members.RemoveNode(t.Context(), w.nodes[2].id, true))
	w.settle(3, func() {})
	for _, n := range w.nodes[:2] {
		for e, k := range n.ring.Roots() {
			if thief[e] == k {
				t.Errorf("node %d seals under a key that the thief has", n.n)
			}
		}
		rd := n.dir.Read()
		testkit.NoError(t, rd.Accounts(func(row *directory.AccountRow) error {
			a, err := n.ring.UnwrapAccount(uint64(row.ID), row.WrappedKeys)
			if err == nil && len(a.Epochs()) != 2 {
				t.Errorf("account %s has keys %v", row.ID, a.Epochs())
			}
			return err
		}))
		if _, ok, err := rd.Token([16]byte{1, 2, 3, 4, 5, 6, 7, 0}); ok || err != nil {
			t.Errorf("a token that the thief can use: %v", err)
		}
		testkit.NoError(t, rd.Close())
	}
}
