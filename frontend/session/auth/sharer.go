package auth

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
)

// The message with verified passwords; see docs/formats/cluster.md. Sizes are in bytes.
const (
	verifiedVersion    = 1
	verifiedHeaderSize = 1 + 8
	verifiedSize       = 8 + 16 + 16 + 32 + 4
	maxPerMessage      = 512
)

var errVerified = errors.New("malformed message with verified passwords")

// outbox has what another node still has to get. verifiedTable.mu guards it.
type outbox struct {
	pending map[mailstore.AccountID]struct{}
	process uint64 // of that node's latest message
	// answers is false before the first call and after a failed one. The node gets empty messages then.
	answers bool
}

// announceEntry puts an entry into the outboxes of all nodes but one. mu is held.
func (t *verifiedTable) announceEntry(account mailstore.AccountID, except cluster.NodeID) {
	for id, o := range t.outboxes {
		if id != except {
			o.pending[account] = struct{}{}
		}
	}
	t.wake.Send()
}

// fillOutbox gives a node a new outbox with all entries. mu is held.
func (t *verifiedTable) fillOutbox(id cluster.NodeID, process uint64) {
	o := &outbox{pending: map[mailstore.AccountID]struct{}{}, process: process}
	for account := range t.entries {
		o.pending[account] = struct{}{}
	}
	t.outboxes[id] = o
}

// followMembers keeps one outbox for each of the nodes.
func (t *verifiedTable) followMembers(nodes []cluster.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.outboxes, func(id cluster.NodeID, _ *outbox) bool { return !slices.Contains(nodes, id) })
	for _, id := range nodes {
		if t.outboxes[id] == nil {
			t.fillOutbox(id, 0)
		}
	}
}

// recordProcess notes which process of a node has called. A new one gets all entries.
func (t *verifiedTable) recordProcess(id cluster.NodeID, process uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if o := t.outboxes[id]; o == nil || o.process != process {
		t.fillOutbox(id, process)
		t.wake.Send()
	}
}

// takeBatch takes the entries of the next message from a node's outbox. The outbox is nil if no
// message is due.
func (t *verifiedTable) takeBatch(id cluster.NodeID) (o *outbox, batch []verified) {
	t.mu.Lock()
	defer t.mu.Unlock()
	o = t.outboxes[id]
	if o == nil || !o.answers {
		return o, nil
	}
	if len(o.pending) == 0 {
		return nil, nil
	}
	for account := range o.pending {
		delete(o.pending, account)
		batch = append(batch, *t.entries[account])
		if len(batch) == maxPerMessage {
			break
		}
	}
	return o, batch
}

// finishBatch records the result of a call. After a failure the entries return to the outbox.
func (t *verifiedTable) finishBatch(o *outbox, batch []verified, isDelivered bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	o.answers = isDelivered
	for _, v := range batch {
		if !isDelivered && t.entries[v.account] != nil {
			o.pending[v.account] = struct{}{}
		}
	}
	clear(batch)
}

// Sharer gives all nodes the passwords that one of them has verified, so that a client whose node
// fails needs no slow hash at the next one. It is safe for concurrent use.
type Sharer struct {
	table    *verifiedTable
	peers    cluster.Peers
	groups   cluster.Groups
	isAbsent func(error) bool
	process  uint64 // random, so that the other nodes notice a restart
}

// NewSharer starts to take the passwords of other nodes. SendPasswords is to run as a job. isAbsent
// recognizes the errors of calls to a node that is down or behind.
func (a *Authenticator) NewSharer(peers cluster.Peers, groups cluster.Groups, isAbsent func(error) bool) *Sharer {
	s := &Sharer{table: a.verified, peers: peers, groups: groups, isAbsent: isAbsent, process: rand.Uint64()}
	peers.Handle(cluster.MethodLogins, s.receivePasswords)
	return s
}

// Wakeups returns the channel that signals work for SendPasswords.
func (s *Sharer) Wakeups() <-chan struct{} { return s.table.wake }

// SendPasswords sends each node what it lacks. A node that does not answer is no error, and gets it
// in a later call.
func (s *Sharer) SendPasswords(ctx context.Context) error {
	nodes := s.groups.Others(cluster.Directory)
	s.table.followMembers(nodes)
	errs := make([]error, len(nodes))
	var calls boundary.Group
	for i, id := range nodes {
		calls.Go(func() { errs[i] = s.emptyOutbox(ctx, id) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

// emptyOutbox returns after a message that was not full, so that new entries gather for the next call.
func (s *Sharer) emptyOutbox(ctx context.Context, id cluster.NodeID) error {
	for {
		o, batch := s.table.takeBatch(id)
		if o == nil {
			return nil
		}
		limited, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
		_, err := s.peers.Call(limited, id, cluster.MethodLogins, encodeVerified(s.process, batch, time.Now()))
		cancel()
		s.table.finishBatch(o, batch, err == nil)
		if s.isAbsent(err) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("node %s: %w", id, err)
		}
		if len(batch) > 0 && len(batch) < maxPerMessage {
			return nil
		}
		job.ReportProgress(ctx)
	}
}

// receivePasswords stores the entries of another node that are valid by the newest directory.
func (s *Sharer) receivePasswords(ctx context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
	process, batch, err := parseVerified(req, time.Now())
	if err != nil {
		return nil, err
	}
	defer clear(batch)
	s.table.recordProcess(from, process)
	batch = slices.DeleteFunc(batch, s.table.hasEntry)
	if len(batch) == 0 {
		return nil, nil
	}
	if err := s.table.lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	accounts := job.NewBatch(ctx, "account", 0)
	for _, v := range batch {
		accounts.Do(v.account, func(context.Context) error {
			_, err := s.table.putEntry(v, from)
			return err
		})
	}
	return nil, accounts.Err()
}

func encodeVerified(process uint64, batch []verified, now time.Time) []byte {
	b := make([]byte, 0, verifiedHeaderSize+len(batch)*verifiedSize)
	b = append(b, verifiedVersion)
	b = binary.BigEndian.AppendUint64(b, process)
	for _, v := range batch {
		b = binary.BigEndian.AppendUint64(b, uint64(v.account))
		b = append(b, v.credential[:]...)
		b = append(b, v.salt[:]...)
		b = append(b, v.tag[:]...)
		b = binary.BigEndian.AppendUint32(b, uint32(max(v.until.Sub(now), 0)/time.Second))
	}
	return b
}

func parseVerified(b []byte, now time.Time) (process uint64, batch []verified, err error) {
	if len(b) < verifiedHeaderSize || b[0] != verifiedVersion {
		return 0, nil, fmt.Errorf("%w: header", errVerified)
	}
	entries := b[verifiedHeaderSize:]
	if len(entries)%verifiedSize != 0 || len(entries) > maxPerMessage*verifiedSize {
		return 0, nil, fmt.Errorf("%w: %d bytes", errVerified, len(b))
	}
	for e := range slices.Chunk(entries, verifiedSize) {
		life := time.Duration(binary.BigEndian.Uint32(e[72:])) * time.Second
		batch = append(batch, verified{
			account:    mailstore.AccountID(binary.BigEndian.Uint64(e)),
			credential: [16]byte(e[8:24]),
			salt:       [16]byte(e[24:40]),
			tag:        [32]byte(e[40:72]),
			until:      now.Add(min(life, verifiedFor)),
		})
	}
	return binary.BigEndian.Uint64(b[1:]), batch, nil
}
