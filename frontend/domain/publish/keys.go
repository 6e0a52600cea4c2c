package publish

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/dns/update"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore"
)

// keyResults is what the leader has found out about keys and secondaries. The JSON names are frozen.
type keyResults struct {
	Failure string `json:"failure,omitempty"`
	Lag     string `json:"lag,omitempty"`
	// Usable has the keys that all name servers show, by hashKey. The value is the cluster's time at
	// which the last earlier answer has left the caches.
	Usable map[string]time.Time `json:"usable,omitempty"`
}

func hashKey(name, value string) string {
	return fmt.Sprintf("%.12x", sha256.Sum256([]byte(name+" "+value)))
}

// KeyWriter publishes the keys and the policy's id, and checks that the secondaries follow. It is
// for the directory's leader. It is apart from AddressWriter, so that a dead secondary or resolver
// delays no failover.
type KeyWriter struct {
	Publisher *Publisher

	inputs       string // of the last comparison
	due          time.Time
	failure, lag fault
}

// ForgetPrimary is called when this node no longer leads the directory.
func (w *KeyWriter) ForgetPrimary() { *w = KeyWriter{Publisher: w.Publisher} }

// Step compares the records with all name servers, if they have changed or a comparison is due.
func (w *KeyWriter) Step(ctx context.Context) (job.Result, error) {
	p := w.Publisher
	st, err := p.readState()
	if err != nil || !p.isActive(st) {
		w.ForgetPrimary()
		return job.Result{}, err
	}
	pl, err := p.makePlan(ctx, st)
	if err != nil {
		return job.Result{}, err
	}
	inputs := fmt.Sprint(st.Version, st.Addresses.Published, pl)
	if inputs == w.inputs && time.Now().Before(w.due) {
		return job.Result{Idle: true}, nil
	}
	return job.Result{Next: retryAfter}, w.compareKeys(ctx, inputs)
}

// compareKeys updates the primary, asks the secondaries and stores the results.
func (w *KeyWriter) compareKeys(ctx context.Context, inputs string) error {
	p := w.Publisher
	st, err := p.syncState(ctx)
	if err != nil || !p.isActive(st) {
		return err
	}
	pl, err := p.makePlan(ctx, st)
	if err != nil {
		return err
	}
	// A key is noted before it is published, so that a later leader can remove its record.
	if err := p.storeResults(ctx, st, func(s *state) { s.OwnTLSA = pl.own }); err != nil {
		return err
	}
	c := comparison{Publisher: p, st: st, zones: map[string][]maintained{}, usable: map[string]time.Time{}}
	failed := c.compareParts(ctx, pl)
	if errors.Is(failed, errNotWriter) {
		return failed
	}
	results := keyResults{Usable: c.usable, Lag: st.Keys.Lag}
	results.Failure = w.failure.noteProblem(describeError(failed), st.Keys.Failure, failureGrace)
	if failed == nil || len(c.lags) > 0 {
		results.Lag = w.lag.noteProblem(strings.Join(c.lags, "; "), st.Keys.Lag, lagGrace)
	}
	if err := p.storeResults(ctx, st, func(s *state) { s.Keys = results }); err != nil {
		return err
	}
	w.inputs = inputs
	w.due = time.Now().Add(min(w.failure.choosePause(), w.lag.choosePause()))
	return job.Tolerate(failed)
}

// maintained is a set as the primary has it after the update.
type maintained struct {
	update.Set
	keys      []string // see target
	isChanged bool
}

// comparison is one pass over all parts and name servers.
type comparison struct {
	*Publisher
	st     state
	zones  map[string][]maintained
	lags   []string
	usable map[string]time.Time
}

// compareParts returns the first error. It goes on after one, so that a broken zone stops no other.
func (c *comparison) compareParts(ctx context.Context, pl plan) error {
	addresses, failed := c.readAddressSets(ctx, c.st)
	for _, set := range addresses {
		c.addSet(partAddresses, maintained{Set: set})
	}
	for _, part := range []string{partTLSA, partDKIM, partPolicy} {
		if c.st.Zones[part] != "" {
			failed = cmp.Or(failed, c.writePart(ctx, part, pl.listTargets(c.st, part)))
		}
	}
	for _, apex := range slices.Sorted(maps.Keys(c.zones)) {
		failed = cmp.Or(failed, c.checkSecondaries(ctx, apex))
	}
	return failed
}

