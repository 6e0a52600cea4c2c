package admin

import (
	"cmp"
	"context"
	"crypto/x509"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
)

// ListCertificates lists the cluster's automatic certificates, after this node's file if it has one.
func (s *Server) ListCertificates(
	context.Context, *adminpb.ListCertificatesRequest,
) (*adminpb.ListCertificatesResponse, error) {
	all, err := s.c.Certificates.List()
	if err != nil {
		return nil, err
	}
	out := &adminpb.ListCertificatesResponse{}
	if leaf := s.c.Certificates.FindFileCertificate(); leaf != nil {
		for _, name := range leaf.DNSNames {
			out.Certificates = append(out.Certificates, describeCertificate(name, "file", leaf))
		}
	}
	for _, c := range all {
		row := describeCertificate(c.Name, "valid", c.Leaf)
		row.Problem = c.Problem
		if c.Leaf == nil {
			row.State = "missing"
		} else if time.Now().After(c.Leaf.NotAfter) {
			row.State = "expired"
		} else if c.Due {
			row.State = "renewing"
		} else {
			row.Renews = c.RenewAt.UTC().Format(time.RFC3339)
		}
		out.Certificates = append(out.Certificates, row)
	}
	return out, nil
}

func describeCertificate(name, state string, leaf *x509.Certificate) *adminpb.Certificate {
	out := &adminpb.Certificate{Name: name, State: state}
	if leaf != nil {
		out.Issuer = cmp.Or(leaf.Issuer.CommonName, leaf.Issuer.String())
		out.Serial = leaf.SerialNumber.Text(16)
		out.Expires = leaf.NotAfter.UTC().Format(time.RFC3339)
	}
	return out
}

// RenewCertificates asks for orders now. It does not wait for them.
func (s *Server) RenewCertificates(
	ctx context.Context, req *adminpb.RenewCertificatesRequest,
) (*adminpb.RenewCertificatesResponse, error) {
	if err := s.c.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	names, err := s.c.Certificates.Renew(ctx, req.Name)
	if err != nil {
		return nil, err
	}
	return &adminpb.RenewCertificatesResponse{Names: names}, nil
}
