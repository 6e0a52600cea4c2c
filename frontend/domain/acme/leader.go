package acme

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	wire "github.com/mholt/acmez/v3/acme"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// lookEvery is the pause between lookups of an own name that is not published. For a
	// customer's name it grows to retryEvery.
	lookEvery  = 2 * time.Second
	retryEvery = 15 * time.Minute
	// adviceEvery is how often the authority is asked whether to renew early.
	adviceEvery = 6 * time.Hour
	// The provider's own names never wait. Customers' names share these limits, which leave
	// part of Let's Encrypt's 300 orders in 3 hours to the provider.
	maxLookups, maxOrders = 64, 4
	orderBurst, orderPace = 200, 40 * time.Second
	lookupsPerSecond      = 20
	maxFormer             = 8
	// maxResumes bounds the failures in a row after which an order is still resumed.
	maxResumes = 8
	// nameLimit is the time after which the work for one name counts as hanging.
	nameLimit = time.Hour
)

// leader orders certificates with one set of settings and keys, while this node leads.
type leader struct {
	*Manager
	ctx      context.Context
	cancel   context.CancelFunc
	jobs     sync.WaitGroup
	settings Settings
	begun    state

	key, accountKey  keyPair
	client           *wire.Client
	account          atomic.Pointer[wire.Account]
	registering      singleflight.Group
	pace, lookupPace *rate.Limiter
	// recovering and fetching are set while startChore runs their step.
	recovering, fetching atomic.Bool

	mu                sync.Mutex
	names             map[string]*entry
	domains, ownNames []string // as listNames last marked them
	isListed          bool
	lookups, orders   int // running for customers
}

// entry is a name that is needed or has a record. It is guarded by leader.mu.
type entry struct {
	record        nameRecord
	own, customer bool // an extra host counts as a customer's name
	busy          bool
	began         time.Time     // when it last became busy
	panicked      error         // the result of its last work, if that was a panic
	published     bool          // the last lookup found it
	lookAt        time.Time     // nothing is done before
	pause         time.Duration // between the last two lookups
	adviceAt      time.Time
}

// survey is the cluster as one round of work sees it.
type survey struct {
	nodes map[string]Node
	alive map[string]bool
}

func (m *Manager) startLeader(ctx context.Context, s Settings) (*leader, error) {
	if err := m.cfg.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	st, err := m.ensureKeys(ctx)
	if err != nil {
		return nil, err
	}
	l := &leader{
		Manager:    m,
		settings:   s,
		begun:      st,
		client:     m.newClient(s.Directory),
		names:      map[string]*entry{},
		pace:       rate.NewLimiter(rate.Every(orderPace), orderBurst),
		lookupPace: rate.NewLimiter(lookupsPerSecond, maxLookups),
	}
	l.key, err = parseKey(st.Key)
	if err != nil {
		return nil, fmt.Errorf("parse the key of the certificates: %w", err)
	}
	l.accountKey, err = parseKey(st.AccountKey)
	if err != nil {
		return nil, fmt.Errorf("parse the key of the account: %w", err)
	}
	err = lookup.ScanRecords(m.cfg.Lookup, namePrefix, func(r nameRecord) { l.names[r.Name] = &entry{record: r} })
	if err != nil {
		return nil, err
	}
	l.ctx, l.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return l, nil
}

// checkNames returns an error if the work for a name has panicked or hangs. Other failures are in
// the name's record, and have conditions of their own.
func (l *leader) checkNames() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, e := range l.names {
		if e.panicked != nil {
			return fmt.Errorf("name %s: %w", name, e.panicked)
		}
		if e.busy && time.Since(e.began) > nameLimit {
			return fmt.Errorf("name %s: no result within %s", name, nameLimit)
		}
	}
	return nil
}

func (l *leader) isObsolete(s Settings, st state) bool {
	hasSameKeys := bytes.Equal(st.Key, l.begun.Key) && bytes.Equal(st.AccountKey, l.begun.AccountKey)
	return !hasSameKeys || !reflect.DeepEqual(s, l.settings)
}

