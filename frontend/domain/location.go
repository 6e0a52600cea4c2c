package domain

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// ParseLocation returns the location with a name, or mailstore.ErrBadName.
func ParseLocation(name string) (lookup.Location, error) {
	for _, location := range []lookup.Location{lookup.Here, lookup.Elsewhere, lookup.Partly} {
		if name == location.String() {
			return location, nil
		}
	}
	return lookup.Here, mailstore.NewError(mailstore.ErrBadName, "%q is not one of here, elsewhere, partly", name)
}

// AddDomainAt is AddDomain for a domain that has a location from its first moment.
func (s *Service) AddDomainAt(ctx context.Context, name string, location lookup.Location) (notes []string, err error) {
	domain, err := CleanName(name)
	if err != nil {
		return nil, err
	}
	if err := s.storeLocation(ctx, domain, location); err != nil {
		return nil, err
	}
	if err := s.Commit.AddDomain(ctx, domain); err != nil { // AddDomain keeps only the location of a known domain
		return nil, err
	}
	return s.AddDomain(ctx, domain)
}

// clearStaleLocation removes the location of a domain that does not exist. An interrupted removal or
// AddDomainAt leaves one behind.
func (s *Service) clearStaleLocation(ctx context.Context, domain string) error {
	known, err := s.Lookup.LocalDomain(domain)
	if err != nil || known {
		return err
	}
	settings, err := s.Lookup.ReadDomainSettings(domain)
	if err != nil || settings.Location == lookup.Here {
		return err
	}
	return s.storeLocation(ctx, domain, lookup.Here)
}

// SetLocation says where the mail of a domain is delivered. It returns mailstore.ErrNoAddress for an
// unknown domain, and mailstore.ErrNotPermitted for a customer's.
func (s *Service) SetLocation(ctx context.Context, name string, location lookup.Location) (notes []string, err error) {
	domain, err := CleanName(name)
	if err != nil {
		return nil, err
	}
	known, err := s.Lookup.HasDomain(ctx, domain)
	if err != nil {
		return nil, err
	}
	if !known {
		return nil, unknownDomain(domain)
	}
	if err := s.storeLocation(ctx, domain, location); err != nil {
		return nil, err
	}
	return []string{s.DescribeLocation(domain)}, nil
}

func (s *Service) storeLocation(ctx context.Context, domain string, location lookup.Location) error {
	return s.Commit.ChangeDomainSettings(ctx, domain, func(settings *lookup.DomainSettings) error {
		if settings.Owner != 0 {
			return mailstore.NewError(mailstore.ErrNotPermitted,
				"%s belongs to a customer, so its MX records decide where it is", domain)
		}
		settings.Location = location
		return nil
	})
}

// AttachRelay calls storeRoute, which gives a destination a relay. If the destination is a domain of the
// operator that is here, that domain is partly here afterwards.
func (s *Service) AttachRelay(ctx context.Context, destination string, storeRoute func() error) (notes []string, err error) {
	isHere, err := s.isOwnDomainAt(ctx, destination, lookup.Here)
	if err != nil {
		return nil, err
	}
	if !isHere {
		return nil, storeRoute()
	}
	if err := storeRoute(); err != nil {
		return nil, err
	}
	return s.SetLocation(ctx, destination, lookup.Partly)
}

// DetachRelay undoes the change of location by AttachRelay, after the route has been removed.
func (s *Service) DetachRelay(ctx context.Context, destination string) (notes []string, err error) {
	isPartly, err := s.isOwnDomainAt(ctx, destination, lookup.Partly)
	if err != nil || !isPartly {
		return nil, err
	}
	return s.SetLocation(ctx, destination, lookup.Here)
}

// UsesRelay reports whether a destination's relay carries incoming mail, or would after AttachRelay.
func (s *Service) UsesRelay(ctx context.Context, destination string) (bool, error) {
	return s.isOwnDomainAt(ctx, destination, lookup.Here, lookup.Partly)
}

// isOwnDomainAt reports whether a name is that of one of the operator's domains at one of the locations.
func (s *Service) isOwnDomainAt(ctx context.Context, name string, locations ...lookup.Location) (bool, error) {
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return false, err
	}
	known, err := s.Lookup.LocalDomain(name)
	if err != nil || !known {
		return false, err
	}
	settings, err := s.Lookup.ReadDomainSettings(name)
	if err != nil {
		return false, err
	}
	return settings.Owner == 0 && slices.Contains(locations, settings.Location), nil
}

// DescribeLocation says where a domain's mail goes.
func (s *Service) DescribeLocation(domain string) string {
	location, err := s.Lookup.LocateDomain(domain)
	switch {
	case err != nil:
		return fmt.Sprintf("could not look up where %s is: %v", domain, err)
	case location == lookup.Elsewhere:
		return domain + " is elsewhere: mail from this cluster follows its MX records, or its route if it has one"
	case location == lookup.Partly:
		return domain + " is partly here: mail for addresses that do not exist here takes its route, or else follows its MX records"
	}
	return "mail for " + domain + " is now accepted here"
}

// excuseMove makes those findings optional that are normal while the operator moves a domain: its MX
// records and the policy that names them, and all records of a domain that is elsewhere, unless other
// domains refer to them.
func (s *Service) excuseMove(r *zone.Result) error {
	settings, err := s.Lookup.ReadDomainSettings(r.Domain)
	if err != nil || settings.Owner != 0 || settings.Location == lookup.Here {
		return err
	}
	needsNoRecord := settings.Location == lookup.Elsewhere && r.Domain != s.DescribeProvider().Domain
	for i, f := range r.Findings {
		isPolicy := f.Name == "mta-sts."+r.Domain || f.Name == "_mta-sts."+r.Domain
		if needsNoRecord || f.Type == "MX" || isPolicy {
			r.Findings[i].Optional = true
		}
	}
	r.Notes = append(r.Notes, s.DescribeLocation(r.Domain))
	return nil
}

// ListLocationNotes returns the line of cluster status about domains that are not wholly here.
func (s *Service) ListLocationNotes() []condition.Condition {
	count, err := s.Lookup.CountMovingDomains()
	if err != nil {
		return []condition.Condition{condition.Unreadable.New("domains", "the settings of a domain cannot be read; run: altmail check")}
	}
	if count == 0 {
		return nil
	}
	return []condition.Condition{domainsMoving.New("", "domains that are elsewhere or partly here: %d; see altmail domain list", count)}
}

// IsClusterHost reports whether a name is the mail host, a former one, or one that a member has reported
// as its own. It reads this node's state.
func (s *Service) IsClusterHost(name string) (bool, error) {
	isName := func(host string) bool { return strings.EqualFold(host, name) }
	p := s.DescribeProvider()
	if isName(p.MailHost) || slices.ContainsFunc(p.FormerHosts, isName) {
		return true, nil
	}
	members, _, err := s.ReadNodes()
	if err != nil {
		return false, err
	}
	for _, m := range members {
		if isName(m.Host) || isName(m.IPv4.Name) || isName(m.IPv6.Name) {
			return true, nil
		}
	}
	return false, nil
}
