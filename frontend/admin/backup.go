package admin

import (
	"context"
	"encoding/hex"
	"errors"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// GrantBackup lets the holder of a key pull backups, sealed to recipients.
func (s *Server) GrantBackup(ctx context.Context, r *adminpb.GrantBackupRequest) (*adminpb.GrantBackupResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	g := grant.BackupGrant{Name: r.Name, Key: r.Key, Recipients: r.Recipients, Created: time.Now().UnixMilli()}
	if err := s.changeGrants(ctx, func(l []grant.BackupGrant) ([]grant.BackupGrant, error) { return grant.Add(l, g) }); err != nil {
		return nil, err
	}
	nodes, err := s.c.Members.Store.Nodes()
	if err != nil {
		return nil, err
	}
	id := s.c.Members.Local.Identity()
	ca := pki.Fingerprint(id.CA)
	out := &adminpb.GrantBackupResponse{Cluster: id.Cluster, Ca: hex.EncodeToString(ca[:])}
	for _, n := range nodes {
		if !n.Leaving {
			out.Nodes = append(out.Nodes, n.Address)
		}
	}
	s.c.Log.Info("backup granted", "grant", g.Name, "recipients", len(g.Recipients))
	return out, nil
}

// RevokeBackup ends a grant; a pull under way ends too.
func (s *Server) RevokeBackup(ctx context.Context, r *adminpb.RevokeBackupRequest) (*adminpb.RevokeBackupResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := s.changeGrants(ctx, func(l []grant.BackupGrant) ([]grant.BackupGrant, error) { return grant.Remove(l, r.Name) })
	if err != nil {
		return nil, err
	}
	s.c.Log.Info("backup grant revoked", "grant", r.Name)
	return &adminpb.RevokeBackupResponse{}, nil
}

func (s *Server) changeGrants(ctx context.Context, change func([]grant.BackupGrant) ([]grant.BackupGrant, error)) error {
	err := commit.ChangeRecord(ctx, s.c.Commit, grant.Record, func(list *[]grant.BackupGrant) (err error) {
		*list, err = change(*list)
		return err
	})
	return grantError(err)
}

func grantError(err error) error {
	switch {
	case errors.Is(err, grant.ErrName), errors.Is(err, grant.ErrRecipients), errors.Is(err, grant.ErrLimit):
		return connect.NewError(connect.CodeInvalidArgument, err)
	case errors.Is(err, grant.ErrExists):
		return connect.NewError(connect.CodeAlreadyExists, err)
	case errors.Is(err, grant.ErrUnknown):
		return connect.NewError(connect.CodeInvalidArgument, err)
	}
	return err
}

// ListBackupGrants lists the grants, oldest first.
func (s *Server) ListBackupGrants(
	ctx context.Context, _ *adminpb.ListBackupGrantsRequest,
) (*adminpb.ListBackupGrantsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.c.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	list, err := lookup.ReadRecord[[]grant.BackupGrant](s.c.Lookup, grant.Record)
	if err != nil {
		return nil, err
	}
	pulls, err := lookup.ReadRecord[grant.Pulls](s.c.Lookup, grant.PullsRecord)
	if err != nil {
		return nil, err
	}
	out := &adminpb.ListBackupGrantsResponse{}
	for _, g := range list {
		out.Grants = append(out.Grants, &adminpb.ListBackupGrantsResponse_Grant{
			Name:       g.Name,
			Recipients: g.Recipients,
			Created:    g.Created / 1000,
			LastPull:   pulls.Last[g.Name],
		})
	}
	return out, nil
}