// startDueWork starts a job for each name that needs one, and does not wait for them.
func (l *leader) startDueWork() error {
	st, err := l.ensureKeys(l.ctx)
	if err != nil {
		return err
	}
	if l.isObsolete(l.settings, st) {
		return nil // the next round starts a new leader
	}
	var v survey
	v.nodes, v.alive, err = l.readNodes()
	if err != nil {
		return err
	}
	if err := l.listNames(v); err != nil {
		return err
	}
	if st.NextKey != nil || len(st.StolenKeys)+len(st.StolenAccounts) > 0 {
		l.startChore(&l.recovering, "could not finish replacing the stolen keys of the certificates", l.recoverFromTheft)
	}
	if l.settings.Directory == "" {
		return nil
	}
	if st.Directory != l.settings.Directory {
		l.startChore(&l.fetching, "could not read the directory of the certificate authority", func() error {
			_, err := l.fetchIssuers(l.ctx, l.settings.Directory)
			return err
		})
	}
	if err := l.takeRequests(st.Requests); err != nil {
		return err
	}
	orders, err := l.readOrders()
	if err != nil {
		return err
	}
	failing, abandoned := l.startJobs(v, orders)
	for _, name := range abandoned {
		if err := l.putOrder(l.ctx, name, openOrder{}); err != nil {
			return err
		}
	}
	if failing == st.Failing {
		return nil
	}
	return l.changeState(l.ctx, func(st *state) { st.Failing = failing })
}

// startChore repeats step with growing pauses until it succeeds, unless it is running already.
func (l *leader) startChore(busy *atomic.Bool, complaint string, step func() error) {
	if busy.Swap(true) {
		return
	}
	l.jobs.Go(func() {
		defer busy.Store(false)
		for pause := lookEvery; ; pause = min(2*pause, retryEvery) {
			err := boundary.Run(boundary.Job, step)
			if err != nil && !isPassing(l.ctx, err) {
				l.cfg.Log.Warn(complaint, "err", err)
			}
			if !cluster.Sleep(l.ctx, pause) || err == nil {
				return
			}
		}
	})
}

// listNames marks the names that are needed, if they have changed.
func (l *leader) listNames(v survey) error {
	domains, err := l.cfg.Lookup.ListDomainNames()
	if err != nil {
		return err
	}
	ownNames := listOwnNames(l.settings, v.nodes)
	if l.isListed && slices.Equal(domains, l.domains) && slices.Equal(ownNames, l.ownNames) {
		return nil
	}
	l.domains = domains
	l.ownNames = ownNames
	l.isListed = true
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.names {
		e.own, e.customer = false, false
	}
	find := func(name string) *entry {
		if l.names[name] == nil {
			l.names[name] = &entry{record: nameRecord{Name: name}}
		}
		return l.names[name]
	}
	for _, name := range ownNames {
		find(name).own = true
	}
	for _, name := range l.settings.ExtraHosts {
		find(name).customer = !find(name).own
	}
	for _, domain := range domains {
		for _, name := range listWebNames(domain) {
			if l.settings.Domain != "" && !find(name).own {
				find(name).customer = true
			}
		}
	}
	return nil
}

// takeRequests makes the names that the operator asked for due at once. A request for a name
// whose job is running waits for its end.
func (l *leader) takeRequests(requests []string) error {
	var taken []string
	for _, name := range requests {
		l.mu.Lock()
		e := l.names[name]
		busy := e != nil && e.busy
		stored := e != nil && (e.record.Current.Chain != nil || e.record.Failure.Count > 0)
		if e != nil && !busy {
			e.lookAt, e.pause = time.Time{}, 0
		}
		l.mu.Unlock()
		if busy {
			continue
		}
		if stored {
			err := l.changeName(e, func(r *nameRecord) { r.RenewAt, r.Failure.RetryAt = time.Time{}, time.Time{} })
			if err != nil {
				return err
			}
		}
		taken = append(taken, name)
	}
	if taken == nil {
		return nil
	}
	return l.changeState(l.ctx, func(st *state) {
		st.Requests = slices.DeleteFunc(st.Requests, func(name string) bool { return slices.Contains(taken, name) })
	})
}

// changeName edits the record of a name, and the leader's copy of it.
func (l *leader) changeName(e *entry, edit func(*nameRecord)) error {
	l.mu.Lock()
	name := e.record.Name
	l.mu.Unlock()
	record, err := l.formatRecordName(name)
	if err != nil {
		return err
	}
	var result nameRecord
	if err := commit.ChangeRecord(l.ctx, l.cfg.Commit, record, func(r *nameRecord) error {
		r.Name = name
		edit(r)
		result = *r
		return nil
	}); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e.record = result
	e.record.Name = name
	return nil
}

// startJobs starts the job that each idle name needs, if any. It returns the number of customers'
// names that need the operator, and the names whose open order nobody will finish.
func (l *leader) startJobs(v survey, orders map[string]openOrder) (failing int, abandoned []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	directory := l.settings.Directory
	var due []*entry
	for name, e := range l.names {
		if e.customer && e.record.needsOperator(directory, now) && !l.isExtraHost(name) {
			failing++
		}
		if e.busy || now.Before(e.lookAt) {
			continue
		}
		switch {
		case !e.isNeeded():
			l.retireName(name, e, now)
		case !e.record.isDue(directory, l.key.digest, now):
			l.startAdviceJob(e, now)
		case e.record.mayRetry(directory, now):
			due = append(due, e)
		}
	}
	l.startRenewals(due, v)

	for name := range orders {
		if !l.willResume(name, now) {
			abandoned = append(abandoned, name)
		}
	}
	return failing, abandoned
}

