package owndomain

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// These constants set the pace of the Monitor.
const (
	// A claim is checked every minInterval, or less often if that would be more than one check in timePerClaim.
	minInterval  = time.Minute
	timePerClaim = 200 * time.Millisecond
	fullEvery    = 10 // one in so many checks compares all records
	// The pause of a pending claim grows to its age divided by pendingBackoff.
	pendingBackoff = 50
	// lanes is the number of checks at a time. Slow name servers occupy one, and delay no other.
	lanes      = 16
	checkLimit = 2 * time.Minute
	// scanEvery is how often all domains are read, to find those whose owner was erased unnoticed.
	scanEvery = time.Hour
)

// Monitor checks all claims regularly. Its step is for the directory's leader, and for one goroutine.
type Monitor struct {
	Service Service

	agenda    lookup.Agenda
	schedules map[mailstore.AccountID]map[string]*schedule
	count     int       // of schedules
	scanned   time.Time // when all domains were last read
}

// schedule is the leader's memory of one claim.
type schedule struct {
	claimKey
	due       time.Time // zero until it is planned
	checks    int
	fault     string    // of the last check
	since     time.Time // when fault was first seen
	hasFailed bool      // the last check gave no result
	hasEnded  bool
}

// Reset forgets all schedules. It is called when this node no longer leads the directory.
func (m *Monitor) Reset() {
	m.agenda.Reset()
	*m = Monitor{Service: m.Service}
}

// Step checks the claims that are due.
func (m *Monitor) Step(ctx context.Context) (job.Result, error) {
	now, _ := m.Service.Settings.ReadClock()
	collectErr := m.collectClaims(ctx, now)
	var due []*schedule
	var result job.Result
	for _, ofAccount := range m.schedules {
		for _, plan := range ofAccount {
			if plan.due.IsZero() { // a new leader goes on at the usual pace
				plan.due = now.Add(rand.N(m.computeInterval()))
			}
			if !now.Before(plan.due) {
				due = append(due, plan)
			} else if plan.hasFailed { // the success of other claims must not hide that
				result.Idle = true
			}
		}
	}
	err := m.runChecks(ctx, due)
	for _, plan := range due {
		if plan.hasEnded {
			m.dropSchedule(plan.claimKey)
		}
	}
	return result, errors.Join(collectErr, err)
}

func (m *Monitor) computeInterval() time.Duration {
	return max(minInterval, time.Duration(m.count)*timePerClaim)
}

// collectClaims gives each new claim a schedule, and makes those due that have been removed or erased.
func (m *Monitor) collectClaims(ctx context.Context, now time.Time) error {
	s := m.Service
	if m.schedules == nil {
		m.schedules = map[mailstore.AccountID]map[string]*schedule{}
		m.agenda.Lookup = s.Lookup
	}
	scanErr := m.scanDomains(now)
	err := m.agenda.VisitAccounts(ctx, now, "", func(_ context.Context, p lookup.Profile) (time.Time, error) {
		claims, err := s.readClaims(p.ID)
		if err != nil {
			return time.Time{}, err
		}
		for name, claim := range claims {
			plan := m.addSchedule(claimKey{p.ID, name})
			if plan.due.IsZero() && now.Sub(claim.Waiting) < minInterval { // its user may be waiting
				plan.due = now.Add(minInterval)
			}
			if next := now.Add(m.computeInterval()); claim.WasOwned && plan.due.After(next) {
				plan.due = next // the user has proved it during a long pause
			}
		}
		for name, plan := range m.schedules[p.ID] {
			if _, ok := claims[name]; !ok || p.IsConcealed() {
				plan.due = now
			}
		}
		return time.Time{}, nil
	})
	return errors.Join(scanErr, err)
}

// scanDomains schedules the domains that have an owner, once in scanEvery.
func (m *Monitor) scanDomains(now time.Time) error {
	if now.Sub(m.scanned) < scanEvery {
		return nil
	}
	owned, err := m.Service.Lookup.ListOwnedDomains()
	if err != nil {
		return err
	}
	for _, d := range owned {
		m.addSchedule(claimKey{d.Owner, d.Name})
		m.agenda.Add(d.Owner)
	}
	m.scanned = now
	return nil
}

func (m *Monitor) addSchedule(key claimKey) *schedule {
	if m.schedules[key.account] == nil {
		m.schedules[key.account] = map[string]*schedule{}
	}
	ofAccount := m.schedules[key.account]
	if ofAccount[key.name] == nil {
		ofAccount[key.name] = &schedule{claimKey: key, checks: rand.N(fullEvery)}
		m.count++
	}
	return ofAccount[key.name]
}

func (m *Monitor) dropSchedule(key claimKey) {
	delete(m.schedules[key.account], key.name)
	if len(m.schedules[key.account]) == 0 {
		delete(m.schedules, key.account)
	}
	m.count--
}

// runChecks checks some claims in parallel, and returns the failures of each lane.
func (m *Monitor) runChecks(ctx context.Context, due []*schedule) error {
	queue := make(chan *schedule, len(due))
	for _, plan := range due {
		queue <- plan
	}
	close(queue)
	errs := make([]error, min(lanes, len(due)))
	var group boundary.Group
	for lane := range errs {
		group.Go(func() {
			batch := job.NewBatch(ctx, "a domain of the account", checkLimit)
			for plan := range queue {
				plan.hasFailed = !batch.Do(plan.account, func(ctx context.Context) error { return m.runCheck(ctx, plan) })
			}
			errs[lane] = batch.Err()
		})
	}
	group.Wait()
	return errors.Join(errs...)
}

// runCheck checks one claim, acts on the result and advances its schedule.
func (m *Monitor) runCheck(ctx context.Context, plan *schedule) error {
	s := m.Service
	now, _ := s.Settings.ReadClock()
	plan.due = now.Add(m.computeInterval())
	plan.checks++
	// A fault is confirmed before it is mailed.
	isFull := plan.checks%fullEvery == 0 || (plan.fault == faultRecords && now.Sub(plan.since) < faultDelay+2*m.computeInterval())
	d, err := s.checkClaim(ctx, plan.claimKey, isFull)
	if errors.Is(err, errNoClaim) {
		plan.hasEnded = true
		return nil
	}
	if errors.Is(err, domain.ErrResolver) && m.isPending(plan.claimKey) {
		return job.Tolerate(err) // a mere claim raises no alarm
	}
	if err != nil {
		return err
	}
	claims, err := s.readClaims(plan.account)
	if err != nil {
		return err
	}
	claim := claims[plan.name]
	if fault := findFault(d, claim); fault != plan.fault {
		plan.fault = fault
		plan.since = now
	}
	if d.State == Pending && !claim.Waiting.IsZero() {
		plan.due = now.Add(max(minInterval, now.Sub(claim.Waiting)/pendingBackoff))
	}
	return s.actOnResult(ctx, plan.claimKey, d, claim, now.Sub(plan.since))
}

// isPending reports whether an account certainly does not own the domain that it claims.
func (m *Monitor) isPending(key claimKey) bool {
	owner, err := m.Service.Lookup.FindDomainOwner(key.name)
	return err == nil && owner != key.account
}
