package body

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
)

// registerHandlers registers the handlers of the body methods.
func (s *Store) registerHandlers() {
	p := s.opts.Peers
	if p == nil {
		return
	}
	p.Handle(cluster.MethodBodyPush, s.servePush)
	p.Handle(cluster.MethodBodyPiece, s.servePiece)
	p.Handle(cluster.MethodBodyFetch, s.serveFetch)
	p.Handle(cluster.MethodBodyHave, s.serveHave)
}

// spawn runs f in the background unless the store is closing; Close waits for
// it.
func (s *Store) spawn(f func()) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return false
	}
	s.workers.Go(f)
	return true
}

// servePush stores bodies and answers when they are durable here.
func (s *Store) servePush(ctx context.Context, _ cluster.NodeID, req []byte) ([]byte, error) {
	gid, items, err := parsePush(req)
	if err != nil {
		return nil, err
	}
	g, err := s.ensureGroup(gid)
	if err != nil {
		return nil, err
	}
	s.stats.pushReceived.Add(uint64(len(items)))
	states := make([]byte, len(items))
	for i, err := range g.putMany(ctx, items) {
		states[i] = pushState(err)
	}
	resp := appendReport(make([]byte, 0, reportLen+len(items)), s.space.ownReport())
	return append(resp, states...), nil
}

func pushState(err error) byte {
	switch {
	case err == nil:
		return stDurable
	case errors.Is(err, cluster.ErrNoSpace):
		return stNoSpace
	case errors.Is(err, errFormat):
		return stBadHash
	default:
		return stFailed
	}
}

// putMany verifies and stores bodies from another node, all in one group
// commit if they fit.
func (g *group) putMany(ctx context.Context, items []pushItem) []error {
	errs := make([]error, len(items))
	valid := make([]pushItem, 0, len(items))
	for i, it := range items {
		if sha256.Sum256(it.data) != it.id {
			g.s.stats.badHash.Add(1)
			errs[i] = fmt.Errorf("%w: bytes do not match their id", errFormat)
		} else if len(it.data) <= MaxBody && !g.has(it.id) {
			valid = append(valid, it)
		}
	}
	var err error
	if len(valid) > 0 {
		_, err = g.storeBodies(ctx, valid, putMember)
	}
	for i, it := range items {
		switch {
		case errs[i] != nil, g.has(it.id):
		case err != nil:
			errs[i] = err
		default: // too large, or another call is writing it
			errs[i] = g.putBody(ctx, it.id, it.data, putMember)
		}
	}
	return errs
}

// serveFetch returns ranges of stored bodies, even of unreferenced ones.
func (s *Store) serveFetch(_ context.Context, _ cluster.NodeID, req []byte) ([]byte, error) {
	gid, index, items, err := parseFetch(req)
	if err != nil {
		return nil, err
	}
	answers := make([]fetchAnswer, len(items))
	defer func() {
		for i := range answers {
			if h := answers[i].body; h != nil {
				h.release()
			}
		}
	}()
	total := 0
	for i, it := range items {
		answers[i], err = s.prepareAnswer(gid, index, it, total)
		if err != nil {
			return nil, err
		}
		total += answers[i].length
	}

	// The response has a report, a table with the state of each item, and then the ranges.
	resp := appendReport(make([]byte, 0, reportLen+len(items)*fetchStateLen+total), s.space.ownReport())
	table := len(resp)
	resp = resp[:table+len(items)*fetchStateLen]
	for i, it := range items {
		resp = s.appendRange(resp, gid, it, &answers[i])
		putFetchState(resp[table+i*fetchStateLen:], &answers[i].fetchState)
	}
	return resp, nil
}

// fetchAnswer is the answer to one item of a fetch.
type fetchAnswer struct {
	fetchState
	body   *Handle // nil if the body is not here
	length int     // of the range to send
}

