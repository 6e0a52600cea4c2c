package admin

import (
	"context"
	"math"
	"strings"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
)

// TraceMail lists what happened to messages at all nodes.
func (s *Server) TraceMail(ctx context.Context, r *adminpb.TraceMailRequest) (*adminpb.TraceMailResponse, error) {
	f := provision.TraceFilter{To: r.To, From: r.From, ID: r.Id, AllAccounts: r.AllAccounts}
	if r.Since != 0 {
		f.Since = time.Unix(r.Since, 0)
	}
	t, err := s.c.Provision.Tracer.TraceMail(ctx, f)
	out := &adminpb.TraceMailResponse{
		KeepSeconds: uint32(t.Keep / time.Second),
		Notes:       t.Notes,
		Dropped:     uint32(min(t.Dropped, math.MaxUint32)),
		More:        t.More,
	}
	if !t.Oldest.IsZero() {
		out.Oldest = t.Oldest.UTC().Format(time.RFC3339)
	}
	// Strangers choose these bytes, and protobuf refuses a text that is not UTF-8.
	clean := func(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
	for _, e := range t.Events {
		out.Events = append(out.Events, &adminpb.TraceEvent{
			Time:      e.Time.Format("2006-01-02T15:04:05.000Z07:00"),
			Node:      e.Node,
			Id:        e.ID,
			From:      clean(e.From),
			Author:    clean(e.Author),
			To:        clean(e.To),
			Remote:    clean(e.Remote),
			Service:   e.Service,
			Account:   e.Account,
			Outgoing:  e.Outgoing,
			Outcome:   e.Outcome,
			Detail:    clean(e.Detail),
			Mailboxes: e.Mailboxes,
		})
	}
	return out, err
}
