package group

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/snapshot"
)

// maxAppendBytes bounds one AppendEntries request; raft itself counts entries.
const maxAppendBytes = 4 << 20

// raftTimeout bounds one request on a raft connection.
const raftTimeout = 10 * time.Second

var (
	errNotYet = errors.New("state not yet fetched")
	errGate   = errors.New("bodies are not durable here")
)

// transport stands between raft and the network. It must embed *raft.NetworkTransport: raft turns
// pre-vote off, without a word, for a type that lacks RequestPreVote. Pre-vote must be on (G1).
type transport struct {
	*raft.NetworkTransport
	g       *Group
	addr    raft.ServerAddress
	streams *streams

	out  chan raft.RPC
	stop chan struct{}
	wg   sync.WaitGroup

	mu    sync.Mutex
	known commitNotice // the newest commit notice received outside raft
	// stored is the newest durable notice. It commits only the entries that this log has, so
	// it must not open the gate.
	stored commitNotice
	gates  []*gateWait // appends that wait for bodies
	busy   atomic.Bool // an injected notice is on its way through raft

	reach     reach
	pipelines pipelines
}

// commitNotice states that the log of the leader of term is committed up to index, and
// that the entry at index has that term.
type commitNotice struct {
	leader      raft.ServerID
	term, index uint64
}

// isAfter reports whether n says more than other.
func (n commitNotice) isAfter(other commitNotice) bool {
	return position{other.term, other.index}.before(position{n.term, n.index})
}

func newTransport(g *Group, inner *raft.NetworkTransport, s *streams) *transport {
	return &transport{
		NetworkTransport: inner,
		g:                g,
		streams:          s,
		addr:             raft.ServerAddress(g.self),
		out:              make(chan raft.RPC),
		stop:             make(chan struct{}),
		pipelines:        pipelines{trips: map[raft.ServerID]*cluster.RecentMin{}, open: map[raft.ServerID]*pipeline{}},
	}
}

// SetHeartbeatHandler does nothing: the fast path would handle heartbeats beside raft's main loop,
// and a deposed leader's next entry would carry the new leader's term. Heartbeats go through the
// main loop instead (G1).
func (t *transport) SetHeartbeatHandler(f func(raft.RPC)) {
	if t.g.o.test.fastHeartbeats {
		t.NetworkTransport.SetHeartbeatHandler(f)
	}
}

// Consumer gives raft the requests that passed the gate.
func (t *transport) Consumer() <-chan raft.RPC { return t.out }

// LocalAddr is this member's server name, whatever the stream layer calls it.
func (t *transport) LocalAddr() raft.ServerAddress { return t.addr }

// EncodePeer implements raft.Transport. An address is a server name.
func (t *transport) EncodePeer(_ raft.ServerID, a raft.ServerAddress) []byte { return []byte(a) }

// Close does nothing: raft closes its transport when it shuts down, and an
// install restarts raft on the same one. The group closes it.
func (t *transport) Close() error { return nil }

func (t *transport) shutDown() error {
	err := t.pipelines.net.Close()
	close(t.stop)
	err = errors.Join(err, t.NetworkTransport.Close())
	t.streams.closeAll(true)
	t.wg.Wait()
	return err
}

// AppendEntries truncates the request to maxAppendBytes. Raft rereads args after the
// call and continues after the last entry sent.
func (t *transport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if err := t.prepareAppend(target, args); err != nil {
		return err
	}
	size := 0
	for i, e := range args.Entries {
		size += entrySize(e)
		if size > maxAppendBytes && i > 0 {
			args.Entries = args.Entries[:i]
			break
		}
	}
	if isHeartbeat(args) {
		return t.sendHeartbeat(id, target, args, resp)
	}
	if p := t.pipelines.findPipeline(id, args.Term); p != nil && p.awaitAcknowledged(args) {
		*resp = raft.AppendEntriesResponse{Term: args.Term, LastLog: provenMatchIndex(args), Success: true}
		return nil
	}
	return t.retryAppend(id, args, func() error { return t.sendAppend(id, target, args, resp) })
}

func entrySize(e *raft.Log) int { return len(e.Data) + len(e.Extensions) }

