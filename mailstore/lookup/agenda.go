package lookup

import (
	"container/heap"
	"context"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// auditEvery is the time after which an agenda visits all accounts without a known reason. It bounds
// the harm of a visitor that depends on something which its inputs lack.
const auditEvery = 24 * time.Hour

// Agenda chooses the accounts that a recurring job must look at: those that have changed, and those
// whose time has come. It is only in memory, so it begins with all accounts. It is for one goroutine.
type Agenda struct {
	// Lookup is required.
	Lookup *Reader
	// FollowsMail lets a change in the account's mail group count too, beside one in the directory.
	FollowsMail bool
	// Limit is how long a visit may take without progress. It may be 0 for work that never waits.
	Limit time.Duration

	watcher    *machine.Watcher
	inputs     string
	recoveries uint64    // of the table, when all accounts were last chosen
	audited    time.Time // when all accounts were last chosen; zero if that is due
	queue      dueQueue
	again      []mailstore.AccountID // for the next call, whatever the time
}

// Visitor does a job's work for one account. It returns when to look at the account again if nothing
// changes, or zero. An account that is gone has the status Closed. The profile may be out of date,
// so a visitor must decide each change from the stored records.
type Visitor func(context.Context, Profile) (due time.Time, err error)

// VisitAccounts calls visit for each account that has changed or failed since the last call, or is due
// at now. inputs describes all else that the visitor depends on, such as settings. If it differs from
// that of the last call, all accounts are visited. No failure of one account stops the others.
func (a *Agenda) VisitAccounts(ctx context.Context, now time.Time, inputs string, visit Visitor) error {
	if err := a.collectChanges(ctx, inputs); err != nil {
		return err
	}
	ids := sortAccounts(append(a.again, a.queue.takeDue(now)...))
	a.again = nil
	accounts := job.NewBatch(ctx, "account", a.Limit)
	for _, id := range ids {
		job.Yield(ctx)
		var due time.Time
		isDone := accounts.Do(id, func(ctx context.Context) (err error) {
			a.Lookup.stats.visits.Add(1)
			p, _ := a.Lookup.RecallProfile(id)
			due, err = visit(ctx, p)
			return err
		})
		a.queue.setDue(id, due)
		if !isDone {
			a.Add(id)
		}
	}
	return accounts.Err()
}

// collectChanges adds the changed accounts to a.again, and then makes their profiles current.
func (a *Agenda) collectChanges(ctx context.Context, inputs string) error {
	if a.watcher == nil {
		tables := directory.AccountTables
		if a.FollowsMail {
			tables = slices.Concat(tables, state.AccountTables)
		}
		a.watcher = a.Lookup.cfg.Directory.Watch(tables...)
	}
	changed, all := takeAccounts(a.watcher)
	a.again = sortAccounts(append(a.again, changed...))
	if all || inputs != a.inputs {
		a.inputs = inputs
		a.audited = time.Time{}
	}
	return a.Lookup.readTable(ctx, func(t *accountTable) error {
		// The damage of one account, such as the postmaster's, may have held back the work for others.
		if time.Since(a.audited) >= auditEvery || a.recoveries != t.recoveries {
			a.recoveries = t.recoveries
			a.again = slices.AppendSeq(a.again, maps.Keys(t.profiles))
			a.again = slices.AppendSeq(a.again, maps.Keys(a.queue.places)) // they may be gone
			a.audited = time.Now()
		}
		return nil
	})
}

// Add makes the next call of VisitAccounts visit some accounts. A visitor may call it.
func (a *Agenda) Add(ids ...mailstore.AccountID) { a.again = append(a.again, ids...) }

// FindDue returns the earliest time that a visitor has asked for, or zero.
func (a *Agenda) FindDue() time.Time {
	if a.queue.Len() == 0 {
		return time.Time{}
	}
	return time.UnixMilli(a.queue.items[0].due)
}

// Reset frees the agenda's memory, and stops following changes. The next call begins with all accounts.
func (a *Agenda) Reset() {
	if a.watcher != nil {
		a.watcher.Close()
	}
	*a = Agenda{Lookup: a.Lookup, FollowsMail: a.FollowsMail, Limit: a.Limit}
}

// dueQueue is a heap with at most one time for each account.
type dueQueue struct {
	items  []dueAccount
	places map[mailstore.AccountID]int // in items
}

type dueAccount struct {
	id  mailstore.AccountID
	due int64 // Unix time in milliseconds
}

// setDue replaces the time of an account. A zero time removes it.
func (q *dueQueue) setDue(id mailstore.AccountID, due time.Time) {
	if place, ok := q.places[id]; ok {
		heap.Remove(q, place)
	}
	if !due.IsZero() {
		heap.Push(q, dueAccount{id, due.UnixMilli()})
	}
}

// takeDue removes and returns the accounts whose time is not after now.
func (q *dueQueue) takeDue(now time.Time) (ids []mailstore.AccountID) {
	for q.Len() > 0 && q.items[0].due <= now.UnixMilli() {
		ids = append(ids, heap.Pop(q).(dueAccount).id)
	}
	return ids
}

// Len implements heap.Interface.
func (q *dueQueue) Len() int { return len(q.items) }

// Less implements heap.Interface.
func (q *dueQueue) Less(i, j int) bool { return q.items[i].due < q.items[j].due }

// Swap implements heap.Interface.
func (q *dueQueue) Swap(i, j int) {
	q.items[i], q.items[j] = q.items[j], q.items[i]
	q.places[q.items[i].id] = i
	q.places[q.items[j].id] = j
}

// Push implements heap.Interface.
func (q *dueQueue) Push(value any) {
	if q.places == nil {
		q.places = map[mailstore.AccountID]int{}
	}
	item := value.(dueAccount)
	q.places[item.id] = len(q.items)
	q.items = append(q.items, item)
}

// Pop implements heap.Interface.
func (q *dueQueue) Pop() any {
	last := q.items[len(q.items)-1]
	q.items = q.items[:len(q.items)-1]
	delete(q.places, last.id)
	return last
}
