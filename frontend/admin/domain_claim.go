package admin

import (
	"context"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/owndomain"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
)

func (s *Server) useOwnDomains() owndomain.Service { return owndomain.Service{Rules: s.c.Provision} }

// findClaimant returns the account of a request, and names the domain in the audit record.
func (s *Server) findClaimant(ctx context.Context, r *adminpb.DomainClaimRequest) (mailstore.AccountID, error) {
	audit.AddDetail(ctx, "domain="+r.Domain)
	i, err := s.c.Provision.Directory.Find(ctx, r.Account)
	return i.ID, err
}

// AddDomainClaim asks for a domain in a customer's name, and returns the record that proves it.
func (s *Server) AddDomainClaim(ctx context.Context, r *adminpb.DomainClaimRequest) (*adminpb.DomainClaim, error) {
	id, err := s.findClaimant(ctx, r)
	if err != nil {
		return nil, err
	}
	name, err := s.useOwnDomains().AddClaim(ctx, id, r.Domain)
	if err != nil {
		return nil, err
	}
	d, err := s.useOwnDomains().DescribeDomain(id, name)
	if err != nil {
		return nil, err
	}
	return s.convertClaim(id, d, true), nil
}

// CheckDomainClaim looks up a claim's records now, and acts on them.
func (s *Server) CheckDomainClaim(ctx context.Context, r *adminpb.DomainClaimRequest) (*adminpb.DomainClaim, error) {
	id, err := s.findClaimant(ctx, r)
	if err != nil {
		return nil, err
	}
	d, err := s.useOwnDomains().CheckClaim(ctx, id, r.Domain)
	if err != nil {
		return nil, err
	}
	return s.convertClaim(id, d, true), nil
}

// RemoveDomainClaim takes a domain and its addresses from a customer.
func (s *Server) RemoveDomainClaim(ctx context.Context, r *adminpb.DomainClaimRequest) (*adminpb.Notes, error) {
	id, err := s.findClaimant(ctx, r)
	if err != nil {
		return nil, err
	}
	note := r.Account + " now has no claim to " + r.Domain
	return &adminpb.Notes{Notes: []string{note}}, s.useOwnDomains().RemoveClaim(ctx, id, r.Domain)
}

// AdoptDomain makes a customer's domain one of the operator's.
func (s *Server) AdoptDomain(ctx context.Context, r *adminpb.DomainRequest) (*adminpb.Notes, error) {
	note := "you now manage " + r.Domain + ", and its location no longer follows its MX records; see altmail domain list"
	return &adminpb.Notes{Notes: []string{note}}, s.useOwnDomains().AdoptDomain(ctx, r.Domain)
}

// ListDomainClaims lists an account's claims, or the domains that customers own, by name.
func (s *Server) ListDomainClaims(
	ctx context.Context, r *adminpb.ListDomainClaimsRequest,
) (*adminpb.ListDomainClaimsResponse, error) {
	ids, err := s.listClaimants(ctx, r.Account)
	if err != nil {
		return nil, err
	}
	out := &adminpb.ListDomainClaimsResponse{}
	for _, id := range ids {
		domains, err := s.useOwnDomains().DescribeDomains(id)
		if err != nil {
			return nil, err
		}
		for _, d := range domains {
			if r.Account != "" || d.State != owndomain.Pending {
				out.Claims = append(out.Claims, s.convertClaim(id, d, r.Account != ""))
			}
		}
	}
	slices.SortFunc(out.Claims, func(a, b *adminpb.DomainClaim) int { return strings.Compare(a.Domain, b.Domain) })
	return out, nil
}

// listClaimants returns the account of an address, or for "" all that own a domain.
func (s *Server) listClaimants(ctx context.Context, account string) (ids []mailstore.AccountID, err error) {
	if account != "" {
		i, err := s.c.Provision.Directory.Find(ctx, account)
		return []mailstore.AccountID{i.ID}, err
	}
	if err := s.c.Provision.Directory.CheckMajority(ctx); err != nil {
		return nil, err
	}
	owned, err := s.c.Provision.Lookup.ListOwnedDomains()
	if err != nil {
		return nil, err
	}
	for _, d := range owned {
		ids = append(ids, d.Owner)
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

func (s *Server) convertClaim(id mailstore.AccountID, d owndomain.Domain, withRecords bool) *adminpb.DomainClaim {
	out := &adminpb.DomainClaim{
		Domain:    d.Name,
		Account:   s.c.Provision.Lookup.NameAccount(id),
		State:     string(d.State),
		Addresses: uint32(len(d.Addresses)),
		Faults:    uint32(d.Faults),
	}
	if d.Proof.Problem != "" {
		out.Faults++
	}
	if !d.Removal.IsZero() {
		out.Removal = d.Removal.Format(time.DateOnly)
	}
	if !withRecords {
		return out
	}
	for _, r := range slices.Concat([]owndomain.Record{d.Proof}, d.Needed, d.Optional) {
		out.Records = append(out.Records, &adminpb.DomainClaim_Record{
			Line:     r.String(),
			Optional: slices.Contains(d.Optional, r),
			Checked:  r.Checked,
			Problem:  r.Problem,
		})
	}
	return out
}
