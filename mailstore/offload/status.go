package offload

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
)

// Status describes the bucket for the operator. It holds no secret.
type Status struct {
	Attached, Detaching, Foreign bool
	Address, Prefix              string
	// After is the operator's age of offloading, and Age the one in force, which is lower when
	// a disk is filling up.
	After, Age time.Duration
	MinSize    uint32
	Groups     []GroupStatus
	Warnings   []string // each names its remedy
}

// GroupStatus is the part of Status about one mail group.
type GroupStatus struct {
	Group     cluster.GroupID
	Local     Amount // on this node
	Offloaded Amount
	Backlog   *Amount // nil: not counted yet
	Swept     time.Time
	Missing   uint64
	missing   []state.Body
}

// Status returns the current state of the bucket. Without one, it has only the local bodies.
func (m *Manager) Status(ctx context.Context) (out Status, err error) {
	s, err := m.syncSettings(ctx)
	if err != nil {
		return out, err
	}
	out = Status{
		Attached:  s.IsAttached(),
		Detaching: s.Detaching,
		Foreign:   s.Foreign,
		Address:   s.Address,
		Prefix:    s.Prefix,
		After:     time.Duration(s.After) * time.Second,
		MinSize:   s.MinSize,
		Warnings:  condition.ListTexts(append(m.ListWarnings(), m.ListNodeWarnings()...)),
	}
	if s.IsAttached() {
		out.Age = reduceAge(out.After, m.measureDisks(ctx))
	}
	for _, g := range m.cfg.Groups.Mail() {
		one, err := m.describeGroup(&s, g)
		if err != nil {
			return out, err
		}
		out.Groups = append(out.Groups, one)
	}
	return out, nil
}

func (m *Manager) describeGroup(s *Settings, g cluster.GroupID) (out GroupStatus, err error) {
	missing, r, err := m.readMissing(s, g)
	if err != nil {
		return out, err
	}
	mail, err := m.findMail(g)
	if err != nil {
		return out, err
	}
	row, err := readOffloadRow(mail)
	out = GroupStatus{
		Group:     g,
		Offloaded: Amount{row.Bodies, row.Bytes},
		Backlog:   r.Backlog,
		Missing:   r.countMissing(missing, row),
		missing:   missing,
	}
	out.Local.Bodies, out.Local.Bytes = m.MeasureGroup(g)
	if r.Swept != 0 {
		out.Swept = time.UnixMilli(r.Swept)
	}
	if s.Detaching {
		out.Backlog = &Amount{}
	} else if r.Limits != s.listLimits() {
		out.Backlog = nil
	}
	return out, err
}

func (r *Report) countMissing(inUse []state.Body, row state.OffloadRow) uint64 {
	return min(uint64(len(inUse))+r.MoreMissing, row.Bodies)
}

// CountBodies returns the number of a group's offloaded bodies, and of those whose objects are
// reported as missing. It does not contact the store, so it works on a stopped node.
func CountBodies(records *lookup.Reader, g cluster.GroupID, mail *state.Mail) (offloaded, missing uint64, err error) {
	row, err := readOffloadRow(mail)
	if err != nil {
		return 0, 0, err
	}
	if row.Bodies == 0 {
		return 0, 0, nil
	}

	// Without the records or a bucket, no object can be read.
	s, err := lookup.ReadRecord[Settings](records, SettingsRecord)
	if err != nil {
		return row.Bodies, row.Bodies, err
	}
	r, err := lookup.ReadRecord[Report](records, reportRecord(g))
	if err != nil {
		return row.Bodies, row.Bodies, err
	}
	if !s.IsAttached() {
		return row.Bodies, row.Bodies, nil
	}
	r.startFor(&s)
	inUse, err := filterInUse(mail, r.Missing)
	return row.Bodies, r.countMissing(inUse, row), err
}

// MissingMessage is a message whose object is missing.
type MissingMessage struct {
	state.ContentKey
	Object string // its key in the bucket, below the address
}

// FindMissingMessages returns up to limit messages whose objects are reported as missing. It
// reads all content rows of the groups that have some.
func (m *Manager) FindMissingMessages(ctx context.Context, status *Status, limit int) (out []MissingMessage, err error) {
	for _, g := range status.Groups {
		mail, err := m.findMail(g.Group)
		if err != nil {
			return nil, err
		}
		if len(g.missing) == 0 {
			continue
		}
		keys := map[cluster.BodyID]string{}
		for _, b := range g.missing {
			keys[b.ID] = status.Prefix + "/" + objectKey(g.Group, Object{b.ID, b.Suffix})
		}
		r := mail.Read()
		err = r.ContentBodiesAfter(state.ContentKey{}, func(content state.ContentKey, ref cluster.BodyRef) (bool, error) {
			if key, ok := keys[ref.ID]; ok && len(out) < limit {
				out = append(out, MissingMessage{content, key})
			}
			return len(out) < limit, ctx.Err()
		})
		if err = errors.Join(err, r.Close()); err != nil {
			return out, err
		}
	}
	return out, nil
}

// FindOldestDead returns the earliest deletion time of mail whose object may remain, or zero
// without a bucket. Deleted mail must leave the bucket in time (O10).
func (m *Manager) FindOldestDead() (oldest time.Time, err error) {
	s, err := m.readSettings()
	if err != nil {
		return time.Time{}, err
	}
	if !s.IsAttached() {
		return time.Time{}, nil
	}
	oldest = m.cfg.Groups.ClusterTime()
	for _, g := range m.cfg.Groups.Mail() {
		r, err := m.readReport(&s, g)
		if err != nil {
			return oldest, err
		}
		// A group that was added later has no object from before its first report.
		swept := time.UnixMilli(max(r.Swept, r.Began))
		if r.Began != 0 && swept.Before(oldest) {
			oldest = swept
		}
	}
	return oldest, nil
}

