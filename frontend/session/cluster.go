package session

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore"
)

// ListLimit is how many connections a node lists at most.
const ListLimit = 10_000

const callTimeout = 3 * time.Second

// Session is one connection.
type Session struct {
	Node    cluster.NodeID      `json:"node"`
	ID      uint64              `json:"id"` // on that node, since its start
	Account mailstore.AccountID `json:"account"`
	Remote  string              `json:"remote"`
	Since   time.Time           `json:"since"`
	TLS     bool                `json:"tls"`
	Idle    bool                `json:"idle"`
}

// Filter selects the connections that match all fields that are set.
type Filter struct {
	Account mailstore.AccountID `json:"account,omitempty"`
	ID      uint64              `json:"id,omitempty"`
}

func (f Filter) match(i Info) bool {
	if f.Account != 0 && i.Account != f.Account {
		return false
	}
	return f.ID == 0 || i.ID == f.ID
}

// Server holds this node's connections. Registry implements it.
type Server interface {
	Sessions() []Info
	Kick(match func(Info) bool) int
}

// ClusterConfig holds the dependencies of Cluster. All fields but Auth are required.
type ClusterConfig struct {
	Self   cluster.NodeID
	Server Server
	Peers  cluster.Peers
	Groups cluster.Groups
	// Auth forgets the password of an account on each node that is asked to end its connections.
	Auth *auth.Authenticator
}

// Cluster knows the connections to all nodes. Its methods may be called at any
// time.
type Cluster struct{ c ClusterConfig }

// NewCluster returns a Cluster and starts answering requests from other nodes.
func NewCluster(c ClusterConfig) *Cluster {
	s := &Cluster{c}
	c.Peers.Handle(cluster.MethodClients, s.serveCall)
	return s
}

type request struct {
	Op string `json:"op"`
	Filter
}

const (
	opList = "list"
	opKick = "kick"
)

type reply struct {
	Sessions []Session `json:"sessions,omitempty"`
	// Count is how many matched, also beyond ListLimit.
	Count int `json:"count"`
}

func (s *Cluster) serveCall(_ context.Context, _ cluster.NodeID, b []byte) ([]byte, error) {
	var r request
	if err := json.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("bad request: %w", err)
	}
	var out reply
	switch r.Op {
	case opList:
		for _, i := range s.c.Server.Sessions() {
			if !r.match(i) {
				continue
			}
			out.Count++
			if out.Count <= ListLimit {
				out.Sessions = append(out.Sessions, Session{
					Node:    s.c.Self,
					ID:      i.ID,
					Account: i.Account,
					Remote:  i.Remote,
					Since:   i.Since,
					TLS:     i.TLS,
					Idle:    i.Idle,
				})
			}
		}
	case opKick:
		if s.c.Auth != nil && r.Account != 0 {
			s.c.Auth.ForgetPassword(r.Account)
		}
		out.Count = s.c.Server.Kick(r.match)
	default:
		return nil, errors.New("unknown operation")
	}
	return json.Marshal(&out)
}

// askNode sends an encoded request to one node, which may be this one.
func (s *Cluster) askNode(ctx context.Context, node cluster.NodeID, req []byte) (reply, error) {
	var answer []byte
	var err error
	if node == s.c.Self {
		answer, err = s.serveCall(ctx, node, req)
	} else {
		answer, err = s.c.Peers.Call(ctx, node, cluster.MethodClients, req)
	}
	if err != nil {
		return reply{}, err
	}
	var r reply
	err = json.Unmarshal(answer, &r)
	return r, err
}

// askNodes queries one node, or all for the zero id, and merges the replies. silent lists
// the nodes that did not answer.
func (s *Cluster) askNodes(
	ctx context.Context, node cluster.NodeID, r request,
) (sum reply, silent []cluster.NodeID, err error) {
	b, err := json.Marshal(&r)
	if err != nil {
		return sum, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	nodes := append(slices.Clone(s.c.Groups.Others(cluster.Directory)), s.c.Self)
	if !node.IsZero() {
		if !slices.Contains(nodes, node) {
			return sum, nil, cluster.ErrNotMember
		}
		nodes = []cluster.NodeID{node}
	}
	type result struct {
		node cluster.NodeID
		reply
		err error
	}
	results := make(chan result, len(nodes))
	for _, id := range nodes {
		go func() {
			answer, err := s.askNode(ctx, id, b)
			results <- result{id, answer, err}
		}()
	}
	for range nodes {
		one := <-results
		if one.err != nil {
			silent = append(silent, one.node)
			continue
		}
		sum.Count += one.Count
		sum.Sessions = append(sum.Sessions, one.Sessions...)
	}
	return sum, silent, nil
}

// List returns the matching connections, oldest first and at most ListLimit per node. It
// also returns the total count and the nodes that did not answer.
func (s *Cluster) List(ctx context.Context, f Filter) (list []Session, count int, silent []cluster.NodeID, err error) {
	sum, silent, err := s.askNodes(ctx, cluster.NodeID{}, request{opList, f})
	slices.SortFunc(sum.Sessions, func(a, b Session) int {
		return cmp.Or(a.Since.Compare(b.Since), slices.Compare(a.Node[:], b.Node[:]), cmp.Compare(a.ID, b.ID))
	})
	return sum.Sessions, sum.Count, silent, err
}

// Kick ends the connections that match, with a BYE, on one node, or on all for
// the zero id. It returns how many, and the nodes that did not answer.
func (s *Cluster) Kick(ctx context.Context, node cluster.NodeID, f Filter) (int, []cluster.NodeID, error) {
	sum, silent, err := s.askNodes(ctx, node, request{opKick, f})
	return sum.Count, silent, err
}
