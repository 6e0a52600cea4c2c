package storetest

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
)

// MailGroups is how many mail groups a stack has.
const MailGroups = 3

// Stack is a mail store of one node, in memory.
type Stack struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Feed   *change.Feed
	// Search is the full-text index, when Options.Extract is given.
	Search *Search
	Ring   *keyring.Ring
	Bodies *body.Store
	// Offload works only when it is called; see PassHours.
	Offload *offload.Manager
	State   *machine.DB
	States  *states.Set

	t       testing.TB
	journal *journal.Journal
	groups  map[cluster.GroupID]*Group
	dir     *directory.Machine

	mu      sync.Mutex
	skew    time.Duration
	domains map[string]bool
}

// Options change what a stack is made of.
type Options struct {
	// Timeout is the timeout of the read and write APIs. Default: two minutes, so that tests do not
	// depend on their speed.
	Timeout time.Duration
	// GiveUp limits the wait for a missing majority; it does not limit operations while a majority
	// exists. Default: 5 s.
	GiveUp time.Duration
	// HandoffTimeout is commit.Config's.
	HandoffTimeout time.Duration
	// AccountLimit is commit.Config's.
	AccountLimit func(cluster.GroupID) uint64
	// Admit is commit.Config's. The groups refuse the same commands.
	Admit func(command []byte) error
	// TraceFor is commit.Config's.
	TraceFor func() time.Duration
	// StrongLocks turns commit.Config's WeakLocks off, as it is in a node.
	StrongLocks bool
	// Bodies wraps the body store used for reads.
	Bodies func(lookup.Bodies) lookup.Bodies
	// Accounts is lookup.Config's.
	Accounts int
	// MaxAge is lookup.Config's. Default: a day, so that tests do not depend on their speed.
	MaxAge time.Duration
	// ProviderDomain is lookup.Config's.
	ProviderDomain func() string
	// Stale is lookup.Config's.
	Stale bool
	// Extract makes the stack keep a full-text index, which is brought up to
	// date before each search.
	Extract lookup.Extract
	// FS is the file system under state and bodies. Default: one in memory.
	FS vfs.FS
	// Level is the feature level of all groups. Default: command.Level.
	Level uint32
}

// New returns a stack that is checked and closed when the test ends.
func New(t testing.TB) *Stack { return NewWith(t, Options{}) }

// NewWith is New with options.
func NewWith(t testing.TB, opts Options) *Stack {
	t.Helper()
	s := &Stack{
		t:       t,
		Feed:    change.New(),
		groups:  map[cluster.GroupID]*Group{},
		domains: map[string]bool{},
	}
	if opts.FS == nil {
		opts.FS = vfs.NewMem()
	}
	opts.Timeout = cmp.Or(opts.Timeout, 2*time.Minute)
	s.openRing()
	s.openState(opts.FS)
	s.openBodies(opts.FS)
	s.openGroups()
	for _, g := range s.groups {
		g.giveUp = cmp.Or(opts.GiveUp, 5*time.Second)
	}
	s.RaiseLevel(cmp.Or(opts.Level, command.Level))
	s.Offload = offload.New(s.OffloadConfig())
	read := lookup.Bodies(s.Offload)
	if opts.Bodies != nil {
		read = opts.Bodies(read)
	}
	cfg := lookup.Config{
		Groups:    s,
		Ring:      s.Ring,
		Bodies:    read,
		Directory: s.dir,
		States:    s.States,
		Timeout:   opts.Timeout,
		Accounts:  opts.Accounts,
		Stale:     func() bool { return opts.Stale },
		MaxAge:    cmp.Or(opts.MaxAge, 24*time.Hour),
	}
	if opts.Extract != nil {
		s.Search = newSearch(s, opts.FS)
		cfg.Search = s.Search
	}
	cfg.ProviderDomain = opts.ProviderDomain
	s.Lookup = lookup.New(cfg)
	if opts.Extract != nil {
		s.Search.start(s.Lookup.Indexed(opts.Extract))
	}
	s.Commit = commit.New(commit.Config{
		Groups:         s,
		Bodies:         s.Offload,
		Lookup:         s.Lookup,
		Ring:           s.Ring,
		Directory:      s.dir,
		States:         s.States,
		Timeout:        opts.Timeout,
		HandoffTimeout: opts.HandoffTimeout,
		Now:            s.Now,
		AccountLimit:   opts.AccountLimit,
		TraceFor:       opts.TraceFor,
		NodeName:       "node",
		Admit:          opts.Admit,
		WeakLocks:      !opts.StrongLocks,
	})
	for _, g := range s.groups {
		g.admit = opts.Admit
	}
	s.Offload.Connect(s.Lookup, s.Commit)
	t.Cleanup(s.close)
	return s
}

