package admin

import (
	"context"
	"errors"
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
	names := map[cluster.NodeID]string{}
	for _, n := range nodes {
		names[n.ID] = n.Name
	}
	return func(id cluster.NodeID) string {
		if n := names[id]; n != "" {
			return n
		}
		return id.String()
	}, err
}

// ListAudit shows records of the audit log, a page at a time.
func (s *Server) ListAudit(ctx context.Context, r *connect.Request[adminpb.ListAuditRequest]) (*connect.Response[adminpb.ListAuditResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	name, err := s.nodeNames()
	if err != nil {
		return nil, apiError(err)
	}
	q := r.Msg
	var account mailstore.AccountID
	if q.Account != "" {
		// A closed account can be found only by the address in its records.
		if i, err := s.c.Provision.Find(ctx, q.Account); err == nil {
			account = i.ID
		}
	}
	limit := int(q.Limit)
	if limit <= 0 || limit > 1000 {
		limit = 1000
	}
	wanted := func(x *audit.Record) bool {
		return (q.Since == 0 || !x.Time.Before(time.Unix(q.Since, 0))) && (q.Until == 0 || x.Time.Before(time.Unix(q.Until, 0))) &&
			(q.Account == "" || account != 0 && x.Account == account || strings.EqualFold(x.Object, q.Account)) &&
			(q.Node == "" || name(x.Node) == q.Node || strings.HasPrefix(x.Node.String(), q.Node)) &&
			(q.Verb == "" || x.Verb == q.Verb || strings.HasPrefix(x.Verb, q.Verb+" "))
	}
	out := &adminpb.ListAuditResponse{}
	err = s.c.Audit.List(ctx, q.After, func(x *audit.Record) bool {
		if !wanted(x) {
			return true
		}
		if len(out.Records) == limit {
			out.Next = out.Records[limit-1].Number
			return false
		}
		p := &adminpb.AuditRecord{
			Number: x.Seq, TimeMs: x.Time.UnixMilli(), Node: name(x.Node), Who: x.Who.String(), Verb: x.Verb,
			Object: x.Object, Outcome: string(x.Outcome), Detail: x.Detail,
		}
		if x.Account != 0 {
			p.Account = x.Account.String()
		}
		if x.Mark {
			p.Node, p.Who, p.Outcome = "", "", "mark"
			p.Detail = "the cluster was recovered or restored: numbers before this one may be lost"
		}
		out.Records = append(out.Records, p)
		return true
	})
	if err != nil {
		return nil, apiError(err)
	}
	return connect.NewResponse(out), nil
}

// VerifyAudit verifies the audit log on every node.
func (s *Server) VerifyAudit(ctx context.Context, r *connect.Request[adminpb.VerifyAuditRequest]) (*connect.Response[adminpb.VerifyAuditResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	var kept *audit.Head
	if r.Msg.Head != "" {
		h, err := audit.ParseHead(r.Msg.Head)
		if err != nil {
			return nil, connect.NewError(connect.CodeInvalidArgument, err)
		}
		kept = &h
	}
	name, err := s.nodeNames()
	if err != nil {
		return nil, apiError(err)
	}
	copies, err := s.c.Audit.Verify(ctx, kept)
	if err != nil {
		return nil, apiError(err)
	}
	own := &copies[0]
	out := &adminpb.VerifyAuditResponse{
		Head: own.End.String(), Records: own.Records, Dropped: own.Base, Early: own.Early, Days: uint32(own.Days),
		Standing: string(own.Kept), Whole: true,
	}
	for i := range copies {
		c := &copies[i]
		p := &adminpb.VerifyAuditResponse_Copy{Node: name(c.Node), Reachable: c.Err == nil}
		if p.Reachable {
			p.Head, p.Problems = c.End.String(), c.Bad
			if c.End != own.End {
				p.Problems = append(p.Problems, "it ends with another record than "+name(own.Node)+"'s")
			}
			if c.Kept != own.Kept {
				p.Problems = append(p.Problems, "the head that was kept "+string(c.Kept)+" here, on "+name(own.Node)+" it "+string(own.Kept))
			}
		}
		out.Whole = out.Whole && len(p.Problems) == 0
		out.Copies = append(out.Copies, p)
	}
	return connect.NewResponse(out), nil
}

// KeepAudit sets how long records are kept.
func (s *Server) KeepAudit(ctx context.Context, r *connect.Request[adminpb.KeepAuditRequest]) (*connect.Response[adminpb.KeepAuditResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := s.c.Audit.Keep(ctx, r.Msg.Days)
	if errors.Is(err, mailstore.ErrLimit) {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	return reply(&adminpb.KeepAuditResponse{}, err)
}