// prepareAppend checks an append that is about to be sent. An unfit leader stops
// sending (G5), and no output depends on an entry that is not durable here (G12).
func (t *transport) prepareAppend(target raft.ServerAddress, args *raft.AppendEntriesRequest) error {
	if t.g.isDeposed(args.Term) {
		return errUnfit
	}
	if err := checkNoStandIn(args); err != nil {
		return err
	}
	if err := t.withholdConfiguration(raft.ServerID(target), args); err != nil {
		return err
	}
	args.LeaderCommitIndex = t.g.capAtDurable(args.LeaderCommitIndex)
	if f := t.g.o.test.onAppend; f != nil {
		return f(target, args)
	}
	return nil
}

// checkNoStandIn ensures that a trimmed entry is never replicated (G16). If the log is trimmed while
// raft reads an append, it gets a no-op in place of the marker's entry. A real no-op begins a term.
func checkNoStandIn(req *raft.AppendEntriesRequest) error {
	term := req.PrevLogTerm
	for _, e := range req.Entries {
		if e.Type == raft.LogNoop && e.Term == term {
			return fmt.Errorf("entry %d has been trimmed: %w", e.Index, raft.ErrLogNotFound)
		}
		term = e.Term
	}
	return nil
}

// sendAppend makes one attempt to send an append.
func (t *transport) sendAppend(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if err := t.delayAppend(id, args.Term); err != nil {
		return err
	}
	if f := t.g.o.test.onAttempt; f != nil {
		f(id)
	}
	t.g.notices.recordAppendStart(nodeOf(id))
	err := t.NetworkTransport.AppendEntries(id, target, args, resp)
	taken := err == nil && resp.Success
	t.recordAppendResult(id, args, taken)
	if p := t.pipelines.findPipeline(id, args.Term); p != nil {
		p.recordAppend(args, taken)
	}
	return err
}

// recordAppendResult records whether a member has accepted an append.
func (t *transport) recordAppendResult(id raft.ServerID, args *raft.AppendEntriesRequest, taken bool) {
	if taken && len(args.Entries) > 0 { // only then has the member waited for its disk
		t.g.histories.recordAcknowledged(id, conveyedCommitIndex(args))
	}
	t.g.notices.recordAppendResult(nodeOf(id), taken, args, t.g.appliedIndex())
}

