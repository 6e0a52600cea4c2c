package pull

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/wire"
)

// maxNodes bounds the addresses that one pull tries.
const maxNodes = 256

// findNodes looks for the cluster among the members of the last snapshot, then at the given addresses,
// and then at the mail host. It also asks the members that the answers name.
func (p *puller) findNodes(ctx context.Context) ([]nodeStatus, error) {
	if p.o.Chosen {
		return p.askNodes(ctx, p.o.Nodes), nil
	}
	last, err := p.members.findMembers(ctx, p.o.Storage)
	if err != nil {
		return nil, err
	}
	var answers []nodeStatus
	for _, addrs := range [][]string{last.Nodes, p.o.Nodes, last.MailHost} {
		answers = append(answers, p.askNodes(ctx, addrs)...)
		if slices.ContainsFunc(answers, func(a nodeStatus) bool { return a.err == nil }) {
			break
		}
	}
	var members []string
	for _, a := range answers {
		members = append(members, a.status.Members...)
	}
	// These come first, because the mail host may lead to another node at each connection.
	return append(p.askNodes(ctx, members), answers...), nil
}

// rankNodes asks the nodes how they are and puts the best one first: one that has
// every body and leads the fewest groups. It returns the cluster's id.
func (p *puller) rankNodes(ctx context.Context) (name string, err error) {
	answers, err := p.findNodes(ctx)
	if err != nil {
		return "", err
	}
	var up []nodeStatus
	var down []*node
	var errs []error
	for _, a := range answers {
		if a.err != nil {
			errs = append(errs, a.err)
			down = append(down, a.node)
			continue
		}
		up = append(up, a)
	}
	if len(up) == 0 {
		return "", explainNoAnswer(errs)
	}
	if !p.o.Chosen {
		slices.SortStableFunc(up, compareAsSource)
	}

	name = up[0].status.Cluster
	var nodes []*node
	for _, a := range up {
		if a.status.Cluster != name {
			return "", fmt.Errorf("the nodes belong to different clusters, %s and %s; check --from",
				a.status.Cluster, name)
		}
		nodes = append(nodes, a.node)
	}
	p.nodes = append(nodes, down...)
	return name, nil
}

// nodeStatus is a node's answer to the request for its status.
type nodeStatus struct {
	node   *node
	status wire.Status
	err    error
}

// askNodes adds the nodes at those addresses that are new, and asks them at once for their status. It
// returns the answers in the order of their arrival.
func (p *puller) askNodes(ctx context.Context, addrs []string) []nodeStatus {
	known := len(p.nodes)
	arrived := make(chan nodeStatus)
	for _, addr := range addrs {
		if len(p.nodes) == maxNodes || slices.ContainsFunc(p.nodes, func(n *node) bool { return n.addr == addr }) {
			continue
		}
		n := newNode(addr, p.o.Dial, p.trackConn)
		p.nodes = append(p.nodes, n)
		go func() {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			a := nodeStatus{node: n}
			a.err = n.callJSON(ctx, "GET", "status", nil, &a.status)
			arrived <- a
		}()
	}
	var answers []nodeStatus
	for range p.nodes[known:] {
		answers = append(answers, <-arrived)
	}
	return answers
}

// explainNoAnswer returns the first refusal among the errors of all nodes, or else ErrUnreachable.
func explainNoAnswer(errs []error) error {
	for _, err := range errs {
		if errors.Is(err, grant.ErrRefused) {
			return err
		}
	}
	return fmt.Errorf("%w: %w\nif the cluster has moved to other hosts, pull once with --from HOST:PORT",
		ErrUnreachable, errors.Join(errs...))
}

// compareAsSource sorts nodes that have every body first, and then by how many groups they lead.
func compareAsSource(a, b nodeStatus) int {
	switch {
	case a.status.Complete == b.status.Complete:
		return cmp.Compare(a.status.Leads, b.status.Leads)
	case a.status.Complete:
		return -1
	default:
		return 1
	}
}
