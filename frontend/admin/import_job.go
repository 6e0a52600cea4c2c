package admin

import (
	"context"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/importjob"
	"altmail.se/altmail/mailstore/lookup"
)

// StartImportJob lets the cluster copy mail from another server into an account.
func (s *Server) StartImportJob(ctx context.Context, r *adminpb.StartImportJobRequest) (*adminpb.ImportJob, error) {
	defer clear(r.Password)
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.c.Provision.Accounts.OpenForImport(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	imports := importjob.Service{Rules: s.c.Provision}
	q := importjob.Request{Server: r.Server, User: r.User, Password: string(r.Password), Again: r.Again, ByOperator: true}
	if err := imports.StartImport(ctx, a.ID(), q); err != nil {
		return nil, err
	}
	return describeImportJob(a)
}

// ShowImportJob returns an account's latest import job.
func (s *Server) ShowImportJob(ctx context.Context, r *adminpb.ImportJobRequest) (*adminpb.ImportJob, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	return describeImportJob(a)
}

// CancelImportJob ends an account's import job, if one is active.
func (s *Server) CancelImportJob(ctx context.Context, r *adminpb.ImportJobRequest) (*adminpb.ImportJob, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	imports := importjob.Service{Rules: s.c.Provision}
	if err := imports.CancelImport(ctx, a.ID()); err != nil {
		return nil, err
	}
	return describeImportJob(a)
}

func describeImportJob(a *lookup.Account) (*adminpb.ImportJob, error) {
	status, err := importjob.ReadStatus(a)
	if err != nil {
		return nil, err
	}
	return &adminpb.ImportJob{
		State:       string(status.State),
		Reason:      string(status.Reason),
		Explanation: status.Reason.Explain(),
		Server:      status.Server,
		User:        status.User,
		Started:     max(0, status.Started.Unix()),
		Ended:       max(0, status.Ended.Unix()),
		Total:       uint32(status.Total),
		Copied:      uint32(status.Copied),
		CopiedBytes: status.Bytes,
		Known:       uint32(status.CountKnown()),
		LeftOut:     uint32(status.LeftOut),
	}, nil
}
