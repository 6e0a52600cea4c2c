package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
)

type facts map[string][]byte

func (f facts) Put(name string, v []byte) error { f[name] = v; return nil }
func (f facts) Get(name string) ([]byte, bool)  { b, ok := f[name]; return b, ok }

// lasting is a machine that can be reopened with its synced data.
type lasting struct{ *grouptest.Machine }

func (m lasting) Close() error { m.Crash(); return nil }

// host is one node whose process can be begun again.
type host struct {
	t        *testing.T
	dir      string
	facts    facts
	net      *grouptest.Net
	id       cluster.NodeID
	machines map[cluster.GroupID]*grouptest.Machine
	resets   []cluster.GroupID
	started  []cluster.GroupID
	forming  []cluster.GroupID
	journal  *journal.Journal
	n        *Node
}

func newHost(t *testing.T, seed *member.Seed, groups ...cluster.GroupID) *host {
	h := &host{
		t: t, dir: t.TempDir(), facts: facts{}, net: grouptest.NewNet(), id: cluster.NodeID{1},
		machines: map[cluster.GroupID]*grouptest.Machine{},
	}
	h.update(func(i *member.Identity) { i.Node, i.Seed, i.Groups = h.id, seed, groups })
	return h
}

func (h *host) local() *member.Local {
	h.t.Helper()
	l, _, err := member.LoadLocal(h.facts)
	testkit.NoError(h.t, err)
	return l
}

func (h *host) update(f func(*member.Identity)) {
	h.t.Helper()
	testkit.NoError(h.t, h.local().Update(f))
}

func (h *host) start() error {
	h.t.Helper()
	peers := h.net.Node(h.id)
	h.resets, h.started = nil, nil
	var err error
	fatal := func(err error) { h.t.Errorf("journal: %v", err) }
	if h.journal, err = OpenJournal(vfs.Default, h.dir, fatal, slog.New(slog.DiscardHandler)); err != nil {
		return err
	}
	h.n = New(Config{
		Dir: h.dir, Local: h.local(), Peers: peers, Gate: grouptest.NewGate(), Keys: grouptest.Keys(1),
		Layer: func(g cluster.GroupID) raft.StreamLayer {
			s, err := peers.Stream(g)
			testkit.NoError(h.t, err)
			return s
		},
		Tuning: group.Tuning{Heartbeat: 50 * time.Millisecond, Commit: 5 * time.Millisecond, CheckEvery: -1, CallWait: time.Second},
		Machine: func(g cluster.GroupID, reset bool) (cluster.Machine, error) {
			if reset {
				h.resets = append(h.resets, g)
			}
			if reset || h.machines[g] == nil {
				h.machines[g] = grouptest.NewMachine()
			}
			return lasting{h.machines[g]}, nil
		},
		Forming: func() []cluster.GroupID { return h.forming },
		Started: func(g cluster.Group) { h.started = append(h.started, g.ID()) },
		Fatal:   func(err error) { h.t.Errorf("fatal: %v", err) },
		Drain:   func(context.Context) error { return nil },
		Cut:     func(cluster.NodeID) {},
		Log:     slog.New(slog.DiscardHandler),
		Journal: h.journal,
	})
	if err := h.n.Start(); err != nil {
		return err
	}
	return h.journal.Settle()
}

func (h *host) stop() {
	h.t.Helper()
	testkit.NoError(h.t, h.n.Close())
	testkit.NoError(h.t, h.journal.Close())
}

