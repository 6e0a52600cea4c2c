package owndomain

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	firm         = "firm.example"
	ourMX        = "10 mail.example.org."
	otherMX      = "10 mx.other.example."
	providerZone = provisiontest.ProviderZone
)

// shop is the provider example.org. Its two customers have a plan with two domains.
type shop struct {
	*provisiontest.Shop
	service Service
	monitor *Monitor
	dns     *dnstest.Server
}

func newShop(t *testing.T) *shop {
	s := &shop{Shop: provisiontest.NewShop(t)}
	s.service = Service{s.Rules}
	s.monitor = &Monitor{Service: s.service}
	s.dns = provisiontest.PublishProvider(t, s.Domains)
	s.setLimit(2)
	s.SetTerms("anna@example.org", provision.TermsChange{Plan: "plus"})
	s.SetTerms("bo@example.org", provision.TermsChange{Plan: "plus"})
	return s
}

func (s *shop) setLimit(domains int) {
	s.Helper()
	_, err := s.Plans.SetPlan(s.Context(), "plus", func(p *lookup.Plan) { p.Domains = domains })
	s.Is(err, nil)
}

func (s *shop) addClaim(id mailstore.AccountID) {
	s.Helper()
	_, err := s.service.AddClaim(s.Context(), id, firm)
	s.Is(err, nil)
}

func (s *shop) deriveProof(id mailstore.AccountID) string {
	s.Helper()
	proof, err := s.Lookup.DeriveDomainProof(id, firm)
	s.Is(err, nil)
	return proof
}

// publishZone gives the firm only an MX record and the proofs of some accounts.
func (s *shop) publishZone(mx string, provers ...mailstore.AccountID) {
	s.Helper()
	zone := providerZone + firm + ". MX " + mx + "\n"
	for _, id := range provers {
		zone += fmt.Sprintf("%s. TXT %q\n", firm, s.deriveProof(id))
	}
	s.dns.Set(zone)
}

// publishNeeded adds the needed records but the MX.
func (s *shop) publishNeeded(d Domain) {
	for _, r := range d.Needed {
		if r.Type != "MX" {
			s.dns.Add(r.String())
		}
	}
}

// expectCheck checks a claim as its user does.
func (s *shop) expectCheck(id mailstore.AccountID, want State) Domain {
	s.Helper()
	d, err := s.service.CheckClaim(s.Context(), id, firm)
	s.Is(err, nil)
	if d.State != want {
		s.Fatalf("the domain is %s (%s), want %s", d.State, d.Proof.Problem, want)
	}
	return d
}

func (s *shop) addAddress(id mailstore.AccountID, local string) error {
	return s.Addresses.AddDomainAddress(s.Context(), id, local+"@"+firm)
}

// moveIn gives an account the firm with all records, and the address info.
func (s *shop) moveIn(id mailstore.AccountID) {
	s.Helper()
	s.addClaim(id)
	s.publishZone(ourMX, id)
	s.publishNeeded(s.expectCheck(id, Here))
	s.expectCheck(id, Here)
	s.Is(s.addAddress(id, "info"), nil)
}

// runMonitor lets the monitor plan its checks, and make those that are due after a time.
func (s *shop) runMonitor(after time.Duration) {
	s.Helper()
	_, err := s.monitor.Step(s.Context())
	s.Is(err, nil)
	s.AdvanceTime(after)
	_, err = s.monitor.Step(s.Context())
	s.Is(err, nil)
}

// routeMail returns the account that gets mail from outside for a name at the firm.
func (s *shop) routeMail(local string) (mailstore.AccountID, error) {
	r, err := smtp.NewDirectory(s.Lookup, "node1.example.org", smtp.DirectoryHooks{}).Route(s.Context(), local, firm, 1)
	return r.Account, err
}

// isBounce reports whether an error of routeMail refuses the mail for good.
func isBounce(err error) bool {
	return errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, smtp.ErrNotLocal)
}

// expectReceiver checks who gets the mail for a name at the firm. With 0 it must bounce.
func (s *shop) expectReceiver(local string, want mailstore.AccountID) {
	s.Helper()
	got, err := s.routeMail(local)
	if want == 0 {
		if !isBounce(err) {
			s.Fatalf("the mail for %s does not bounce: %v", local, err)
		}
	} else if err != nil || got != want {
		s.Fatalf("mail for %s goes to %v, want %v; error %v", local, got, want, err)
	}
}

func (s *shop) expectSender(id mailstore.AccountID, local string, want bool) {
	s.Helper()
	got, err := s.Lookup.MaySendAs(s.Context(), id, local+"@"+firm)
	if err != nil || got != want {
		s.Fatalf("may send as %s: %v, want %v; error %v", local, got, want, err)
	}
}

// expectUnknown checks that nothing of the cluster treats the firm as its own.
func (s *shop) expectUnknown() {
	s.Helper()
	isLocal, err := s.Lookup.HasOrganization(firm)
	s.Is(err, nil)
	keys, err := s.Lookup.DomainKeys(firm)
	s.Is(err, nil)
	settings, err := s.Lookup.ReadDomainSettings(firm)
	s.Is(err, nil)
	if isLocal || keys != nil || settings != (lookup.DomainSettings{}) {
		s.Fatalf("the cluster knows the domain: local %v, keys %s, settings %+v", isLocal, keys, settings)
	}
	s.expectReceiver("info", 0)
	s.expectReceiver("postmaster", 0)
}

func (s *shop) expectNotices(id mailstore.AccountID, count uint32) {
	s.Helper()
	s.ExpectStep(id, s.ReadInfo(id).Step, count)
}

func (s *shop) expectNoClaim(id mailstore.AccountID) {
	s.Helper()
	_, err := s.service.DescribeDomain(id, firm)
	s.Is(err, errNoClaim)
}
