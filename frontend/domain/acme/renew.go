package acme

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	wire "github.com/mholt/acmez/v3/acme"

	"altmail.se/altmail/frontend/domain/zone"
)

// renewName checks that a name can be proved and, if order is set, orders its certificate.
func (l *leader) renewName(e *entry, r nameRecord, v survey, own, order bool) error {
	shared := slices.Contains(l.settings.listSharedNames(), r.Name)
	challenges, obstacle := v.listChallenges(r.Name, shared, r.Challenge)
	if obstacle == "" {
		obstacle = l.checkDNS(r.Name, v)
	}
	l.mu.Lock()
	e.published = obstacle == ""
	if !e.published {
		e.pause = min(max(2*e.pause, lookEvery), retryEvery)
		if own {
			e.pause = lookEvery
		}
		e.lookAt = time.Now().Add(e.pause)
	}
	l.mu.Unlock()
	// A customer's name that was never published gets no record, and a passing DNS failure
	// does not end a warning about one.
	wasPublished := r.Current.Chain != nil || r.Failure.Count > 0
	keep := own || l.isExtraHost(r.Name) || (wasPublished && obstacle != lookupFails)
	if obstacle != r.Obstacle && keep {
		if err := l.changeName(e, func(r *nameRecord) { r.Obstacle = obstacle }); err != nil {
			return err
		}
	}
	if obstacle != "" || !order {
		return nil
	}
	return l.orderCertificate(e, r, challenges)
}

// orderCertificate makes one attempt to get the certificate of a name, and records the result.
func (l *leader) orderCertificate(e *entry, r nameRecord, challenges []string) error {
	var retryAfter time.Time
	a := &attempt{leader: l, record: r, challenges: challenges}
	cert, renewAt, failed := a.obtainCertificate(context.WithValue(l.ctx, retryAfterKey{}, &retryAfter))
	if failed != nil && isPassing(l.ctx, failed) {
		return failed // the order stays open
	}
	if isProblem(failed, wire.ProblemTypeAccountDoesNotExist, wire.ProblemTypeUnauthorized) {
		l.account.Store(nil)
	}
	err := l.changeName(e, func(r *nameRecord) {
		if failed != nil {
			r.noteFailure(l.settings.Directory, failed, retryAfter, time.Now())
		} else {
			r.noteSuccess(cert, renewAt, a.open.Challenge)
		}
	})
	if err != nil {
		return err
	}
	l.mu.Lock()
	e.published = false
	e.adviceAt = time.Now().Add(adviceEvery)
	l.mu.Unlock()
	if failed != nil {
		l.cfg.Log.Warn("the order of a certificate failed", "name", r.Name, "err", failed)
	} else {
		l.cfg.Log.Info("obtained a certificate", "name", r.Name, "until", cert.Expires)
	}
	// An order outlasts an outage: its certificate may be issued already, and authorities limit duplicates.
	mayResume := (r.Failure.Count+1)%maxResumes != 0
	if failed != nil && !a.spent && !isRefusal(failed) && mayResume {
		return nil
	}
	return l.putOrder(l.ctx, r.Name, openOrder{})
}

func (r *nameRecord) noteSuccess(cert issued, renewAt time.Time, challenge string) {
	if old := r.Current; old.Chain != nil {
		old.Chain = old.Chain[:1]
		r.Former = append(r.Former, old)
	}
	r.Former = slices.DeleteFunc(r.Former, func(c issued) bool { return c.Expires.Before(cert.Obtained) })
	r.Former = r.Former[max(0, len(r.Former)-maxFormer):]
	r.Current = cert
	r.RenewAt = renewAt
	r.Challenge = cmp.Or(challenge, r.Challenge)
	r.Failure = failure{}
}

// proofPauses follow the first failed validations, and retryEvery the later ones. No hour has
// more than the five that Let's Encrypt allows.
var proofPauses = []time.Duration{5 * time.Second, time.Minute, retryEvery, retryEvery, 2 * retryEvery}