func (l *leader) isExtraHost(name string) bool { return slices.Contains(l.settings.ExtraHosts, name) }

func (e *entry) isNeeded() bool { return e.own || e.customer }

// retireName clears the record of a name that is no longer needed. A later round finds the record
// empty, and forgets the name. mu is held.
func (l *leader) retireName(name string, e *entry, now time.Time) {
	r := &e.record
	isEmpty := r.Current.Chain == nil && r.Obstacle == "" && r.Failure.Count == 0
	if isEmpty {
		delete(l.names, name)
		return
	}
	if !now.After(r.Current.Expires) {
		return // the certificate may still have to be revoked
	}
	l.startJob(e, &l.lookups, maxLookups, func() error {
		return l.changeName(e, func(r *nameRecord) { *r = nameRecord{} })
	})
}

// startAdviceJob asks the authority whether to renew early, once in adviceEvery. mu is held.
func (l *leader) startAdviceJob(e *entry, now time.Time) {
	if e.customer && e.adviceAt.IsZero() { // spread the questions of a new leader
		e.adviceAt = now.Add(rand.N(adviceEvery))
		return
	}
	if !now.After(e.adviceAt) {
		return
	}
	cert := e.record.Current
	started := l.startJob(e, &l.lookups, maxLookups, func() error { return l.followAdvice(e, cert) })
	if started {
		e.adviceAt = now.Add(adviceEvery)
	}
}

// mayRetry reports whether the pause after a failure is over. A failure at another authority
// causes no pause.
func (r *nameRecord) mayRetry(directory string, now time.Time) bool {
	return r.Failure.Directory != directory || !now.Before(r.Failure.RetryAt)
}

// needsOperator reports whether a published name gets no certificate, or no renewal in time.
func (r *nameRecord) needsOperator(directory string, now time.Time) bool {
	if r.Obstacle != "" {
		return false
	}
	neverSucceeds := r.Current.Chain == nil && r.Failure.Count >= warnAfter
	return neverSucceeds || r.isEndangered(directory, now)
}

// willResume reports whether a job works, or will work, on the open order of a name. mu is held.
func (l *leader) willResume(name string, now time.Time) bool {
	e := l.names[name]
	if e == nil {
		return false
	}
	if e.busy {
		return true
	}
	return e.isNeeded() && e.record.isDue(l.settings.Directory, l.key.digest, now)
}

// startRenewals starts as many of the due lookups and orders as the limits allow. mu is held.
func (l *leader) startRenewals(due []*entry, v survey) {
	// Lookups take turns. Among orders, those of names that keep failing go last.
	rank := func(e *entry) int {
		if e.published {
			return e.record.Failure.Count
		}
		return 0
	}
	slices.SortFunc(due, func(a, b *entry) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), a.lookAt.Compare(b.lookAt))
	})
	for _, e := range due {
		r, own := e.record, e.own
		if !own && !e.published {
			if l.lookups < maxLookups && l.lookupPace.Allow() {
				l.startJob(e, &l.lookups, maxLookups, func() error { return l.renewName(e, r, v, false, false) })
			}
		} else if own || (l.orders < maxOrders && l.pace.Allow()) {
			l.startJob(e, &l.orders, maxOrders, func() error { return l.renewName(e, r, v, own, true) })
		}
	}
}

// startJob runs a job for a name, unless it is a customer's and the lane is full. lane counts the
// running jobs of one kind. It reports whether the job has started. mu is held.
func (l *leader) startJob(e *entry, lane *int, limit int, job func() error) bool {
	if e.own {
		lane = new(int) // an own name never waits, so it gets a lane to itself
	}
	if *lane >= limit {
		return false
	}
	*lane++
	e.busy = true
	e.began = time.Now()
	name, customer := e.record.Name, e.customer
	l.jobs.Go(func() {
		err := boundary.Run(boundary.Job, job)
		if err != nil && !isPassing(l.ctx, err) {
			l.cfg.Log.Warn("could not update a certificate", "name", name, "err", err)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		*lane--
		e.busy = false
		if err != nil {
			e.lookAt = time.Now().Add(lookEvery)
		}
		e.panicked = nil
		if boundary.IsPanic(err) {
			e.panicked = err
			e.lookAt = time.Now().Add(retryEvery) // each attempt may use up an order
		}
		if customer && (e.published || lane == &l.orders) {
			l.Notify() // the next order can start
		}
	})
	return true
}
