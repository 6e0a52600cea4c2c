package publish

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/frontend/dns/update"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// Request has the arguments of Enable. A zero field keeps the stored value.
type Request struct {
	Primary string // see ParsePrimary
	KeyFile string // the content; see update.ParseKey
	TLSA    *bool  // whether to publish TLSA records, which is the default
}

// ParsePrimary parses an IP address with an optional port. It takes no name, so that a failover
// needs no resolver.
func ParsePrimary(text string) (netip.AddrPort, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		return netip.AddrPortFrom(addr, 53), nil
	}
	addr, err := netip.ParseAddrPort(text)
	if err != nil {
		return netip.AddrPort{}, errors.New("the primary must be an IP address, with or without a port")
	}
	return addr, nil
}

// Enable proves the access to the primary and turns the updates on. It also ends a pause. It returns
// notes for the operator. After an error, the stored settings are unchanged.
func (p *Publisher) Enable(ctx context.Context, r Request) (notes []string, err error) {
	old, err := p.syncState(ctx)
	if err != nil {
		return nil, err
	}
	next, err := p.applyRequest(old, r)
	if err != nil {
		return nil, err
	}
	if err := p.checkProvider(next); err != nil {
		return nil, err
	}
	next.Zones, notes, err = p.findZones(ctx, next)
	if err != nil {
		return nil, classifyFailure(err)
	}
	if err := p.writeTestRecord(ctx, next); err != nil {
		return nil, classifyFailure(err)
	}
	err = commit.ChangeRecord(ctx, p.cfg.Domains.Commit, stateRecord, func(st *state) error {
		if st.Version != old.Version {
			return mailstore.NewError(mailstore.ErrConflict, "another command has changed the updates; try again")
		}
		next.OwnTLSA = st.OwnTLSA
		*st = next
		return nil
	})
	if err != nil {
		return nil, err
	}
	if old.Primary.IsValid() && !bytes.Equal(old.KeyDigest, next.KeyDigest) {
		notes = append(notes, "the cluster no longer uses the former key; make sure that no name server has it")
	}
	return notes, nil
}

// applyRequest returns the settings after a request, without zones and results.
func (p *Publisher) applyRequest(old state, r Request) (next state, err error) {
	provider := p.cfg.Domains.DescribeProvider()
	next = state{
		Version:     old.Version + 1,
		Primary:     old.Primary,
		Key:         old.Key,
		NoTLSA:      old.NoTLSA,
		Incarnation: p.cfg.Incarnation,
		Domain:      provider.Domain,
		MailHost:    provider.MailHost,
	}
	if !old.Primary.IsValid() && (r.Primary == "" || r.KeyFile == "") {
		return state{}, mailstore.NewError(mailstore.ErrBadName, "updates are off, so give the primary's address and --key-file")
	}
	if r.Primary != "" {
		next.Primary, err = ParsePrimary(r.Primary)
		if err != nil {
			return state{}, mailstore.NewError(mailstore.ErrBadName, "%v", err)
		}
	}
	if r.KeyFile != "" {
		next.Key, err = update.ParseKey(r.KeyFile)
		if err != nil {
			return state{}, mailstore.NewError(mailstore.ErrBadName, "%v", err)
		}
	}
	if r.TLSA != nil {
		next.NoTLSA = !*r.TLSA
	}
	digest := sha256.Sum256(next.Key.Secret)
	next.KeyDigest = digest[:]
	next.Theft, err = p.cfg.Domains.FindTheft()
	if err != nil {
		return state{}, err
	}
	if next.Theft > old.Theft && bytes.Equal(next.KeyDigest, old.KeyDigest) {
		return state{}, mailstore.NewError(mailstore.ErrNotPermitted,
			"a stolen node had this key; replace it at the primary, and give the new one with --key-file")
	}
	return next, nil
}

// checkProvider returns an error unless the cluster has the domain whose records it would publish.
func (p *Publisher) checkProvider(st state) error {
	if st.Domain == "" {
		return mailstore.NewError(mailstore.ErrNotPermitted, "the cluster has no mail host; set provider.domain first")
	}
	isKnown, err := p.cfg.Domains.Lookup.LocalDomain(st.Domain)
	if err != nil {
		return err
	}
	if !isKnown {
		return mailstore.NewError(mailstore.ErrNotPermitted, "%s is not a domain of this cluster; run: altmail domain add %[1]s", st.Domain)
	}
	return nil
}