func (c *comparison) addSet(part string, set maintained) {
	apex := c.st.Zones[part]
	c.zones[apex] = append(c.zones[apex], set)
}

// writePart changes the sets of one part in one update.
func (c *comparison) writePart(ctx context.Context, part string, targets []target) error {
	var changes []update.Change
	for _, t := range targets {
		present, err := c.newPrimary(c.st).Read(ctx, t.name, t.kind)
		if err != nil {
			return err
		}
		changes = append(changes, update.Change{Set: present, Want: t.choose(present)})
	}
	if err := c.applyChanges(ctx, c.st, part, changes); err != nil {
		return err
	}
	for i, t := range targets {
		set := update.Set{Name: t.name, Type: t.kind, Records: changes[i].Want}
		c.addSet(part, maintained{Set: set, keys: t.keys, isChanged: changes[i].IsNeeded()})
	}
	return nil
}

// checkSecondaries notes the name servers of a zone that lag. If there are none, it notes when the
// zone's keys may be used.
func (c *comparison) checkSecondaries(ctx context.Context, apex string) error {
	primary := c.newPrimary(c.st)
	soa, err := primary.FindZone(ctx, apex)
	if err != nil {
		return err
	}
	servers, err := primary.Read(ctx, apex, wire.TypeNS)
	if err != nil {
		return err
	}
	client, err := c.cfg.Domains.NewZoneClient()
	if err != nil {
		return err
	}
	var sets []update.Set
	for _, m := range c.zones[apex] {
		sets = append(sets, m.Set)
	}
	if problems := client.ListLaggingServers(ctx, servers, sets); len(problems) > 0 {
		c.lags = append(c.lags, "for "+apex+", "+strings.Join(problems, " and "))
		return nil
	}
	for _, m := range c.zones[apex] {
		// A resolver may have the former set, or a proof that the name does not exist. It uses such a
		// proof even for a name that it was never asked for (RFC 8198).
		cached := time.Duration(max(findTTL(m.Set), soa.Minttl)) * time.Second
		for _, key := range m.keys {
			hash := hashKey(m.Name, key)
			at, wasSeen := c.st.Keys.Usable[hash]
			if !wasSeen || m.isChanged {
				at = c.cfg.Groups.ClusterTime().Add(cached).UTC()
			}
			c.usable[hash] = at
		}
	}
	return nil
}

// PublishesDKIM implements domain.Publisher.
func (p *Publisher) PublishesDKIM(domain string) (bool, error) {
	st, err := p.readState()
	if err != nil {
		return false, err
	}
	return p.isActive(st) && st.Domain == domain && st.Zones[partDKIM] != "", nil
}

// CheckDKIM implements domain.Publisher.
func (p *Publisher) CheckDKIM(domain string, records []sign.Record) error {
	publishes, err := p.PublishesDKIM(domain)
	if err != nil || !publishes {
		return err
	}
	st, err := p.readState()
	if err != nil {
		return err
	}
	for _, r := range records {
		at, isShown := st.Keys.Usable[hashKey(r.Name, r.Value)]
		if !isShown {
			return mailstore.NewError(mailstore.ErrConflict,
				"the new keys do not sign yet, because not all name servers show %s; see altmail domain updates status", r.Name)
		}
		if wait := at.Sub(p.cfg.Groups.ClusterTime()); wait > 0 {
			return mailstore.NewError(mailstore.ErrConflict,
				"the new keys do not sign yet, because resolvers may have older answers; try again in %s",
				wait.Truncate(time.Second)+time.Second)
		}
	}
	return nil
}

// IsTLSAPending reports whether the cluster publishes TLSA records, and some resolver may not see
// the one with this SHA-256 digest yet.
func (p *Publisher) IsTLSAPending(ctx context.Context, digest []byte) (bool, error) {
	st, err := p.readState()
	if err != nil || !p.isActive(st) || st.Zones[partTLSA] == "" {
		return false, err
	}
	pl, err := p.makePlan(ctx, st)
	if err != nil || len(pl.keys) == 0 {
		return false, err
	}
	at, isShown := st.Keys.Usable[hashKey(st.formatTLSAName(), hex.EncodeToString(digest))]
	return !isShown || p.cfg.Groups.ClusterTime().Before(at), nil
}