// prepareAnswer opens the body of an item and decides how much of it to send. used is the length
// of the ranges before it in the response.
func (s *Store) prepareAnswer(gid cluster.GroupID, index uint64, it fetchItem, used int) (fetchAnswer, error) {
	h, err := s.Open(gid, it.id)
	if errors.Is(err, cluster.ErrNotHere) {
		return fetchAnswer{fetchState: s.absentError(gid, it.id, index)}, nil
	}
	if err != nil {
		return fetchAnswer{}, err
	}
	a := fetchAnswer{body: h}
	a.size = uint32(h.Size())
	remaining := max(h.Size()-int64(it.off), 0)
	length := int(min(remaining, int64(it.max), maxRange))
	if used > 0 && used+length > maxRange {
		a.state = stLater
		return a, nil
	}
	a.state = stDurable
	a.length = length
	return a, nil
}

// appendRange reads the range of an answer into resp, which has the capacity for it. If the body
// is unreadable, it answers stNotHere and starts a repair, so that the other bodies are still sent.
func (s *Store) appendRange(resp []byte, gid cluster.GroupID, it fetchItem, a *fetchAnswer) []byte {
	if a.length == 0 {
		return resp
	}
	end := len(resp) + a.length
	a.data = resp[len(resp):end]
	n, _ := a.body.ReadAt(a.data, int64(it.off)) // Verify reports the cause of a short read
	if n == a.length {
		return resp[:end]
	}
	a.fetchState = fetchState{state: stNotHere}
	s.spawn(func() {
		if err := s.Verify(s.ctx, gid, it.id); err != nil {
			s.log.Debug("could not read a body that another node requested", "group", gid, "err", err)
		}
	})
	return resp
}

// absentError answers for a body that is not here. It is gone if this node's
// durable state is as new as the asker's entry and refers to it nowhere (R8).
func (s *Store) absentError(gid cluster.GroupID, id cluster.BodyID, index uint64) fetchState {
	notHere := fetchState{state: stNotHere}
	d := s.opts.Live.DurableApplied(gid)
	if d < index {
		return notHere
	}
	if ref, err := s.opts.Live.Referenced(gid, id); err != nil || ref {
		return notHere
	}
	// The visible state may be ahead of the durable state. Remember the index at which
	// the body was first seen unreferenced; it is gone once that index is durable.
	seen := s.opts.Live.Applied(gid)
	if seen <= d {
		return fetchState{state: stGone, at: d}
	}
	if since := s.net.recordUnreferenced(gid, id, seen); since <= d {
		return fetchState{state: stGone, at: d}
	}
	return notHere
}

// serveHave reports which bodies are durable here.
func (s *Store) serveHave(_ context.Context, _ cluster.NodeID, req []byte) ([]byte, error) {
	gid, ids, err := parseHave(req)
	if err != nil {
		return nil, err
	}
	resp := appendReport(make([]byte, 0, reportLen+len(ids)*fetchStateLen), s.space.ownReport())
	table := len(resp)
	resp = resp[:table+len(ids)*fetchStateLen]
	g := s.findGroup(gid)
	for i := range ids {
		f := fetchState{state: stNotHere}
		if g != nil {
			g.mu.Lock()
			if p, ok := g.tab.get(keyOf(ids[i])); ok {
				f = fetchState{state: stDurable, size: p.size}
			}
			g.mu.Unlock()
		}
		putFetchState(resp[table+i*fetchStateLen:], &f)
	}
	return resp, nil
}

// Have asks a member which of the bodies, at most 256, are durable there.
func (s *Store) Have(ctx context.Context, peer cluster.NodeID, group cluster.GroupID, ids []cluster.BodyID) ([]bool, error) {
	if s.opts.Peers == nil || len(ids) > maxItems {
		return nil, fmt.Errorf("asking for %d bodies: %w", len(ids), cluster.ErrRefused)
	}
	resp, err := s.opts.Peers.Call(ctx, peer, cluster.MethodBodyHave, appendHave(nil, group, ids))
	if err != nil {
		return nil, fmt.Errorf("asking a member: %w", err)
	}
	r, states, err := parseFetched(resp, len(ids))
	if err != nil {
		return nil, err
	}
	s.space.recordReport(peer, r)
	have := make([]bool, len(ids))
	for i := range states {
		have[i] = states[i].state == stDurable
	}
	return have, nil
}