// listSamples returns for each part one record in each of its sets. No zone has these records.
func (p *Publisher) listSamples(st state) (map[string][]wire.RR, error) {
	selectors, err := p.cfg.Domains.ListSelectors(st.Domain)
	if err != nil {
		return nil, err
	}
	samples := map[string][]wire.RR{
		partAddresses: {
			newAddressRecord(st.MailHost, netip.IPv4Unspecified(), 0),
			newAddressRecord(st.MailHost, netip.IPv6Unspecified(), 0),
		},
		partTLSA:   {newTLSARecord(st.formatTLSAName(), strings.Repeat("00", sha256.Size), 0)},
		partPolicy: {newTextRecord(st.formatPolicyName(), rand.Text(), 0)},
	}
	for _, name := range slices.Sorted(maps.Keys(selectors)) {
		samples[partDKIM] = append(samples[partDKIM], newTextRecord(name, rand.Text(), 0))
	}
	return samples, nil
}

// findZones returns the zone of each part that the key may change. That must include the addresses.
func (p *Publisher) findZones(ctx context.Context, st state) (zones map[string]string, notes []string, err error) {
	samples, err := p.listSamples(st)
	if err != nil {
		return nil, nil, err
	}
	zones = map[string]string{}
	for _, part := range allParts {
		apex, err := findWritableZone(ctx, p.newDirectPrimary(st), samples[part])
		if errors.Is(err, update.ErrRefused) && part != partAddresses {
			// The addresses have passed, so the key and the clocks are right, whatever the code suggests.
			notes = append(notes, "the "+strings.ToUpper(part)+" records are left to you, "+
				"because the primary lacks their zone, the key may not change them, or their name is a CNAME")
			continue
		}
		if err != nil {
			return nil, nil, err
		}
		zones[part] = apex
	}
	if slices.Contains(slices.Collect(maps.Values(zones)), st.Domain) {
		notes = append(notes, "! the primary now rewrites the file of "+st.Domain+
			", so do not edit that or an included file by hand; docs/dns-updates.md shows how to keep a hand-written zone")
	}
	return zones, notes, nil
}

// findWritableZone returns the zone of some records, if the key may change the sets of all.
func findWritableZone(ctx context.Context, primary update.Primary, samples []wire.RR) (apex string, err error) {
	for _, rr := range samples {
		soa, err := primary.FindZone(ctx, strings.TrimSuffix(rr.Header().Name, "."))
		if err != nil {
			return "", err
		}
		if apex == "" {
			apex = strings.ToLower(strings.TrimSuffix(soa.Hdr.Name, "."))
		}
		if err := primary.CheckRight(ctx, apex, rr); err != nil {
			return "", err
		}
	}
	return apex, nil
}

// writeTestRecord adds a record and removes it again. Only a real change shows that the primary can
// store one. Nothing else uses the record's name, so any node may do that.
func (p *Publisher) writeTestRecord(ctx context.Context, st state) error {
	primary := p.newDirectPrimary(st)
	name := "_altmail-test." + st.MailHost
	set, err := primary.Read(ctx, name, wire.TypeTXT)
	if err != nil {
		return err
	}
	test := []wire.RR{newTextRecord(name, rand.Text(), recordTTL)}
	if err := primary.Apply(ctx, st.Zones[partAddresses], update.Change{Set: set, Want: test}); err != nil {
		return fmt.Errorf("add the TXT record %s: %w", name, err)
	}
	set.Records = test
	if err := primary.Apply(ctx, st.Zones[partAddresses], update.Change{Set: set}); err != nil {
		return fmt.Errorf("remove the TXT record %s: %w", name, err)
	}
	return nil
}

// Disable turns the updates off and forgets the key. The records stay as they are. It returns notes
// for the operator.
func (p *Publisher) Disable(ctx context.Context) (notes []string, err error) {
	var withheld []string
	err = commit.ChangeRecord(ctx, p.cfg.Domains.Commit, stateRecord, func(st *state) error {
		withheld = st.Addresses.listWithheld()
		if st.Primary.IsValid() {
			*st = state{Version: st.Version + 1, KeyDigest: st.KeyDigest, Theft: st.Theft, OwnTLSA: st.OwnTLSA}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	notes = []string{"the records stay as they are; remove the key from the primary"}
	for _, name := range withheld {
		notes = append(notes, "! "+name+" stays out of DNS until you add it; see altmail domain dns --check")
	}
	return notes, nil
}

// classifyFailure returns an error of the primary as one that selects the command's exit code.
func classifyFailure(err error) error {
	if errors.Is(err, update.ErrRefused) {
		return mailstore.NewError(mailstore.ErrNotPermitted, "%v", err)
	}
	return mailstore.NewError(mailstore.ErrConflict, "%v", err)
}
