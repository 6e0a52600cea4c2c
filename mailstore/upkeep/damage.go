package upkeep

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore/audit"
)

// Damage tracks the damage found on this node and its repairs.
type Damage struct {
	log *slog.Logger

	recorded time.Time // only RecordFindings uses it

	mu    sync.Mutex
	count map[group.AlarmKind]uint64
	todo  map[finding]struct{} // to be recorded
	wake  job.Signal
}

// finding is one audit record. Repeats within a minute are merged.
type finding struct {
	kind  group.AlarmKind
	group cluster.GroupID
}

// Kinds of body damage, in addition to the groups' alarm kinds.
const (
	bodyDamaged group.AlarmKind = "body-damaged"
	bodyHealed  group.AlarmKind = "body-healed"
)

// damageKinds lists the counters, so that all are exported from 0. An alert on an
// increase would miss a counter that first appears as 1.
var damageKinds = []group.AlarmKind{
	bodyDamaged, bodyHealed,
	group.AlarmDamaged, group.AlarmDiverged, group.AlarmNoMajority, group.AlarmRepaired, group.AlarmLogLost,
	group.AlarmRolledBack, group.AlarmForked,
}

// NewDamage returns a Damage with all counters at 0.
func NewDamage(log *slog.Logger) *Damage {
	count := map[group.AlarmKind]uint64{}
	for _, k := range damageKinds {
		count[k] = 0
	}
	return &Damage{log: log, count: count, todo: map[finding]struct{}{}, wake: job.NewSignal()}
}

// Add is called for each damage found on this node and each repair. It does not
// block.
func (d *Damage) Add(kind group.AlarmKind, g cluster.GroupID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.count[kind]++
	d.todo[finding{kind, g}] = struct{}{}
	d.wake.Send()
}

// HandleAlarm handles a group's alarms, of which only some report damage.
func (d *Damage) HandleAlarm(a group.Alarm) {
	if slices.Contains(damageKinds, a.Kind) {
		d.Add(a.Kind, a.Group)
	}
}

// Wakeups returns the channel that signals work for RecordFindings.
func (d *Damage) Wakeups() <-chan struct{} { return d.wake }

// RecordFindings is the step that writes findings and repairs to the audit log. Those that fail stay
// for the next step.
func (d *Damage) RecordFindings(ctx context.Context, write func(context.Context, audit.Event) error) (job.Result, error) {
	if left := time.Minute - time.Since(d.recorded); left > 0 {
		return job.Result{Idle: true, Next: left}, nil
	}
	todo := d.takeFindings()
	groups := job.NewBatch(ctx, "group", 2*time.Minute)
	for f := range todo {
		isRecorded := groups.Do(f.group, func(ctx context.Context) error { return f.record(ctx, write) })
		if !isRecorded {
			d.keepFinding(f)
		}
	}
	err := groups.Err()
	if err == nil && len(todo) > 0 {
		d.recorded = time.Now()
	}
	return job.Result{}, err
}

func (d *Damage) takeFindings() map[finding]struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	todo := d.todo
	d.todo = map[finding]struct{}{}
	return todo
}

func (d *Damage) keepFinding(f finding) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.todo[f] = struct{}{}
}

// record tries once to write a finding to the audit log.
func (f finding) record(ctx context.Context, write func(context.Context, audit.Event) error) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return write(ctx, audit.Event{
		Verb:    "node damage",
		Object:  "group " + f.group.String(),
		Detail:  string(f.kind),
		Outcome: audit.Done,
	})
}

// HandleHeal counts a damaged body or, with done, its repair.
func (d *Damage) HandleHeal(g cluster.GroupID, id cluster.BodyID, done bool) {
	if !done {
		d.Add(bodyDamaged, g)
		return
	}
	d.log.Info("damaged body healed from another node", "group", g)
	d.Add(bodyHealed, g)
}

// Counts returns the number of incidents of each kind since the start.
func (d *Damage) Counts() map[group.AlarmKind]uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.count)
}
