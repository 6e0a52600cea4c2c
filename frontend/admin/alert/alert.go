// Package alert mails each problem and warning of cluster status to the operator, once when it
// begins and once when it ends. It identifies them by code, node and subject.
//
// Every node watches the status. The directory's leader commits a change of the mailed
// lines together with the mail that reports it, and then queues that mail under a stored
// operation id, so a new leader neither loses nor repeats it. A cluster that cannot commit
// cannot queue either: then one node sends directly, and adds its lines to the record later.
// While the job of the node that should send fails or hangs, the other nodes send too.
package alert

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// JobName names the job that calls Mailer.Step at each Tick.
const JobName = "alerts"

// Tick is the pause between two steps.
const Tick = 3 * time.Second

const (
	// A line must be present or absent for the grace period, which a restart is not.
	// Lines that are within together of it join the same mail.
	grace    = 30 * time.Second
	together = 10 * time.Second
	// A line that has begun flapAt times ends only after flapGrace. An ended line is
	// forgotten after forgetAfter.
	flapAt      = 3
	flapGrace   = 6 * time.Hour
	forgetAfter = 24 * time.Hour
	retryPause  = 30 * time.Second
	// One attempt to queue a mail may take queueTimeout. A mail waits for the queue for queuePatience.
	queueTimeout  = 30 * time.Second
	queuePatience = 2 * time.Minute

	maxLines        = 200
	maxMore         = 7
	maxLineBytes    = 900
	maxMailsPerHour = 20
)

// recordName names the record that holds state.
const recordName = "alerts/conditions"

// state is what the contact has been told. The JSON names are frozen.
type state struct {
	Contact string          `json:"contact,omitempty"`
	Lines   map[string]line `json:"lines,omitempty"`  // by makeKey
	Outbox  *Mail           `json:"outbox,omitempty"` // committed, but perhaps not queued
	Mailed  []int64         `json:"mailed,omitempty"` // times of the last hour's mails
	// Inherited has the beginning of each line that was taken from the former record, by key.
	Inherited map[string]int64 `json:"inherited,omitempty"`
}

// line is a line that was mailed. Times are in seconds since the Unix epoch.
type line struct {
	Text   string `json:"text"`
	Began  int64  `json:"began"`
	Ended  int64  `json:"ended,omitempty"`
	Begins int    `json:"begins"`

	Code condition.Code `json:"code,omitempty"` // empty in a line of version 0.1.0
	Node string         `json:"node,omitempty"`
	Form string         `json:"form,omitempty"` // only version 0.2.0 sets and reads it
	// More counts the further conditions in Text. An open line is mailed again if it grows.
	More int `json:"more,omitempty"`
}

func (l line) isOpen() bool { return l.Begins > 0 && l.Ended == 0 }

// Outage is a node's own note of a time in which the cluster could not commit. The JSON
// names are frozen.
type Outage struct {
	Lines  map[string]line `json:"lines"`
	Mailed bool            `json:"mailed,omitempty"`
}

// Config connects a Mailer to its node.
type Config struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Groups cluster.Groups
	// Contact returns the address to mail, or "".
	Contact func() string
	Status  func(context.Context) (Status, error)
	// Queue is Courier.QueueMail. It queues a mail once for each Mail.Op. After an error other than
	// cluster.ErrUnavailable, it is not queued.
	Queue func(ctx context.Context, to string, m *Mail) error
	// SendDirectly is Courier.SendDirectly.
	SendDirectly func(ctx context.Context, to string, m *Mail) error
	// Outages may be nil. Such a Mailer leaves outages to another one.
	Outages *OutageStore
	Log     *slog.Logger
}

// Mailer watches the status on one node.
type Mailer struct {
	Config
	outage  *Outage              // as Outages has it
	present map[string]time.Time // since when a line that is news has been in the status
	absent  map[string]time.Time // since when a mailed line has not been there
	stuck   time.Time            // since when the cluster cannot commit
	retry   time.Time            // of a mail that failed
}

// New returns a Mailer, which continues a saved outage.
func New(c Config) *Mailer {
	m := &Mailer{Config: c}
	if c.Outages == nil {
		return m
	}
	var err error
	m.outage, err = c.Outages.loadOutage()
	if err != nil {
		c.Log.Warn("could not read the note of an outage; it may be mailed again", "err", err)
	}
	return m
}

// Step reads the status, and sends the mail that is due.
func (m *Mailer) Step(ctx context.Context) (job.Result, error) {
	now := time.Now()
	err := m.step(ctx, now)
	// The status is watched at the same pace while a mail waits for its next attempt.
	return job.Result{Idle: now.Before(m.retry), Next: Tick}, err
}

// ForgetStatus begins all grace periods again. It is for a time in which the status is not watched.
func (m *Mailer) ForgetStatus() {
	m.present = nil
	m.absent = nil
}

