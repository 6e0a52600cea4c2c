package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
)

// nodeNames returns a function that maps members to their names and other nodes to
// their ids.
func (s *Server) nodeNames() (func(cluster.NodeID) string, error) {
	nodes, err := s.c.Members.Store.Nodes()
	if err != nil {
		return nil, err
	}
	names := map[cluster.NodeID]string{}
	for _, n := range nodes {
		names[n.ID] = n.Name
	}
	return func(id cluster.NodeID) string {
		if n := names[id]; n != "" {
			return n
		}
		return id.String()
	}, nil
}

// ListAudit shows records of the audit log, a page at a time.
func (s *Server) ListAudit(ctx context.Context, r *adminpb.ListAuditRequest) (*adminpb.ListAuditResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	nodeName, err := s.nodeNames()
	if err != nil {
		return nil, err
	}
	concerns := func(*audit.Record) bool { return true }
	if r.Account != "" {
		concerns, err = s.matchAccount(ctx, r.Account)
		if err != nil {
			return nil, err
		}
	}
	limit := int(r.Limit)
	if limit <= 0 || limit > maxPage {
		limit = maxPage
	}

	out := &adminpb.ListAuditResponse{}
	err = s.c.Audit.List(ctx, r.After, func(x *audit.Record) bool {
		if !isInPeriod(r, x.Time) || !concerns(x) || !matchesNodeAndVerb(r, x, nodeName(x.Node)) {
			return true
		}
		if len(out.Records) == limit {
			out.Next = out.Records[limit-1].Number
			return false
		}
		out.Records = append(out.Records, convertAuditRecord(x, nodeName(x.Node)))
		return true
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// isInPeriod reports whether a time lies in the period that a request asks for.
func isInPeriod(r *adminpb.ListAuditRequest, t time.Time) bool {
	isEarly := r.Since != 0 && t.Before(time.Unix(r.Since, 0))
	isLate := r.Until != 0 && t.Unix() > r.Until
	return !isEarly && !isLate
}

// matchesNodeAndVerb reports whether a record has the node and the verb that a request asks for.
func matchesNodeAndVerb(r *adminpb.ListAuditRequest, x *audit.Record, nodeName string) bool {
	matchesNode := r.Node == "" || nodeName == r.Node || strings.HasPrefix(x.Node.String(), r.Node)
	matchesVerb := r.Verb == "" || x.Verb == r.Verb || strings.HasPrefix(x.Verb, r.Verb+" ")
	return matchesNode && matchesVerb
}

func convertAuditRecord(x *audit.Record, nodeName string) *adminpb.AuditRecord {
	out := &adminpb.AuditRecord{
		Number:  x.Seq,
		TimeMs:  x.Time.UnixMilli(),
		Node:    nodeName,
		Who:     x.Who.String(),
		Verb:    x.Verb,
		Object:  x.Object,
		Outcome: string(x.Outcome),
		Detail:  x.Detail,
	}
	if x.Account != 0 {
		out.Account = x.Account.String()
	}
	if x.Mark {
		out.Node = ""
		out.Who = ""
		out.Outcome = "mark"
		out.Detail = "the cluster was recovered or restored: numbers before this one may be lost"
	}
	return out
}

// findAuditedAccount returns the account of an id or an address, or 0. An address stands for its
// present owner, or else for the last one in the log.
func (s *Server) findAuditedAccount(ctx context.Context, name string) (mailstore.AccountID, error) {
	if n, err := strconv.ParseUint(name, 16, 64); err == nil {
		return mailstore.AccountID(n), nil
	}
	i, err := s.c.Provision.Directory.Resolve(ctx, name)
	if !errors.Is(err, mailstore.ErrNoAddress) {
		return i.ID, err
	}
	if reservation, err := s.c.Lookup.FindReservation(name); err == nil && reservation.Account != 0 {
		return reservation.Account, nil
	}
	var last mailstore.AccountID
	err = s.c.Audit.List(ctx, 0, func(x *audit.Record) bool {
		if x.Account != 0 && strings.EqualFold(x.Object, name) {
			last = x.Account
		}
		return true
	})
	return last, err
}

// matchAccount returns a test for the records of one account, given its id or an address.
func (s *Server) matchAccount(ctx context.Context, name string) (func(*audit.Record) bool, error) {
	id, err := s.findAuditedAccount(ctx, name)
	if err != nil {
		return nil, err
	}
	i, err := s.c.Lookup.AccountByID(id)
	if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
		return nil, err
	}
	names := append(i.Addresses, name)
	return func(x *audit.Record) bool {
		if x.Account != 0 {
			return x.Account == id
		}
		// Some calls are recorded by the address alone.
		return !x.Time.Before(i.Created) && slices.ContainsFunc(names, func(n string) bool {
			return strings.EqualFold(x.Object, n)
		})
	}, nil
}

// VerifyAudit verifies the audit log on every node.
func (s *Server) VerifyAudit(ctx context.Context, r *adminpb.VerifyAuditRequest) (*adminpb.VerifyAuditResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	var kept *audit.Head
	if r.Head != "" {
		h, err := audit.ParseHead(r.Head)
		if err != nil {
			return nil, connect.NewError(connect.CodeInvalidArgument, err)
		}
		kept = &h
	}
	name, err := s.nodeNames()
	if err != nil {
		return nil, err
	}
	copies, err := s.c.Audit.Verify(ctx, kept)
	if err != nil {
		return nil, err
	}
	own := &copies[0]
	out := &adminpb.VerifyAuditResponse{
		Head:     own.End.String(),
		Records:  own.Records,
		Dropped:  own.Base,
		Early:    own.Early,
		Days:     uint32(own.Days),
		Standing: string(own.Kept),
		Intact:   true,
	}
	for i := range copies {
		c := &copies[i]
		p := &adminpb.VerifyAuditResponse_Copy{Node: name(c.Node), Reachable: c.Err == nil}
		if p.Reachable {
			p.Head = c.End.String()
			p.Problems = c.Bad
			if c.End != own.End {
				p.Problems = append(p.Problems, "it ends with another record than "+name(own.Node)+"'s")
			}
			if c.Kept != own.Kept {
				problem := fmt.Sprintf("the head that was kept %s here, on %s it %s", string(c.Kept), name(own.Node), string(own.Kept))
				p.Problems = append(p.Problems, problem)
			}
		}
		out.Intact = out.Intact && len(p.Problems) == 0
		out.Copies = append(out.Copies, p)
	}
	return out, nil
}