func (s *Stack) openRing() {
	dir := s.t.TempDir()
	key := filepath.Join(dir, "key")
	testkit.NoError(s.t, keyring.CreateFileKey(key))
	var err error
	s.Ring, err = keyring.Create(filepath.Join(dir, "keyring"), keyring.FileSource{Path: key})
	testkit.NoError(s.t, err)
	_, err = s.Ring.NewRoot()
	testkit.NoError(s.t, err)
}

func (s *Stack) openState(fs vfs.FS) {
	var err error
	s.State, err = machine.Open(fs, "state", machine.Options{
		Fatal: func(err error) { s.t.Errorf("state: %v", err) },
	})
	testkit.NoError(s.t, err)
	s.dir, err = directory.Open(s.State)
	testkit.NoError(s.t, err)
	s.States = states.New(s.dir)
	for g := cluster.GroupID(1); g <= MailGroups; g++ {
		m, err := state.Open(s.State, g)
		testkit.NoError(s.t, err)
		m.OnEvents = func(evs []mailstore.Event) {
			for i := range evs {
				if evs[i].Reset {
					s.Lookup.Reset()
				}
			}
			s.Feed.Publish(evs)
		}
		m.OnDead = func(g cluster.GroupID, ids []mailstore.BodyID) {
			index, _ := m.Applied()
			s.Bodies.Dead(g, index, ids...)
		}
		s.States.Add(m)
	}
}

func (s *Stack) openBodies(fs vfs.FS) {
	var err error
	s.journal, err = journal.Open(fs, "journal", journal.Options{
		Fatal: func(err error) { s.t.Errorf("journal: %v", err) },
		// Small files save memory, and no log entry follows a body to start the sync.
		SegmentSize: 128 << 10, Linger: time.Nanosecond,
	})
	testkit.NoError(s.t, err)
	s.Bodies, err = body.Open(fs, "bodies", s.journal, body.Options{
		Fatal: func(err error) { s.t.Errorf("bodies: %v", err) },
		Live:  s.States,
	})
	testkit.NoError(s.t, err)
	testkit.NoError(s.t, s.journal.Settle())
}

func (s *Stack) openGroups() {
	var err error
	s.groups[cluster.Directory], err = newGroup(cluster.Directory, s.dir, nil, s.Now)
	testkit.NoError(s.t, err)
	for id, m := range s.States.ListMail() {
		s.groups[id], err = newGroup(id, m, s.Bodies, s.Now)
		testkit.NoError(s.t, err)
	}
}

func (s *Stack) close() {
	for _, g := range s.groups {
		g.Unavailable(false)
		g.Before(nil)
		g.After(nil)
	}
	s.Commit.Close()
	s.Check()
	if s.Search != nil {
		s.checkClose(s.Search.Index.Close())
	}
	for _, m := range s.States.ListMail() {
		s.checkClose(m.Close())
	}
	s.checkClose(s.dir.Close())
	s.checkClose(s.Bodies.Close())
	s.checkClose(s.journal.Close())
	s.checkClose(s.State.Close())
	s.Ring.Close()
	if n := s.Lookup.Stats().FailedCloses; n > 0 {
		s.t.Errorf("%d snapshots were not released", n)
	}
}

func (s *Stack) checkClose(err error) {
	if err != nil {
		s.t.Errorf("closing the stack: %v", err)
	}
}

// Check runs the consistency check of the state and reports what it finds as
// errors of the test.
func (s *Stack) Check() {
	s.t.Helper()
	for id, m := range s.States.ListMail() {
		problems, err := m.Check(context.Background())
		s.reportProblems(id, problems, err)
	}
	problems, err := s.dir.Check(context.Background())
	s.reportProblems(cluster.Directory, problems, err)
}

