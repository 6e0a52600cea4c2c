package offload

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/state"
)

// peerRequest is the JSON request of cluster.MethodOffload. Without objects it asks only for
// the disk's usage.
type peerRequest struct {
	Group   cluster.GroupID `json:"group,omitempty"`
	Index   uint64          `json:"index,omitempty"` // the member first applies this entry
	Objects []Object        `json:"objects,omitempty"`
}

type peerResponse struct {
	Garbage []Object `json:"garbage,omitempty"` // those of the objects that the member does not need
	Total   uint64   `json:"total"`
	Free    uint64   `json:"free"`
	Spare   uint64   `json:"spare"`
}

const peerTimeout = 10 * time.Second

func (m *Manager) servePeer(ctx context.Context, _ cluster.NodeID, b []byte) ([]byte, error) {
	var req peerRequest
	if err := json.Unmarshal(b, &req); err != nil || len(req.Objects) > pageSize {
		return nil, fmt.Errorf("%w: invalid request about the bucket", cluster.ErrRefused)
	}
	u := m.Usage()
	resp := peerResponse{Total: u.Total, Free: u.Free, Spare: u.Spare}
	if len(req.Objects) == 0 {
		return json.Marshal(resp)
	}
	g, ok := m.cfg.Groups.Group(req.Group)
	if !ok {
		return nil, cluster.ErrUnavailable
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	if err := g.WaitApplied(ctx, req.Index); err != nil {
		return nil, err
	}
	mail, err := m.findMail(req.Group)
	if err != nil {
		return nil, err
	}
	resp.Garbage, err = findGarbage(mail, req.Objects)
	if err != nil {
		return nil, err
	}
	return json.Marshal(resp)
}

func (m *Manager) callPeer(ctx context.Context, to cluster.NodeID, req peerRequest) (resp peerResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	b, err := json.Marshal(req)
	if err != nil {
		return peerResponse{}, err
	}
	b, err = m.cfg.Peers.Call(ctx, to, cluster.MethodOffload, b)
	if err != nil {
		return peerResponse{}, err
	}
	if err := json.Unmarshal(b, &resp); err != nil {
		return peerResponse{}, fmt.Errorf("decode the answer of node %v: %w", to, err)
	}
	return resp, nil
}

// findGarbage returns the objects that no body needs now or later (O5). The state must be
// newer than their listing. The object of a local body may be an upload that waits for its
// read-back, unless a detach has closed the group.
func findGarbage(mail *state.Mail, objects []Object) (garbage []Object, err error) {
	// In this order, because a body can be offloaded until the group is closed.
	row, err := readOffloadRow(mail)
	if err != nil {
		return nil, err
	}
	closed := !row.Open && row.Generation != 0
	for _, o := range objects {
		b, found, err := mail.Body(o.Body)
		if err != nil {
			return nil, err
		}
		isInUse := b.Suffix == o.Suffix
		mayBeUpload := b.Suffix == 0 && !closed
		isNeeded := found && (isInUse || mayBeUpload)
		if !isNeeded {
			garbage = append(garbage, o)
		}
	}
	return garbage, nil
}

// confirmGarbage returns an error unless a second member finds the objects to be garbage too,
// because a damaged state here must not cause a deletion (O5).
func (w *worker) confirmGarbage(ctx context.Context, objects []Object) error {
	index, _ := w.mail.Applied()
	var errs []error
	for _, member := range w.cfg.Groups.Others(w.group) {
		resp, err := w.callPeer(ctx, member, peerRequest{w.group, index, objects})
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if !slices.Equal(resp.Garbage, objects) {
			return fmt.Errorf("node %v needs objects that this node finds to be garbage; run altmail check on both", member)
		}
		return nil
	}
	return fmt.Errorf("no second node confirms which objects are garbage: %w", findFailure(errs))
}

// measureDisks returns the usage of the disks of this node and of the members that answer.
func (m *Manager) measureDisks(ctx context.Context) []body.Usage {
	members := m.cfg.Groups.Others(cluster.Directory)
	all := make([]body.Usage, len(members))
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	runBatch(len(members), func(i int) error {
		resp, err := m.callPeer(ctx, members[i], peerRequest{})
		all[i] = body.Usage{Total: resp.Total, Free: resp.Free, Spare: resp.Spare}
		return err
	})
	return slices.DeleteFunc(append(all, m.Usage()), func(u body.Usage) bool { return u.Total == 0 })
}
