package offline

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/statetest"
	"altmail.se/altmail/mailstore/storetest"
)

// history is the past of a cluster, from which tests make survivors.
type history struct {
	*storetest.Stack
	id     member.Identity
	logs   map[cluster.GroupID][]cluster.Entry // from index 1
	bodies map[cluster.BodyID][]byte
	// referenced has the bodies of each group after each index.
	referenced map[cluster.GroupID]map[uint64][]state.Body
	// Every survivor has the directory up to accountsAt. From bucketAt on, it knows the bucket.
	accountsAt, bucketAt uint64
}

// recordHistory delivers, expunges and offloads mail. A new term begins after every five entries.
func recordHistory(t *testing.T) *history {
	h := &history{
		Stack:      storetest.New(t),
		logs:       map[cluster.GroupID][]cluster.Entry{},
		bodies:     map[cluster.BodyID][]byte{},
		referenced: map[cluster.GroupID]map[uint64][]state.Body{},
	}
	groups := append([]cluster.GroupID{cluster.Directory}, h.Mail()...)
	unrecorded, _ := h.Directory().Applied() // these entries have only set the level
	for _, g := range groups {
		h.Solo(g).Keep(true)
		for i := range unrecorded {
			h.logs[g] = append(h.logs[g], cluster.Entry{Index: i + 1, Term: 1, Kind: cluster.KindEpoch})
		}
		h.referenced[g] = map[uint64][]state.Body{}
	}
	h.RaiseLevel(command.Level)
	for _, g := range groups {
		h.Solo(g).After(func(cluster.Proposal) error { return h.recordEntries(t, g) })
	}
	founded, err := member.Refound(h.Ring, "ab.0", "first", "127.0.0.1:1", groups, command.Level)
	statetest.NoError(t, err)
	h.id = founded.ID
	record := &pb.PutClusterRecord{Name: members.RecordCA, Value: founded.SealedCA}
	put, err := command.Encode(&pb.Command{Op: &pb.Command_PutClusterRecord{PutClusterRecord: record}})
	statetest.NoError(t, err)
	_, err = h.Solo(cluster.Directory).Propose(t.Context(), cluster.Proposal{Command: put})
	statetest.NoError(t, err)

	var accounts []*lookup.Account
	for i := range 3 {
		accounts = append(accounts, h.Account(fmt.Sprintf("user%d@example.org", i), "first secret"))
	}
	h.accountsAt, _ = h.Directory().Applied()
	for round := range uint32(12) {
		h.Account(fmt.Sprintf("later%d@example.org", round), "first secret")
		for _, a := range accounts {
			h.changeMail(t, a, round)
		}
		if round == 8 {
			h.AttachBucket()
			h.bucketAt, _ = h.Directory().Applied()
			h.OffloadAll()
		}
	}
	return h
}

func (h *history) changeMail(t *testing.T, a *lookup.Account, round uint32) {
	m := &commit.Message{Raw: fmt.Appendf(nil, "Subject: a\r\n\r\n%d\r\n", round), HeaderLen: 14, Summary: []byte("summary")}
	to := commit.Recipient{Account: a.ID(), Placement: commit.Placement{InternalDate: time.Unix(1700000000, 0)}}
	statetest.NoError(t, h.Commit.Deliver(t.Context(), commit.NewOp(), m, []commit.Recipient{to})[0])
	for _, key := range h.Bodies.ListKeys(a.Group()) {
		data, err := h.Bodies.ReadByKey(a.Group(), key)
		statetest.NoError(t, err)
		h.bodies[sha256.Sum256(data)] = data
	}
	if round%4 != 3 {
		return
	}
	box, err := a.Mailbox(lookup.Inbox)
	statetest.NoError(t, err)
	uids := []mailstore.Range{{First: mailstore.UID(round), Last: mailstore.UID(round)}}
	_, err = h.Commit.Store(t.Context(), a, box.ID, uids, commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagDeleted})
	statetest.NoError(t, err)
	_, _, err = h.Commit.Expunge(t.Context(), a, box.ID, uids)
	statetest.NoError(t, err)
}

// recordEntries copies the new entries of a group, and the rows of its bodies.
func (h *history) recordEntries(t *testing.T, g cluster.GroupID) error {
	index, _ := h.Directory().Applied()
	if mail, ok := h.MailState(g); ok {
		index, _ = mail.Applied()
		for b, err := range mail.AllBodiesAfter(cluster.BodyID{}) {
			statetest.NoError(t, err)
			h.referenced[g][index] = append(h.referenced[g][index], b)
		}
	}
	return h.Solo(g).Entries(t.Context(), uint64(len(h.logs[g]))+1, index, func(e *cluster.Entry) error {
		entry := *e
		entry.Term = 1 + e.Index/5
		entry.Command = slices.Clone(e.Command)
		h.logs[g] = append(h.logs[g], entry)
		return nil
	})
}

