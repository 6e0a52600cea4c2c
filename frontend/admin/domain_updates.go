package admin

import (
	"cmp"
	"context"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/domain/publish"
)

// EnableDNSUpdates proves the access to a primary name server, and turns the updates on.
func (s *Server) EnableDNSUpdates(ctx context.Context, r *adminpb.EnableDNSUpdatesRequest) (*adminpb.Notes, error) {
	notes, err := s.c.Publisher.Enable(ctx, publish.Request{Primary: r.Primary, KeyFile: string(r.Key), TLSA: r.Tlsa})
	return &adminpb.Notes{Notes: notes}, err
}

// DisableDNSUpdates turns the updates off. Doing that twice is no error.
func (s *Server) DisableDNSUpdates(ctx context.Context, _ *adminpb.DNSUpdatesRequest) (*adminpb.Notes, error) {
	notes, err := s.c.Publisher.Disable(ctx)
	return &adminpb.Notes{Notes: notes}, err
}

// ShowDNSUpdates describes the updates, without the key's secret.
func (s *Server) ShowDNSUpdates(ctx context.Context, _ *adminpb.DNSUpdatesRequest) (*adminpb.DNSUpdates, error) {
	st, err := s.c.Publisher.ReadStatus(ctx)
	if err != nil {
		return nil, err
	}
	out := &adminpb.DNSUpdates{
		Enabled:  st.Primary != "",
		Paused:   st.IsPaused,
		Primary:  st.Primary,
		KeyName:  st.KeyName,
		Warnings: condition.ListTexts(st.Conditions, condition.Warning),
	}
	for _, part := range st.Parts {
		out.Parts = append(out.Parts, &adminpb.DNSUpdates_Part{Name: part.Name, Zone: part.Zone})
	}
	for _, n := range st.Nodes {
		node := &adminpb.DNSUpdates_Node{
			Name:      n.Name,
			State:     cmp.Or(string(n.State), "unknown"),
			Published: n.IsPublished,
		}
		for _, a := range n.Addresses {
			node.Addresses = append(node.Addresses, a.String())
		}
		for _, a := range n.Probed {
			node.Probed = append(node.Probed, a.String())
		}
		out.Nodes = append(out.Nodes, node)
	}
	return out, nil
}