func (s *Stack) reportProblems(id cluster.GroupID, problems []machine.Problem, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Errorf("checking group %v: %v", id, err)
	}
	for _, p := range problems {
		s.t.Errorf("group %v: %v", id, p)
	}
}

// Group implements cluster.Groups.
func (s *Stack) Group(id cluster.GroupID) (cluster.Group, bool) {
	g, ok := s.groups[id]
	return g, ok
}

// Mail implements cluster.Groups.
func (s *Stack) Mail() []cluster.GroupID {
	out := make([]cluster.GroupID, 0, MailGroups)
	for g := cluster.GroupID(1); g <= MailGroups; g++ {
		out = append(out, g)
	}
	return out
}

// Others implements cluster.Groups.
func (s *Stack) Others(cluster.GroupID) []cluster.NodeID { return nil }

// Voters implements cluster.Groups.
func (s *Stack) Voters(cluster.GroupID) cluster.Voters { return cluster.Voters{HasSelf: true} }

// ClusterTime implements cluster.Groups.
func (s *Stack) ClusterTime() time.Time { return s.Now() }

// RaiseLevel raises all groups to a feature level, as the end of an upgrade does.
func (s *Stack) RaiseLevel(level uint32) {
	s.t.Helper()
	cmd := &commandpb.Command{Op: &commandpb.Command_SetLevel{SetLevel: &commandpb.SetLevel{Level: level}}}
	raise, err := command.Encode(cmd)
	testkit.NoError(s.t, err)
	for _, g := range s.groups {
		_, err := g.apply(cluster.Entry{Kind: cluster.KindCommand, Command: raise})
		testkit.NoError(s.t, err)
	}
}

// Jump has the counters of all mail groups jump, as they do after a restore.
func (s *Stack) Jump(uids uint32, modseqs uint64) {
	s.t.Helper()
	cmd := &commandpb.Command{Op: &commandpb.Command_Jump{Jump: &commandpb.Jump{Uids: uids, Modseqs: modseqs}}}
	jump, err := command.Encode(cmd)
	testkit.NoError(s.t, err)
	for _, g := range s.Mail() {
		_, err := s.groups[g].Propose(s.t.Context(), cluster.Proposal{Op: commit.NewOp(), Command: jump})
		testkit.NoError(s.t, err)
	}
}

// RecordLost has a group record that a body is on no node any more.
func (s *Stack) RecordLost(g cluster.GroupID, id cluster.BodyID) {
	s.t.Helper()
	cmd := &commandpb.Command{Op: &commandpb.Command_BodyLost{BodyLost: &commandpb.BodyLost{Body: id[:]}}}
	lost, err := command.Encode(cmd)
	testkit.NoError(s.t, err)
	_, err = s.groups[g].Propose(s.t.Context(), cluster.Proposal{Op: commit.NewOp(), Command: lost})
	testkit.NoError(s.t, err)
}

// Solo returns a group with its knobs to make it fail.
func (s *Stack) Solo(id cluster.GroupID) *Group {
	s.t.Helper()
	g, ok := s.groups[id]
	if !ok {
		s.t.Fatalf("no group %v", id)
	}
	return g
}

// MailState returns the state of a mail group.
func (s *Stack) MailState(id cluster.GroupID) (*state.Mail, bool) {
	return s.States.Mail(id)
}

// Directory returns the state of the directory.
func (s *Stack) Directory() *directory.Machine { return s.dir }

// Unavailable cuts all groups off from their majority, or heals them.
func (s *Stack) Unavailable(on bool) {
	for _, g := range s.groups {
		g.Unavailable(on)
	}
}

// Now is the clock of the stack: the real one, moved by Advance.
func (s *Stack) Now() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Now().Add(s.skew)
}

// Advance moves the stack's clock.
func (s *Stack) Advance(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.skew += d
}