// AppendEntriesPipeline refuses, so that raft does not pipeline appends (G2). Raft's use of a
// pipeline wedges the follower for good after one failed append.
func (t *transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// InstallSnapshot repeats an offer until the member has the state, or until the leadership or the
// membership ends (G11). Raft would count each "not yet" as a failure, and back off.
func (t *transport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	offer, err := readOffer(data, args)
	if err != nil {
		return err
	}
	for wait := retryFirst; ; wait = min(2*wait, offerRetryMost) {
		if err := t.delayAppend(id, args.Term); err != nil {
			return err
		}
		if t.g.isDeposed(args.Term) {
			return errUnfit
		}
		err := t.sendOffer(id, target, *args, resp, offer)
		if err == nil {
			return nil
		}
		t.g.o.Log.Debug("offer not yet accepted", "server", id, "err", err)
		if !t.waitFor(wait, args.Term) || t.replicatingRaft(id, args.Term) == nil {
			return err
		}
	}
}

// sendOffer makes one attempt to send an offer. If raft would offer a later marker by now, that one is
// sent instead, because a member under repair learns from it how far the log is trimmed. A member that
// accepts it also has the prefix that raft asked about. Members ignore the request's configuration.
func (t *transport) sendOffer(
	id raft.ServerID, target raft.ServerAddress, req raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	offer snapshot.Offer,
) error {
	markers, err := t.g.snaps.List()
	if err != nil {
		return err
	}
	if len(markers) > 0 && markers[0].Index > offer.Index {
		offer.Index, offer.Term = markers[0].Index, markers[0].Term
		req.LastLogIndex, req.LastLogTerm = offer.Index, offer.Term
	}
	return t.NetworkTransport.InstallSnapshot(id, target, &req, resp, bytes.NewReader(offer.Encode()))
}

// pumpRequests passes requests from the network to raft. Requests that must wait do so
// concurrently, so they never delay a heartbeat or a vote.
func (t *transport) pumpRequests() {
	defer t.wg.Done()
	in := t.NetworkTransport.Consumer()
	for {
		select {
		case <-t.stop:
			return
		case rpc := <-in:
			if err := t.g.screenRequest(rpc.Command); err != nil {
				rpc.Respond(nil, err)
				continue
			}
			if err := t.g.screenUnfit(rpc.Command); err != nil {
				rpc.Respond(nil, err)
				continue
			}
			if err := t.g.admitCandidate(rpc.Command); err != nil {
				rpc.Respond(nil, err)
				continue
			}
			switch req := rpc.Command.(type) {
			case *raft.AppendEntriesRequest:
				if len(req.Entries) > 0 {
					t.spawn(func() { t.serveAppend(rpc, req) })
					continue
				}
				t.capAtProven(req)
			case *raft.InstallSnapshotRequest:
				t.spawn(func() { t.serveInstall(rpc, req) })
				continue
			}
			t.passToRaft(rpc)
		}
	}
}

func (t *transport) spawn(f func()) {
	t.wg.Add(1)
	go func() {
		defer t.wg.Done()
		f()
	}()
}

// passToRaft gives a request to raft, which answers it.
func (t *transport) passToRaft(rpc raft.RPC) bool {
	select {
	case t.out <- rpc:
		return true
	case <-t.stop:
		return false
	}
}

// callRaft gives a request to raft and waits for its answer.
func (t *transport) callRaft(cmd any) (raft.RPCResponse, bool) {
	ch := make(chan raft.RPCResponse, 1)
	if !t.passToRaft(raft.RPC{Command: cmd, RespChan: ch}) {
		return raft.RPCResponse{}, false
	}
	select {
	case resp := <-ch:
		return resp, true
	case <-t.stop:
		return raft.RPCResponse{}, false
	}
}

// capAtProven caps the commit index of a request and skips entries below the marker.
//
// Raft commits min(LeaderCommitIndex, own last index), whereas the paper stops at the
// last entry that the request matched. Entries below this node's marker are committed
// and therefore match. A request that starts below the marker is advanced to it; raft
// would refuse it forever, because the log no longer has the previous entry.
func (t *transport) capAtProven(req *raft.AppendEntriesRequest) {
	if isHeartbeat(req) {
		return
	}
	if base := t.g.base.Load(); base != nil && req.PrevLogEntry < base.index && req.Term >= t.g.term() {
		for len(req.Entries) > 0 && req.Entries[0].Index <= base.index {
			req.Entries = req.Entries[1:]
		}
		req.PrevLogEntry = base.index
		req.PrevLogTerm = base.term
	}
	proven := provenMatchIndex(req)
	t.mu.Lock()
	if known := t.known; known.term == req.Term && known.index > req.LeaderCommitIndex {
		req.LeaderCommitIndex = known.index
	}
	t.mu.Unlock()
	if req.LeaderCommitIndex > proven && !t.g.o.test.looseCommit {
		req.LeaderCommitIndex = proven
	}
}

// serveAppend holds a request with entries until this node has the bodies it
// must have to acknowledge it.
func (t *transport) serveAppend(rpc raft.RPC, req *raft.AppendEntriesRequest) {
	t.capAtProven(req)
	pins, err := t.g.admitAppend(req)
	if err != nil {
		rpc.Respond(&raft.AppendEntriesResponse{Term: t.g.term()}, err)
		return
	}
	resp, ok := t.callRaft(req)
	if !ok {
		t.g.pins.releaseUnlogged(pins)
		return
	}
	if a, ok := resp.Response.(*raft.AppendEntriesResponse); ok && a.Success && resp.Error == nil {
		t.g.pins.keepLogged(pins)
		if err := t.g.waitStored(req); err != nil {
			resp = raft.RPCResponse{Response: &raft.AppendEntriesResponse{Term: a.Term}, Error: err}
		}
	} else {
		t.g.pins.releaseUnlogged(pins)
	}
	rpc.RespChan <- resp
	t.injectEmptyAppend()
}

// passCommitNotice passes a commit notice to raft at once. The notice was pushed, or came in the
// reply to a forward or a read index. Raft alone would learn of the commit with the
// next entry or after up to two commit timeouts.
func (t *transport) passCommitNotice(n commitNotice) {
	t.mu.Lock()
	if !n.isAfter(t.known) {
		t.mu.Unlock()
		return
	}
	t.known = n
	for _, w := range t.gates {
		if w.term == n.term && w.last <= n.index {
			w.end()
		}
	}
	t.mu.Unlock()
	t.injectEmptyAppend()
}

// passDurableNotice takes the statement that the log of a leader, which forms a pair with this
// node, is durable up to an entry of its term. Those entries are committed as far as this log has
// them too. They are applied only once they are durable here (G12).
func (t *transport) passDurableNotice(n commitNotice) {
	t.mu.Lock()
	if n.isAfter(t.stored) {
		t.stored = n
	}
	t.mu.Unlock()
	t.injectEmptyAppend()
}

// newestNotice returns the notice, of either kind, that commits most of this log.
func (t *transport) newestNotice() commitNotice {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stored.isAfter(t.known) {
		return t.stored
	}
	return t.known
}

// gateWait is an append of a term's leader, up to entry last, that waits for bodies.
type gateWait struct {
	term, last uint64
	end        context.CancelFunc
}

// onCommitted arranges for end to be called when the leader reports the append's entries as
// committed. The caller must call done, which reports whether they are.
func (t *transport) onCommitted(w *gateWait) (done func() bool) {
	committed := func() bool { return t.known.term == w.term && t.known.index >= w.last }
	t.mu.Lock()
	defer t.mu.Unlock()
	if committed() {
		w.end()
	}
	t.gates = append(t.gates, w)
	return func() bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.gates = slices.DeleteFunc(t.gates, func(o *gateWait) bool { return o == w })
		return committed()
	}
}