func (m *Mailer) step(ctx context.Context, now time.Time) error {
	contact := m.Contact()
	if contact == "" {
		m.ForgetStatus()
		m.stuck = time.Time{}
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	status, err := m.Status(ctx)
	if err != nil {
		return err
	}
	known, err := m.readState(ctx, recordName, status)
	if err != nil {
		return err
	}
	former, err := m.readState(ctx, formerRecordName, status)
	if err != nil {
		return err
	}
	known.inheritLines(former, contact)
	lines := status.indexLines()
	if status.Stuck {
		m.ForgetStatus()
		return m.reportOutage(ctx, now, contact, status, known)
	}
	m.stuck = time.Time{}
	if err := m.recordOutage(ctx, contact, status, former); err != nil {
		return err
	}
	m.observe(now, status, lines, known)
	if !m.isSender(status) || now.Before(m.retry) {
		return nil
	}
	if err := m.settleFormerRecord(ctx, now, contact, former); err != nil {
		return err
	}
	if known.Outbox == nil && m.advance(&known, now, status, lines) {
		err := commit.ChangeRecord(ctx, m.Commit, recordName, func(s *state) error {
			s.inheritLines(former, contact)
			if s.Outbox == nil {
				m.advance(s, now, status, lines)
			}
			known = *s
			return nil
		})
		if err != nil {
			return err
		}
	}
	if known.Outbox == nil {
		return nil
	}
	return m.flush(ctx, now, recordName, contact, known.Outbox)
}

func (m *Mailer) isSender(status Status) bool {
	return cluster.LeadsDirectory(m.Groups) || status.hasBrokenMailer(status.Leader)
}

// readState reads a record that holds a state. A damaged one counts as empty, so its open lines are
// mailed again. The node that sends replaces it.
func (m *Mailer) readState(ctx context.Context, record string, status Status) (state, error) {
	s, err := lookup.ReadRecord[state](m.Lookup, record)
	if !errors.Is(err, mailstore.ErrDamagedRecord) {
		return s, err
	}
	if status.Stuck || !m.isSender(status) {
		return state{}, nil
	}
	return state{}, commit.SetRecord(ctx, m.Commit, record, state{})
}

// observe notes since when each line has been present or absent.
func (m *Mailer) observe(now time.Time, status Status, lines map[string]line, known state) {
	present := map[string]time.Time{}
	absent := map[string]time.Time{}
	carry := func(to, from map[string]time.Time, key string) {
		to[key] = from[key]
		if to[key].IsZero() {
			to[key] = now
		}
	}
	for key, l := range lines {
		if known.isNews(key, l) && !status.isPartOfCopy(l) {
			carry(present, m.present, key)
		}
	}
	for key, l := range known.Lines {
		if _, ok := lines[key]; !ok && l.isOpen() && !status.hidesLine(l) {
			carry(absent, m.absent, key)
		}
	}
	m.present, m.absent = present, absent
}

func (s *state) setContact(contact string) {
	if s.Contact != contact { // a new contact has been told nothing
		*s = state{Contact: contact}
	}
	if s.Lines == nil {
		s.Lines = map[string]line{}
	}
}

// isNews reports whether the contact has not been told of a line, or not of all its conditions.
func (s *state) isNews(key string, l line) bool {
	mailed := s.Lines[key]
	return !mailed.isOpen() || l.More > mailed.More
}

// open notes the beginning of a line. It reports false if there is no room.
func (s *state) open(key string, l line, began time.Time) bool {
	if _, ok := s.Lines[key]; !ok && len(s.Lines) >= maxLines {
		return false
	}
	if key == outageKey { // version 0.1.0 stores it without a code
		l.Code = majorityLost.Code
	}
	l.Began = began.Unix()
	l.Begins = s.Lines[key].Begins
	if !s.Lines[key].isOpen() {
		l.Begins++
	}
	s.Lines[key] = l
	return true
}

// listDue returns the keys of the lines whose beginning or end is to be mailed at a time.
func (m *Mailer) listDue(s *state, lines map[string]line, at time.Time) (begun, ended []string) {
	for key, since := range m.present {
		if s.isNews(key, lines[key]) && at.Sub(since) >= grace {
			begun = append(begun, key)
		}
	}
	for key, since := range m.absent {
		l := s.Lines[key]
		wait := grace
		if l.Begins >= flapAt {
			wait = flapGrace
		}
		if l.isOpen() && at.Sub(since) >= wait {
			ended = append(ended, key)
		}
	}
	return begun, ended
}

// advance puts the changes that are due into s and its outbox, and reports whether there are any.
func (m *Mailer) advance(s *state, now time.Time, status Status, lines map[string]line) bool {
	s.Mailed = slices.DeleteFunc(s.Mailed, func(at int64) bool { return now.Sub(time.Unix(at, 0)).Abs() >= time.Hour })
	maps.DeleteFunc(s.Lines, func(_ string, l line) bool {
		return !l.isOpen() && (now.Sub(time.Unix(l.Ended, 0)) > forgetAfter || len(s.Lines) >= maxLines)
	})
	begun, ended := m.listDue(s, lines, now)
	if len(begun)+len(ended) == 0 || len(s.Mailed) >= maxMailsPerHour {
		return false
	}
	var c changes
	begun, ended = m.listDue(s, lines, now.Add(together))
	for _, key := range begun {
		if s.open(key, lines[key], m.present[key]) {
			c.begun = append(c.begun, s.Lines[key])
		}
	}
	for _, key := range ended {
		l := s.Lines[key]
		l.Ended = m.absent[key].Unix()
		s.Lines[key] = l
		if status.mayContinue(l) {
			c.replaced = append(c.replaced, l)
		} else {
			c.resolved = append(c.resolved, l)
		}
	}
	if len(c.begun)+len(ended) == 0 {
		return false
	}
	s.Outbox = composeMail(now, status.Self, c, len(lines))
	s.Mailed = append(s.Mailed, now.Unix())
	return true
}

// flush queues the mail in a record's outbox, or sends it directly if the queue refuses it, as
// it does when the disks are nearly full. It also does so if the queue's mail group stays unavailable,
// because a second copy is better than silence.
func (m *Mailer) flush(ctx context.Context, now time.Time, record, contact string, mail *Mail) error {
	queueCtx, cancel := context.WithTimeout(ctx, queueTimeout)
	defer cancel()
	if err := m.Queue(queueCtx, contact, mail); err != nil {
		mayBeQueued := errors.Is(err, cluster.ErrUnavailable) || queueCtx.Err() != nil
		mayWait := now.Sub(time.Unix(mail.Date, 0)).Abs() < queuePatience
		if (mayBeQueued && mayWait) || ctx.Err() != nil {
			return err
		}
		if directErr := m.SendDirectly(ctx, contact, mail); directErr != nil {
			m.retry = now.Add(retryPause)
			return errors.Join(err, directErr)
		}
	}
	return commit.ChangeRecord(ctx, m.Commit, record, func(s *state) error {
		if s.Outbox != nil && s.Outbox.ID == mail.ID {
			s.Outbox = nil
		}
		return nil
	})
}

const (
	outageKey  = "outage"
	outageText = `the cluster has lost its majority, so it accepts no mail: start the other nodes, or free space on their disks. ` +
		`If they work, only the node that sent this mail is cut off. ` +
		`If they are gone, see "The majority is lost for good" in docs/failures.md (altmail cluster recover)`
)

// reportOutage sends one mail directly, if this is the first of the nodes that answer.
func (m *Mailer) reportOutage(ctx context.Context, now time.Time, contact string, status Status, known state) error {
	if m.stuck.IsZero() {
		m.stuck = now
	}
	isDue := now.Sub(m.stuck) >= grace && !now.Before(m.retry)
	isMailed := m.outage != nil && m.outage.Mailed
	if !isDue || isMailed || !status.isFirst() || m.Outages == nil {
		return nil
	}
	if l := known.Lines[outageKey]; l.isOpen() && l.Begins >= flapAt {
		return nil
	}
	outage := line{Code: majorityLost.Code, Text: outageText, Began: m.stuck.Unix(), Begins: 1}
	told := map[string]line{outageKey: outage}
	lines := status.indexLines()
	for key, l := range lines {
		if !known.Lines[key].isOpen() {
			l.Began = outage.Began
			l.Begins = 1
			told[key] = l
		}
	}
	mail := composeMail(now, status.Self, changes{begun: slices.Collect(maps.Values(told))}, len(lines)+1)
	err := m.SendDirectly(ctx, contact, mail)
	m.outage = &Outage{Lines: told, Mailed: true}
	if err != nil {
		// The contact learns of the outage at least when it ends.
		m.outage = &Outage{Lines: map[string]line{outageKey: outage}}
		m.retry = now.Add(retryPause)
	}
	return errors.Join(err, m.Outages.saveOutage(m.outage))
}

// recordOutage adds the lines of a past outage to the record, so that the leader mails their end.
func (m *Mailer) recordOutage(ctx context.Context, contact string, status Status, former state) error {
	if m.outage == nil {
		return nil
	}
	err := commit.ChangeRecord(ctx, m.Commit, recordName, func(s *state) error {
		s.setContact(contact)
		// If the others have reported this node, they had a majority without it.
		missed := s.Lines[makeKey(condition.NodeDown.Code, status.Self, "")]
		began := m.outage.Lines[outageKey].Began
		formerMailed := slices.ContainsFunc(former.Mailed, func(at int64) bool { return at > began })
		if !m.outage.Mailed && (missed.isOpen() || missed.Ended > began || formerMailed) {
			return nil
		}
		for key, l := range m.outage.Lines {
			if !s.Lines[key].isOpen() {
				s.open(key, l, time.Unix(l.Began, 0))
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	m.outage = nil
	m.retry = time.Time{}
	return m.Outages.saveOutage(nil)
}
