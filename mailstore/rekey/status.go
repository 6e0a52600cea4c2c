package rekey

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/crypto/keyring"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/directory"
)

// Local is a node's report on its own keys.
type Local struct {
	Source string `json:"source"` // of the unlock key, as the configuration names it
	Place  string `json:"place"`  // where that lies
	// Beside is set if the unlock key is on the same device as the data, where it gives
	// no protection against disk theft.
	Beside bool `json:"beside"`
	// Changed is when the older of its log key and its file key was made, in Unix seconds. It is 0
	// if that is not known yet.
	Changed int64 `json:"changed"`
}

// Node is a member with its keys.
type Node struct {
	ID      cluster.NodeID `json:"-"`
	Name    string         `json:"-"`
	Leaving bool           `json:"-"`
	Silent  bool           `json:"-"` // it does not answer: the rest is unknown
	Local
	Roots   map[uint32][]byte `json:"roots"` // marks
	Current uint32            `json:"current"`
	Logs    []uint32          `json:"logs"` // key epochs, ascending
	Files   []uint32          `json:"files"`
}

// HasKey reports whether the node has a certain root key.
func (n *Node) HasKey(epoch uint32, mark [16]byte) bool {
	return string(n.Roots[epoch]) == string(mark[:])
}

// Root describes a root key and the values sealed under it.
type Root struct {
	Epoch    uint32
	State    string
	Created  time.Time
	Since    time.Time // when it became current; zero before
	Accounts int
	Others   int // domains, join tokens, records
	// Waits names the members that do not hold it yet, while it is handed out.
	Waits []string
}

// Status describes the cluster's keys.
type Status struct {
	Roots []Root // by epoch, without those destroyed
	Nodes []Node
}

// stateNames are as operators read them.
var stateNames = map[directory.RootState]string{
	directory.RootSpreading: "handed out", directory.RootCurrent: "current", directory.RootRetiring: "retiring",
}

// Status looks at the directory as this node has it, and asks all members.
func (k *Keeper) Status(ctx context.Context) (*Status, error) {
	nodes, err := k.pollMembers(ctx)
	if err != nil {
		return nil, err
	}
	status := &Status{Nodes: nodes}
	err = k.Members.Read(func(r *directory.Reader) (err error) {
		status.Roots, err = describeRoots(ctx, r, nodes)
		return err
	})
	return status, err
}

// describeRoots returns the root keys that are not destroyed, and counts the values under each.
func describeRoots(ctx context.Context, r *directory.Reader, nodes []Node) ([]Root, error) {
	rows, err := r.Roots()
	if err != nil {
		return nil, err
	}
	var roots []Root
	indexByEpoch := map[uint32]int{}
	for _, row := range rows {
		if row.State == directory.RootDestroyed {
			continue
		}
		root := Root{Epoch: row.Epoch, State: stateNames[row.State], Created: time.UnixMilli(int64(row.Created))}
		if row.Since != 0 {
			root.Since = time.UnixMilli(int64(row.Since))
		}
		for _, n := range nodes {
			if row.State == directory.RootSpreading && !n.Leaving && !n.HasKey(row.Epoch, row.Mark) {
				root.Waits = append(root.Waits, n.Name)
			}
		}
		indexByEpoch[row.Epoch] = len(roots)
		roots = append(roots, root)
	}

	err = r.Sealed(func(s directory.Sealed) (bool, error) {
		i, ok := indexByEpoch[s.Epoch()]
		if !ok {
			return true, ctx.Err()
		}
		if s.What == pb.Reseal_ACCOUNT {
			roots[i].Accounts++
		} else {
			roots[i].Others++
		}
		return true, ctx.Err()
	})
	return roots, err
}

// pollMembers asks every member at once what it holds.
func (k *Keeper) pollMembers(ctx context.Context) ([]Node, error) {
	members, err := k.Members.Nodes()
	if err != nil {
		return nil, err
	}
	out := make([]Node, len(members))
	var calls boundary.Group
	for i, m := range members {
		calls.Go(func() {
			var n Node
			err := k.callMember(ctx, m.ID, request{Op: opReport}, &n)
			n.ID = m.ID
			n.Name = m.Name
			n.Leaving = m.Leaving
			n.Silent = err != nil
			out[i] = n
		})
	}
	calls.Wait()
	return out, nil
}

// request is a call to another member. These are few and small, so they are JSON.
type request struct {
	Op    string `json:"op"`
	Epoch uint32 `json:"epoch,omitempty"`
}

const (
	opReport = "report" // answered by a Node
	opRoot   = "root"   // answered by a root key
)

const callTimeout = 2 * time.Second

func (k *Keeper) callMember(ctx context.Context, to cluster.NodeID, r request, out any) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if to == k.Self {
		b, err = k.serveCall(ctx, k.Self, b)
	} else {
		b, err = k.Peers.Call(ctx, to, cluster.MethodKeys, b)
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(b, out)
}

// serveCall answers the other members.
func (k *Keeper) serveCall(ctx context.Context, from cluster.NodeID, b []byte) ([]byte, error) {
	var r request
	if err := json.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("bad request: %w", err)
	}
	switch r.Op {
	case opReport:
		n, err := k.localReport()
		if err != nil {
			return nil, err
		}
		return json.Marshal(n)
	case opRoot:
		key, err := k.sendRootKey(ctx, from, r.Epoch)
		if err != nil {
			return nil, err
		}
		return json.Marshal(key[:])
	}
	return nil, errors.New("unknown operation")
}

func (k *Keeper) localReport() (*Node, error) {
	marks, err := k.Ring.RootMarks()
	if err != nil {
		return nil, err
	}
	n := &Node{Local: k.Local(), Roots: map[uint32][]byte{}, Current: uint32(k.Ring.CurrentRoot())}
	for e, m := range marks {
		n.Roots[uint32(e)] = m[:]
	}
	for _, e := range k.Ring.LogKeyEpochs() {
		n.Logs = append(n.Logs, uint32(e))
	}
	for _, e := range k.Ring.FileKeyEpochs() {
		n.Files = append(n.Files, uint32(e))
	}
	return n, nil
}

// sendRootKey hands a root key to a member. This node may not have heard yet that the member was
// evicted, so it asks a majority first: only the directory admits a peer (H6).
func (k *Keeper) sendRootKey(
	ctx context.Context, to cluster.NodeID, epoch uint32,
) (key [keyring.KeySize]byte, err error) {
	if err := k.Members.Sync(ctx); err != nil {
		return key, err
	}
	member := false
	err = k.Members.Read(func(r *directory.Reader) (err error) {
		_, member, err = r.Node(to)
		return err
	})
	if err != nil {
		return key, err
	}
	if !member {
		return key, cluster.ErrNotMember
	}
	key, ok := k.Ring.Roots()[keyring.Epoch(epoch)]
	if !ok {
		return key, keyring.ErrNoEpoch
	}
	return key, nil
}