// injectEmptyAppend lets raft handle the empty AppendEntries that the leader could have
// sent with the notice. Raft checks its term and that the log has the entry.
//
// If the log ends below the notice and its last entry has the notice's term, the whole
// log is committed: that leader wrote the entry, never overwrites its own entries, and
// has committed past it.
func (t *transport) injectEmptyAppend() {
	for {
		n := t.newestNotice()
		r := t.g.raft.Load()
		if r == nil {
			return
		}
		index := min(n.index, r.LastIndex())
		if index <= r.CommitIndex() || n.term != r.CurrentTerm() || r.State() == raft.Leader {
			return
		}
		if !t.busy.CompareAndSwap(false, true) {
			return // the running injection rechecks when it finishes
		}
		resp, ok := t.callRaft(&raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{
				ProtocolVersion: raft.ProtocolVersionMax,
				ID:              []byte(n.leader),
				Addr:            []byte(n.leader),
			},
			Term:              n.term,
			PrevLogEntry:      index,
			PrevLogTerm:       n.term,
			LeaderCommitIndex: index,
		})
		t.busy.Store(false)
		if !ok {
			return
		}
		if a, ok := resp.Response.(*raft.AppendEntriesResponse); ok && a.Success {
			continue
		}
		// After a refusal, go on only if the notice or the log has changed: an append that was
		// stored meanwhile has left its injection to this one.
		if t.newestNotice() == n && min(n.index, r.LastIndex()) == index {
			return
		}
	}
}

// serveInstall answers an offer. It never reaches raft: the group installs a
// fetched state with raft stopped, and until then the answer is "not yet".
func (t *transport) serveInstall(rpc raft.RPC, req *raft.InstallSnapshotRequest) {
	term := t.g.term()
	resp := &raft.InstallSnapshotResponse{Term: term}
	stateOffer, err := readOffer(rpc.Reader, req)
	if err != nil {
		rpc.Respond(resp, err)
		return
	}
	switch {
	case stateOffer.Group != t.g.o.Group || stateOffer.Index != req.LastLogIndex || stateOffer.Source == t.g.o.Node:
		err = fmt.Errorf("state offer for group %s at %d", stateOffer.Group, stateOffer.Index)
	case req.Term < term:
		// The term in the response makes a stale leader step down.
	case stateOffer.Index <= t.g.appliedIndex():
		// This node already has that prefix, regardless of the sender.
		resp.Success = true
	default:
		t.g.startFetch(stateOffer)
		err = errNotYet
	}
	rpc.Respond(resp, err)
}

func readOffer(r io.Reader, req *raft.InstallSnapshotRequest) (snapshot.Offer, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(snapshot.OfferSize)+1))
	if err != nil {
		return snapshot.Offer{}, fmt.Errorf("read state offer: %w", err)
	}
	if req.Size != int64(len(b)) {
		return snapshot.Offer{}, fmt.Errorf("state offer of %d bytes", req.Size)
	}
	return snapshot.DecodeOffer(b)
}

// notInLog is the index of a body check before the entry has one: no node can
// prove a body gone that an entry yet to be proposed will name.
const notInLog = ^uint64(0)

var _ raft.Transport = (*transport)(nil)
var _ raft.WithPreVote = (*transport)(nil)
var _ cluster.Group = (*Group)(nil)