func (h *host) leads(g cluster.GroupID) {
	h.t.Helper()
	deadline := time.Now().Add(10 * time.Second)
	r, ok := h.n.Replica(g)
	for ; !ok || !r.IsLeader(); r, ok = h.n.Replica(g) {
		if time.Now().After(deadline) {
			h.t.Fatalf("group %s does not lead", g)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// TestIncarnations: a node keeps its place in a group while its log is there,
// and never takes it again when the log is lost.
func TestIncarnations(t *testing.T) {
	h := newHost(t, &member.Seed{}, 0, 1)
	testkit.NoError(t, h.start())
	h.leads(0)
	h.leads(1)
	if !slices.Equal(h.started, []cluster.GroupID{0, 1}) || !slices.Equal(h.n.Mail(), []cluster.GroupID{1}) ||
		!slices.Equal(h.n.Members(1), []cluster.NodeID{h.id}) || h.n.Members(7) != nil {
		t.Errorf("started %v, mail %v, members %v", h.started, h.n.Mail(), h.n.Members(1))
	}
	h.stop()
	if err := h.n.EnsureGroup(2); !errors.Is(err, cluster.ErrStopped) {
		t.Errorf("a group opens on a closed node: %v", err)
	}
	h.update(func(i *member.Identity) { i.Seed = nil })

	// As it was.
	testkit.NoError(t, h.start())
	h.leads(1)
	if len(h.resets) != 0 || h.local().Identity().Incarnations[1] != 1 {
		t.Errorf("begun anew: %v", h.resets)
	}
	dir := h.n.groupDir(1)
	h.stop()

	// One group's log is lost: that group begins anew, without a vote.
	testkit.NoError(t, os.RemoveAll(dir))
	testkit.NoError(t, h.start())
	h.leads(0)
	if len(h.resets) != 0 {
		t.Errorf("reset %v", h.resets)
	}
	if inc := h.local().Identity().Incarnations; inc[0] != 1 || inc[1] != 2 {
		t.Errorf("incarnations %v", inc)
	}
	r, _ := h.n.Replica(1)
	servers, err := r.Servers()
	if err != nil || len(servers) != 0 || r.IsLeader() {
		t.Errorf("the new one takes part already: %v, %v", servers, err)
	}
	if rep := r.Report(); rep.ServerID != group.ServerName(h.id, 2) || rep.Leads || rep.Applied == 0 {
		t.Errorf("report %+v", rep)
	}
	h.stop()

	// And that is remembered.
	testkit.NoError(t, h.start())
	if inc := h.local().Identity().Incarnations[1]; inc != 2 || len(h.resets) != 0 {
		t.Errorf("incarnation %d, reset %v", inc, h.resets)
	}
	h.stop()
}

// TestJournal: a node whose journal is damaged or gone enters every group anew.
func TestJournal(t *testing.T) {
	h := newHost(t, &member.Seed{}, 0, 1)
	begin := func(what string, inc uint32, resets ...cluster.GroupID) {
		t.Helper()
		testkit.NoError(t, h.start())
		if got := h.local().Identity().Incarnations; got[0] != inc || got[1] != inc || !slices.Equal(h.resets, resets) {
			t.Fatalf("%s: incarnations %v, reset %v", what, got, h.resets)
		}
	}
	begin("new", 1, 0, 1)
	h.leads(0)
	h.leads(1)
	h.stop()
	h.update(func(i *member.Identity) { i.Seed = nil })
	begin("restarted", 1)
	h.leads(0)
	h.leads(1)
	if n := h.journal.Stats().Records; n < 4 {
		t.Errorf("%d records in the journal", n)
	}
	h.stop()
	begin("again", 1)
	h.leads(0)
	h.leads(1)
	h.stop()

	files, err := filepath.Glob(filepath.Join(JournalDir(h.dir), "*.journal"))
	if err != nil || len(files) == 0 {
		t.Fatalf("files %v, %v", files, err)
	}
	f, err := os.OpenFile(files[0], os.O_RDWR, 0)
	testkit.NoError(t, err)
	_, err = f.WriteAt([]byte("XXXXXXXX"), 80) // within the first record
	testkit.NoError(t, errors.Join(err, f.Close()))
	begin("damaged", 2)
	h.stop()
	if _, err := os.Stat(damagedJournal(h.dir)); err != nil {
		t.Error(err)
	}
	if err := ForgetDamaged(h.dir); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(damagedJournal(h.dir)); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
	begin("after that", 2)
	h.stop()
	testkit.NoError(t, os.RemoveAll(JournalDir(h.dir)))
	begin("gone", 3)
	h.stop()
}

// TestLastCopyIsKept: a node that has lost a log keeps the state, because its peers may be dead.
// Without peers, it does not start.
func TestLastCopyIsKept(t *testing.T) {
	h := newHost(t, &member.Seed{}, 0, 1)
	testkit.NoError(t, h.start())
	h.leads(0)
	h.leads(1)
	dir := h.n.groupDir(1)
	h.stop()
	self := member.Node{ID: h.id}
	h.update(func(i *member.Identity) { i.Seed, i.Peers = nil, []member.Node{self} })
	testkit.NoError(t, os.RemoveAll(dir))
	for range 2 { // a second attempt has the same result
		if err := h.start(); err == nil || len(h.resets) != 0 {
			t.Fatalf("%v, reset %v", err, h.resets)
		}
		h.stop()
	}
	h.update(func(i *member.Identity) { i.Peers = []member.Node{self, {ID: cluster.NodeID{2}}} })
	if err := h.start(); err != nil || len(h.resets) != 0 {
		t.Fatalf("with another member: %v, reset %v", err, h.resets)
	}
	h.stop()
}

// TestCrashBeforeCreate: the number is taken before anything is on the disk, so
// a node that dies between the two begins under the next one.
func TestCrashBeforeCreate(t *testing.T) {
	h := newHost(t, &member.Seed{}, 0)
	h.update(func(i *member.Identity) { i.Incarnations = map[cluster.GroupID]uint32{0: 1} })
	testkit.NoError(t, h.start())
	h.leads(0)
	if inc := h.local().Identity().Incarnations[0]; inc != 2 {
		t.Errorf("incarnation %d", inc)
	}
	h.stop()
}

// TestCrashBeforeBootstrap: the first node of a cluster that died when a group had
// its files but no member begins that group again.
func TestCrashBeforeBootstrap(t *testing.T) {
	h := newHost(t, nil, 0, 1) // makes the files, and waits to be taken in
	testkit.NoError(t, h.start())
	h.stop()
	h.update(func(i *member.Identity) { i.Seed = &member.Seed{} })
	for range 2 {
		testkit.NoError(t, h.start())
		h.leads(0)
		h.leads(1)
		h.stop()
	}
	if inc := h.local().Identity().Incarnations; inc[0] != 2 || inc[1] != 2 {
		t.Errorf("incarnations %v", inc)
	}
}

// TestEnsureGroup: a group the directory names is opened once and remembered.
func TestEnsureGroup(t *testing.T) {
	h := newHost(t, nil)
	testkit.NoError(t, h.start())
	for range 2 {
		testkit.NoError(t, h.n.EnsureGroup(5))
	}
	if !slices.Equal(h.started, []cluster.GroupID{5}) || !slices.Equal(h.local().Identity().Groups, []cluster.GroupID{5}) {
		t.Errorf("started %v, remembered %v", h.started, h.local().Identity().Groups)
	}
	if r, ok := h.n.Replica(5); !ok || r.IsLeader() {
		t.Error("a group that others began is led by one that is in none")
	}
	h.stop()
}

// TestFormingGroup: a first voter bootstraps the group, also after a crash before it recorded
// that. One that has lost its log never does so again (R25).
func TestFormingGroup(t *testing.T) {
	h := newHost(t, nil)
	voters := []cluster.NodeID{h.id, {2}, {3}}
	ensure := func(incarnation uint32, servers int) {
		t.Helper()
		testkit.NoError(t, errors.Join(h.start(), h.n.EnsureGroup(5, voters...), h.n.EnsureGroup(6, voters[1:]...)))
		if got := h.local().Identity().Incarnations[5]; got != incarnation || len(h.n.Members(5)) != servers {
			t.Errorf("incarnation %d with members %v, want %d with %d", got, h.n.Members(5), incarnation, servers)
		}
		if got := h.n.Members(6); len(got) > 0 {
			t.Errorf("a node that is no first voter bootstrapped %v", got)
		}
		h.stop()
	}
	ensure(1, 3)
	ensure(1, 3)
	h.update(func(i *member.Identity) {
		i.Groups, i.Incarnations = []cluster.GroupID{6}, map[cluster.GroupID]uint32{6: 1}
	})
	ensure(1, 3)
	testkit.NoError(t, os.RemoveAll(GroupDir(h.dir, 5)))
	h.update(func(i *member.Identity) { i.Groups = []cluster.GroupID{6} }) // so that EnsureGroup finds the loss
	ensure(2, 0)
}

// TestFormingGroupInCopy: a copy of the data directory may be older than a forming group in which
// the node has voted. Its replica then counts as copied; that of a later group does not.
func TestFormingGroupInCopy(t *testing.T) {
	h := newHost(t, &member.Seed{}, cluster.Directory)
	testkit.NoError(t, h.start())
	h.stop()
	h.update(func(i *member.Identity) { i.Seed = nil })
	origin := filepath.Join(h.dir, OriginFile)
	testkit.NoError(t, os.WriteFile(origin, []byte("1"), 0o600))
	if copied, _ := isCopy(h.dir); !copied {
		t.Skip("files have no identity here")
	}
	h.forming = []cluster.GroupID{5}
	testkit.NoError(t, h.start())
	defer h.stop()
	for deadline := time.Now().Add(time.Minute); h.n.isCopied(cluster.Directory); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the directory does not catch up")
		}
	}
	if copied, err := isCopy(h.dir); !copied {
		t.Errorf("a restart would forget the copy: %v", err)
	}
	for g, want := range map[cluster.GroupID]bool{5: true, 6: false} {
		if err := h.n.EnsureGroup(g, h.id, cluster.NodeID{2}, cluster.NodeID{3}); err != nil || h.n.isCopied(g) != want {
			t.Errorf("group %s: copied is not %v: %v", g, want, err)
		}
	}
}