// HasGarbage lists the bucket, and reports whether it still has an object that the sweep must
// delete. Deleted mail must leave the bucket in time (O10).
func (m *Manager) HasGarbage(ctx context.Context) (bool, error) {
	_, f, err := m.findFolder()
	if err != nil {
		return false, err
	}
	for _, g := range m.cfg.Groups.Mail() {
		mail, err := m.findMail(g)
		if err != nil {
			return false, err
		}
		var p page
		for !p.isLast {
			p, err = m.comparePage(ctx, f, g, p.end)
			if err != nil {
				return false, err
			}
			garbage, err := findGarbage(mail, p.objects)
			if err != nil {
				return false, err
			}
			if len(garbage) > 0 {
				return true, nil
			}
		}
	}
	return false, nil
}

// ListWarnings returns the lines of cluster status about the bucket.
func (m *Manager) ListWarnings() (out []condition.Condition) {
	s, err := m.readSettings()
	if err == nil && !s.IsAttached() {
		return nil
	}
	if s.Recovered {
		out = append(out, bucketUnclaimed.New("",
			"the cluster was recovered, so no mail is offloaded or erased in the bucket. Make sure that no former node runs, then run: altmail bucket claim"))
	} else if s.Foreign {
		out = append(out, bucketForeign.New("",
			"another copy of this cluster uses the bucket, so no mail is offloaded or erased there. Stop that copy, then run: altmail bucket claim"))
	}
	var missing uint64
	for _, g := range m.cfg.Groups.Mail() {
		one, groupErr := m.describeGroup(&s, g)
		r, reportErr := m.readReport(&s, g)
		err = errors.Join(err, groupErr, reportErr)
		missing += one.Missing
		for _, task := range slices.Sorted(maps.Keys(r.Failures)) {
			if s.runsTask(task) {
				out = append(out, taskFailing.New(task, failureTexts[task], g, r.Failures[task]))
			}
		}
	}
	if missing > 0 {
		out = append(out, objectsMissing.New("", "objects in the bucket are missing or damaged, %d in all, so their messages cannot be read. "+
			"altmail bucket status names them; restore them from a backup with: altmail bucket repair --repo REPO", missing))
	}
	oldest, deadErr := m.FindOldestDead()
	err = errors.Join(err, deadErr)
	if err != nil && !errors.Is(err, cluster.ErrUnavailable) {
		return append(out, condition.Unreadable.New("bucket",
			"the records of the bucket cannot be read; run: altmail check"))
	}
	if len(out) > 0 || deadErr != nil {
		return out
	}
	if m.cfg.Groups.ClusterTime().Sub(oldest) > m.cfg.EraseWithin() {
		out = append(out, erasureLate.New("",
			"deleted mail may have stayed in the bucket for longer than store.erase_within; altmail bucket status shows the last sweeps"))
	}
	return out
}

// runsTask reports whether a task runs under these settings. A detach recalls and does not upload.
func (s *Settings) runsTask(task string) bool {
	switch task {
	case taskSweep:
		return true
	case taskRecall:
		return s.Detaching
	default:
		return !s.Detaching
	}
}

var failureTexts = map[string]string{
	taskUpload: "group %v cannot offload mail, which stays on the nodes (%s). Check that the store is up and not full; altmail bucket status shows the backlog",
	taskRecall: "group %v cannot bring its mail back from the bucket (%s). Repair that, or cancel the detach with altmail bucket attach",
	taskSweep:  "group %v cannot check the bucket and erase deleted mail there (%s). Check the store; altmail bucket set changes the address and keys",
}

// ListNodeWarnings returns the line of cluster status about this node's way to the bucket.
func (m *Manager) ListNodeWarnings() []condition.Condition {
	if s, err := m.readSettings(); err != nil || !s.IsAttached() {
		return nil // ListWarnings reports the error
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	o := m.outage
	if o.probes >= 2 && m.cfg.Now().Sub(o.since) >= min(time.Minute, m.SettleTime()) {
		return []condition.Condition{bucketUnreachable.New("",
			"the bucket fails for this node (%s), so offloaded mail may be unavailable. Check the store; altmail bucket set changes the address and keys",
			o.cause)}
	}
	return nil
}

type counters struct{ reads, readBytes, readFailures, cacheHits, uploads, deletions atomic.Uint64 }

// Metrics holds a node's counters since its start, and the cluster's sums as it knows them.
type Metrics struct {
	Reads, ReadBytes, ReadFailures uint64 // GETs for clients and backups
	CacheHits                      uint64 // blocks
	Uploads, Deletions             uint64
	Offloaded, Backlog             Amount
	Missing                        uint64
}

// ReadMetrics returns the metrics, or ErrNoBucket.
func (m *Manager) ReadMetrics() (Metrics, error) {
	c := &m.stats
	out := Metrics{
		Reads:        c.reads.Load(),
		ReadBytes:    c.readBytes.Load(),
		ReadFailures: c.readFailures.Load(),
		CacheHits:    c.cacheHits.Load(),
		Uploads:      c.uploads.Load(),
		Deletions:    c.deletions.Load(),
	}
	s, _, err := m.findFolder()
	if err != nil {
		return out, err
	}
	for _, g := range m.cfg.Groups.Mail() {
		one, err := m.describeGroup(&s, g)
		if err != nil {
			return out, err
		}
		out.Offloaded.add(&one.Offloaded)
		out.Backlog.add(one.Backlog)
		out.Missing += one.Missing
	}
	return out, nil
}

func (a *Amount) add(b *Amount) {
	if b != nil {
		a.Bodies += b.Bodies
		a.Bytes += b.Bytes
	}
}