func (r *nameRecord) noteFailure(directory string, cause error, retryAfter, now time.Time) {
	f := &r.Failure
	if f.Directory != directory {
		*f = failure{Directory: directory}
	}
	f.Count++
	words := strings.FieldsFunc(cause.Error(), func(c rune) bool { return c <= ' ' })
	f.Reason = strings.ToValidUTF8(fmt.Sprintf("%.500s", strings.Join(words, " ")), "?")
	pause := min(time.Second<<min(f.Count, 10), retryEvery)
	if proof, ok := errors.AsType[*proofError](cause); ok {
		f.Validations++
		switch {
		case f.Validations <= len(proofPauses):
			pause = proofPauses[f.Validations-1]
		case f.Validations > 100: // authorities suspend a name that fails for weeks at the full rate
			pause = 8 * retryEvery
		default:
			pause = retryEvery
		}
		r.Challenge = wire.ChallengeTypeHTTP01
		if proof.challenge == r.Challenge {
			r.Challenge = wire.ChallengeTypeTLSALPN01
		}
	}
	requested := min(retryAfter.Sub(now), 24*time.Hour)
	f.RetryAt = now.Add(max(pause, requested)).UTC()
}

// listChallenges returns the challenge types that can prove a name, the best first, or why there is none.
func (v survey) listChallenges(name string, shared bool, preferred string) (types []string, obstacle string) {
	nodes := maps.Clone(v.nodes)
	isHost := func(n Node) bool { return n.Host == name }
	if !shared && slices.ContainsFunc(slices.Collect(maps.Values(nodes)), isHost) {
		maps.DeleteFunc(nodes, func(_ string, n Node) bool { return n.Host != name })
	}
	offers := map[string]int{}
	living := 0
	for id, n := range nodes {
		if !v.alive[id] {
			continue
		}
		living++
		if n.HTTP {
			offers[wire.ChallengeTypeHTTP01]++
		}
		if n.ALPN {
			offers[wire.ChallengeTypeTLSALPN01]++
		}
	}
	if living == 0 {
		return nil, "its node does not answer"
	}
	if len(offers) == 0 {
		return nil, "the authority could not connect; set web.listen or web.plain"
	}
	types = slices.Sorted(maps.Keys(offers))
	// A failure leads to the other type. At first, the one that more nodes answer is better.
	if len(types) < 2 {
		return types, ""
	}
	secondIsCommoner := offers[types[1]] > offers[types[0]]
	if preferred == types[1] || (preferred == "" && secondIsCommoner) {
		slices.Reverse(types)
	}
	return types, ""
}

const lookupFails = "the DNS lookup of the name fails"

// checkDNS returns why a name does not lead to the cluster, or "". One address is enough,
// because that of a lost node may still be published.
func (l *leader) checkDNS(name string, v survey) string {
	ctx, cancel := context.WithTimeout(l.ctx, 30*time.Second)
	defer cancel()
	client, err := l.cfg.Domains.NewZoneClient()
	if err != nil {
		l.cfg.Log.Debug(lookupFails, "name", name, "err", err)
		return lookupFails
	}
	published := client.ReadPublished(ctx)
	addrs, err := published.Addrs(name)
	if err != nil {
		l.cfg.Log.Debug(lookupFails, "name", name, "err", err)
		return lookupFails
	}
	if len(addrs) == 0 {
		return "DNS has no address for the name; publish what altmail domain dns prints"
	}
	for _, n := range v.nodes {
		if l.hasAddress(published, n, addrs) {
			return ""
		}
	}
	return "its addresses in DNS are not among the addresses of the nodes; see altmail domain dns"
}

func (l *leader) hasAddress(published zone.Published, n Node, addrs []netip.Addr) bool {
	own := n.Addresses
	if len(own) == 0 {
		var err error
		own, err = published.Addrs(n.Host)
		if err != nil {
			l.cfg.Log.Debug(lookupFails, "name", n.Host, "err", err)
		}
	}
	return slices.ContainsFunc(own, func(a netip.Addr) bool { return slices.Contains(addrs, a) })
}

// followAdvice brings a renewal forward if the authority asks for that, as it does before it
// revokes a certificate (RFC 9773).
func (l *leader) followAdvice(e *entry, cert issued) error {
	ctx, cancel := context.WithTimeout(l.ctx, proofTime)
	defer cancel()
	leaf, err := x509.ParseCertificate(cert.Chain[0])
	if err != nil {
		return err
	}
	info, err := l.client.GetRenewalInfo(ctx, leaf)
	if errors.Is(err, wire.ErrUnsupported) {
		return nil
	} else if err != nil {
		return err
	}
	return l.changeName(e, func(r *nameRecord) {
		if r.RenewAt.After(info.SuggestedWindow.End) {
			r.RenewAt = chooseRenewal(cert, &info)
		}
	})
}