// testSurvivor is a stopped node, and what the test knows of it.
type testSurvivor struct {
	*Recovery
	reached map[cluster.GroupID]uint64 // its last entry that is part of the history
	holds   map[cluster.BodyID]bool
}

// makeSurvivor writes a node whose groups have stopped at random points, and which has all, half or
// none of their bodies. With strands, no directory knows the bucket, although node 1 has offloaded mail.
func (h *history) makeSurvivor(t *testing.T, rng *rand.Rand, number byte, strands bool) *testSurvivor {
	s := &testSurvivor{
		Recovery: &Recovery{Config: config.Default(), Ring: h.Ring, Was: h.id},
		reached:  map[cluster.GroupID]uint64{},
		holds:    map[cluster.BodyID]bool{},
	}
	s.Was.Node, s.Was.Name = cluster.NodeID{number}, fmt.Sprint("node", number)
	s.Config.Name, s.Config.DataDir = s.Was.Name, t.TempDir()
	if number > 1 && rng.IntN(4) == 0 { // it has not heard of the last group
		s.Was.Groups = s.Was.Groups[:len(s.Was.Groups)-1]
	}
	o, err := openStores(s.Config, h.Ring, s.Was.Groups)
	statetest.NoError(t, err)
	statetest.NoError(t, o.journal.Settle())
	halves := rng.IntN(3)
	for _, g := range s.Was.Groups {
		least := uint64(2)
		if g == cluster.Directory {
			least = h.accountsAt
		}
		end := least + rng.Uint64N(uint64(len(h.logs[g]))-least+1)
		if strands && g == cluster.Directory {
			end = least
		} else if strands && number == 1 {
			end = uint64(len(h.logs[g]))
		}
		s.reached[g] = end
		log := slices.Clone(h.logs[g][:end])
		if end%5 == 4 { // a deposed leader has entries that the next one lacks
			for i := range rng.Uint64N(8) {
				log = append(log, cluster.Entry{Index: end + 1 + i, Term: log[end-1].Term, Kind: cluster.KindEpoch})
			}
		}
		applied := 1 + rng.Uint64N(end)
		marker := 1 + rng.Uint64N(applied)
		if strands { // no entry names those bodies any more
			marker, applied = end, end
		}
		writeLog(t, s.options(o, g), log, marker, applied)
		for _, b := range h.referenced[g][end] {
			if b.IsLocal() && rng.IntN(2) < halves {
				s.holds[b.ID] = true
				statetest.NoError(t, o.bodies.PutVerified(t.Context(), g, b.ID, h.bodies[b.ID]))
			}
		}
	}
	statetest.NoError(t, o.close())
	return s
}

// writeLog writes a replica whose log begins after marker.
func writeLog(t *testing.T, o group.Options, log []cluster.Entry, marker, applied uint64) {
	_, err := o.Machine.Apply(log[:marker])
	statetest.NoError(t, err)
	statetest.NoError(t, group.Found(o))
	store, err := logstore.Open(logstore.Options{
		Dir: o.Dir, Node: o.Node, Group: o.Group, Keys: o.Keys, Journal: o.Journal, OnError: func(err error) { t.Error(err) },
	})
	statetest.NoError(t, err)
	var encoded []*raft.Log
	for _, e := range log[marker:] {
		var data []byte // see docs/formats/cluster.md
		for _, field := range []any{uint8(1), e.Kind, e.Time, e.First, e.Op, uint16(len(e.Bodies)), e.Bodies, e.Command} {
			data, err = binary.Append(data, binary.BigEndian, field)
			statetest.NoError(t, err)
		}
		encoded = append(encoded, &raft.Log{Index: e.Index, Term: e.Term, Data: data})
	}
	statetest.NoError(t, store.StoreLogs(encoded))
	statetest.NoError(t, store.Close())
	_, err = o.Machine.Apply(log[:applied])
	statetest.NoError(t, err)
	_, _, err = o.Machine.Sync()
	statetest.NoError(t, err)
}

// addDamagedBodies gives a survivor a damaged copy of each body that it lacks, so that it seems complete.
func (h *history) addDamagedBodies(t *testing.T, s *testSurvivor) {
	o, err := openStores(s.Config, h.Ring, s.Was.Groups)
	statetest.NoError(t, err)
	for g, end := range s.reached {
		for _, b := range h.referenced[g][end] {
			if b.IsLocal() && !s.holds[b.ID] {
				statetest.NoError(t, o.bodies.Put(t.Context(), g, b.ID, make([]byte, b.Size)))
			}
		}
	}
	statetest.NoError(t, o.close())
}