// AddAccount makes an account, and its domain if need be.
func (s *Stack) AddAccount(addr, password string) mailstore.AccountID {
	s.t.Helper()
	_, domain, _ := address.Split(addr)
	s.mu.Lock()
	known := s.domains[domain]
	s.domains[domain] = true
	s.mu.Unlock()
	if !known {
		testkit.NoError(s.t, s.Commit.AddDomain(context.Background(), domain))
	}
	id, err := s.Commit.AddAccount(context.Background(), commit.AddAccount{
		Address:  addr,
		Verifier: s.Verifier(password),
	})
	testkit.NoError(s.t, err)
	return id
}

// AddPrivateAlias gives an account an alias as if its user had made it. The address is in lower case.
func (s *Stack) AddPrivateAlias(id mailstore.AccountID, address string) {
	s.t.Helper()
	testkit.NoError(s.t, s.Commit.ChangeAccount(s.t.Context(), id, func(c *commit.AccountChange) error {
		c.Add = address
		c.Aliases[address] = lookup.Alias{Private: true}
		return nil
	}))
}

// AddDamagedAddress gives an account an address that cannot be decrypted.
func (s *Stack) AddDamagedAddress(id mailstore.AccountID, address string) {
	s.t.Helper()
	_, hash, err := s.Lookup.HashAddress(address)
	testkit.NoError(s.t, err)
	c := &commandpb.ChangeAccount{Id: uint64(id), Add: &commandpb.Name{Hash: hash[:], Sealed: make([]byte, 64)}}
	encoded, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_ChangeAccount{ChangeAccount: c}})
	testkit.NoError(s.t, err)
	_, err = s.groups[cluster.Directory].Propose(s.t.Context(), cluster.Proposal{Op: commit.NewOp(), Command: encoded})
	testkit.NoError(s.t, err)
}

// AddLost makes an account, in a domain that is there, which the directory has and its
// mail group has not: a recover may leave one.
func (s *Stack) AddLost(address string) mailstore.AccountID {
	s.t.Helper()
	for _, g := range s.Mail() {
		s.groups[g].Before(func(cluster.Proposal) error { return cluster.ErrUnavailable })
	}
	id, err := s.Commit.AddAccount(s.t.Context(), commit.AddAccount{Address: address, Verifier: s.Verifier("pw")})
	for _, g := range s.Mail() {
		s.groups[g].Before(nil)
	}
	if id == 0 || err == nil {
		s.t.Fatalf("the account is %v: %v", id, err)
	}
	status := &commandpb.SetAccountStatus{
		Id:     uint64(id),
		Status: commandpb.AccountStatus_ACTIVE,
	}
	active, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_SetAccountStatus{SetAccountStatus: status}})
	testkit.NoError(s.t, err)
	_, err = s.groups[cluster.Directory].Propose(s.t.Context(), cluster.Proposal{
		Op:      commit.NewOp(),
		First:   s.dir.Time(),
		Command: active,
	})
	testkit.NoError(s.t, err)
	return id
}

// Verifier returns a stored record of an ASCII password that is cheap to check:
// the least number of iterations that is read (RFC 7677 section 4), because the
// usual ones take a tenth of a second.
func (s *Stack) Verifier(password string) string {
	s.t.Helper()
	const iterations = 4096
	salt := []byte("salt of storetest")
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	testkit.NoError(s.t, err)
	mac := func(text string) []byte {
		h := hmac.New(sha256.New, salted)
		h.Write([]byte(text))
		return h.Sum(nil)
	}
	stored := sha256.Sum256(mac("Client Key")) // RFC 5802 section 3
	b64 := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, b64(salt), b64(stored[:]), b64(mac("Server Key")))
}

// Open opens an account's keys.
func (s *Stack) Open(id mailstore.AccountID) *lookup.Account {
	s.t.Helper()
	a, err := s.Lookup.Open(context.Background(), id)
	testkit.NoError(s.t, err)
	return a
}

// Account makes an account and opens it.
func (s *Stack) Account(address, password string) *lookup.Account {
	s.t.Helper()
	return s.Open(s.AddAccount(address, password))
}

// CountOpenViews returns how many snapshots of the state are open.
func (s *Stack) CountOpenViews() int { return machine.Pebble(s.State).Metrics().Snapshots.Count }
