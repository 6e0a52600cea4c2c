package admin

import (
	"context"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// Settings reads and changes the configuration. The errors of Change may carry a connect.Code.
type Settings interface {
	List(ctx context.Context, current bool) (*adminpb.ListSettingsResponse, error)
	Change(ctx context.Context, set map[string]string, unset []string) (*adminpb.ChangeSettingsResponse, error)
	// Compare returns the warnings about nodes whose settings differ.
	Compare(map[cluster.NodeID]member.NodeReport) []condition.Condition
	// MinNodes returns the number of nodes below which the status warns.
	MinNodes() int
}

// ListSettings returns the settings in effect on this node.
func (s *Server) ListSettings(ctx context.Context, r *adminpb.ListSettingsRequest) (*adminpb.ListSettingsResponse, error) {
	return s.c.Settings.List(ctx, r.Current)
}

// SetSettings changes settings of the cluster.
func (s *Server) SetSettings(ctx context.Context, r *adminpb.SetSettingsRequest) (*adminpb.ChangeSettingsResponse, error) {
	return s.c.Settings.Change(ctx, r.Values, nil)
}

// UnsetSettings gives settings of the cluster their defaults.
func (s *Server) UnsetSettings(
	ctx context.Context, r *adminpb.UnsetSettingsRequest,
) (*adminpb.ChangeSettingsResponse, error) {
	return s.c.Settings.Change(ctx, nil, r.Keys)
}
