package importjob

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/remote"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// loginTime bounds the first connection of a turn, up to the answer to the login.
const loginTime = time.Minute

// errTurnOver ends a turn that leaves the rest to the next one.
var errTurnOver = errors.New("the turn is over")

// turn is one session of an import with the old server. It is for one goroutine.
type turn struct {
	*Runner
	account *lookup.Account
	// rec is the record with the progress that has not been saved yet.
	rec      record
	nextSave time.Time
	budget   *budget

	server    *remote.Source
	inventory *inventory
	// scanned counts the messages of the account that were read since the last save.
	scanned int
	// omissions has a line for all that the turn could not copy. Each turn tries all of that again.
	omissions []string

	refusedFolders, refusedMessages refusals
	// mayBeThrottled means that a refused request may succeed later.
	mayBeThrottled bool
	// omittedBeforeThrottling is the number of omissions before the first such request.
	omittedBeforeThrottling int
	// mustRepeat means that a message may have moved into a folder of the source that was finished.
	mustRepeat bool
}

// takeTurn works on an account's import until that ends or is interrupted, and records the outcome.
// It returns an error only if it cannot change the record.
func (r *Runner) takeTurn(ctx context.Context, id mailstore.AccountID) error {
	t, err := r.acquireTurn(ctx, id)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	t.budget = r.newBudget(ctx, stop, id, &t.rec.Work.Received)
	defer t.budget.releaseResources()

	outcome := boundary.Run(boundary.Job, func() error { return t.importMail(ctx) })
	if outcome != nil && ctx.Err() != nil && !errors.Is(outcome, ReasonPassword) {
		outcome = context.Cause(ctx)
	}
	if errors.Is(outcome, errReplaced) {
		return outcome
	}
	return t.recordOutcome(context.WithoutCancel(ctx), outcome)
}

// acquireTurn replaces any other turn. It counts the attempt first, so that a crash does not hide it.
func (r *Runner) acquireTurn(ctx context.Context, id mailstore.AccountID) (*turn, error) {
	a, err := r.Lookup.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	t := &turn{Runner: r, account: a}
	err = r.changeRecord(ctx, id, func(stored *record) error {
		if !stored.isDue(r.readTime()) {
			return errReplaced
		}
		stored.Work.Turn = rand.Text()
		stored.Work.Attempts++
		if stored.Work.Attempts > maxAttempts {
			stored.endImport(Failed, ReasonInterrupted, r.readTime())
		}
		t.rec = *stored
		return nil
	})
	if err != nil {
		return nil, err
	}
	if !t.rec.IsActive() {
		return nil, errReplaced
	}
	return t, nil
}

// importMail copies all that is missing, and mails the report.
func (t *turn) importMail(ctx context.Context) error {
	quota, err := t.account.Quota()
	if err != nil {
		return err
	}
	t.budget.limitTraffic(quota)
	if err := t.logIn(ctx); err != nil {
		return err
	}
	defer t.logOut()
	if err := t.saveProgress(ctx); err != nil {
		return err
	}
	if err := t.takeInventory(ctx); err != nil {
		return err
	}
	tasks, err := t.surveySource(ctx)
	if err != nil {
		return err
	}
	// The numbers of the folders must be stored before any copy carries them.
	if err := t.saveProgress(ctx); err != nil {
		return err
	}
	if err := t.copyFolders(ctx, tasks); err != nil {
		return err
	}
	if err := t.rememberOmissions(); err != nil {
		return err
	}
	if t.mustRetry() {
		return ReasonInterrupted
	}
	if t.mustRepeat {
		t.rec.Work.Repeats++
		return errTurnOver
	}
	if err := t.saveProgress(ctx); err != nil {
		return err
	}
	return t.sendReport(ctx)
}

func (t *turn) logIn(ctx context.Context) error {
	cfg := remote.Config{
		Address:      t.rec.Server,
		User:         t.rec.User,
		Password:     []byte(t.rec.Work.Password),
		TLS:          remote.Implicit,
		Certificates: &tls.Config{RootCAs: t.cfg.Roots},
		Dial:         t.budget.dialServer,
		Limits:       t.budget.buildLimits(),
	}
	if strings.HasSuffix(cfg.Address, ":"+portStartTLS) {
		cfg.TLS = remote.StartTLS
	}
	ctx, cancel := context.WithTimeout(ctx, loginTime)
	defer cancel()
	var err error
	t.server, err = remote.Dial(ctx, cfg)
	_, isRefused := errors.AsType[remote.LoginError](err)
	t.health.noteConnection(t.account.ID(), err == nil || isRefused)
	switch {
	case err == nil:
		t.rec.Work.LoggedIn = true
		return nil
	case t.rec.Work.LoggedIn || isRefused || errors.Is(err, ReasonFault):
		return blameServer(err)
	}
	return ReasonUnreachable
}

func (t *turn) logOut() {
	if t.server.Close() != nil {
		t.Log.Debug("the old server did not confirm the logout", "job", JobName, "account", t.account.ID())
	}
}

// blameServer replaces an error of package remote with a Reason. The error itself must go nowhere,
// because it quotes the server, which may quote the password.
func blameServer(err error) error {
	login, isRefused := errors.AsType[remote.LoginError](err)
	switch {
	case isRefused && !login.IsTemporary():
		return ReasonPassword
	case errors.Is(err, migrate.ErrTooMany):
		return ReasonTooLarge
	case errors.Is(err, ReasonFault): // from the Dialer
		return err
	}
	return ReasonInterrupted
}

// isReplaced reports whether the turn has lost its right to the stored record.
func (t *turn) isReplaced(stored *record) bool { return stored.Work.Turn != t.rec.Work.Turn }

// checkTurn returns an error unless the turn may still store mail. It reads the directory linearizably,
// and opens the account again, because a lock or a theft changes the keys for new mail.
func (t *turn) checkTurn(ctx context.Context) error {
	if err := t.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	account, err := t.Lookup.Open(ctx, t.account.ID())
	if err != nil {
		return err
	}
	t.account = account
	stored, err := lookup.PeekAccountRecord[record](t.Lookup, t.account.ID(), recordName)
	if err != nil {
		return err
	}
	if err := t.reviewImport(ctx, t.account, &stored); err != nil {
		return err
	}
	if t.isReplaced(&stored) { // the Runner stores what the review has found
		return errReplaced
	}
	return nil
}

// saveProgress stores the turn's record. It returns errReplaced if the turn may not do that.
func (t *turn) saveProgress(ctx context.Context) error {
	return t.saveRecord(ctx, func(*record) {})
}

// saveRecord is saveProgress with a further edit of the stored record.
func (t *turn) saveRecord(ctx context.Context, edit func(*record)) error {
	t.budget.meter.Pay()
	defer t.budget.meter.Skip()
	if len(t.omissions) > t.rec.LeftOut { // otherwise an earlier turn may have got further
		if err := t.rememberOmissions(); err != nil {
			return err
		}
	}
	t.nextSave = time.Now().Add(t.rec.computeSaveCost())
	scanned := t.scanned
	t.scanned = 0
	return t.changeRecord(ctx, t.account.ID(), func(stored *record) error {
		if t.isReplaced(stored) {
			return errReplaced
		}
		stored.Status = t.rec.Status
		stored.Work = t.rec.Work
		stored.Findings = t.rec.Findings
		stored.addDebt(time.Duration(scanned)*scanCost, t.readTime())
		stored.Sources[0].Numbered = t.rec.Sources[0].Numbered
		stored.Sources[0].Folders = maps.Clone(t.rec.Sources[0].Folders)
		stored.trimSources()
		edit(stored)
		return nil
	})
}

// recordOutcome ends, pauses or postpones the import after a turn. outcome is nil if all is copied.
func (t *turn) recordOutcome(ctx context.Context, outcome error) error {
	why := classifyOutcome(outcome)
	now := t.readTime()
	// A password that has never worked gets no second try, whatever the server has answered.
	isUnproven := why == ReasonUnreachable || (why == ReasonInterrupted && !t.rec.Work.LoggedIn)
	isFinal := isUnproven || why == ReasonPassword || why == ReasonTooLarge || why == ReasonUnreadable
	err := t.saveRecord(ctx, func(r *record) {
		r.Reason = why
		r.Work.NotBefore = now.Add(2 * time.Second << r.Work.Attempts)
		switch {
		case outcome == nil:
			r.endImport(Finished, "", now)
		case isFinal || (why != "" && r.Work.Attempts >= maxAttempts):
			r.endImport(Failed, why, now)
		case why == ReasonFull || why == ReasonDisk:
			r.pauseImport(why, now)
		}
	})
	if err != nil {
		return fmt.Errorf("record the outcome %q: %w", string(why), err)
	}
	log := t.Log.With("job", JobName, "account", t.account.ID(), "copied", t.rec.Copied, "left_out", t.rec.LeftOut)
	switch {
	case outcome == nil:
		log.Info("an import has finished")
	case why == ReasonFault:
		log.Warn("the turn of an import has failed", "err", outcome)
	default:
		log.Info("the turn of an import has ended", "reason", string(why))
	}
	return nil
}

// classifyOutcome returns why a turn has ended, or "" if nothing is wrong.
func classifyOutcome(err error) Reason {
	if why, ok := errors.AsType[Reason](err); ok {
		return why
	}
	switch {
	case err == nil, errors.Is(err, errTurnOver):
		return ""
	case errors.Is(err, mailstore.ErrConflict), errors.Is(err, mailstore.ErrNoMailbox),
		errors.Is(err, mailstore.ErrOverQuota), errors.Is(err, mailstore.ErrNotPermitted):
		return "" // the account has just changed, and the next turn sees how
	case errors.Is(err, cluster.ErrNoSpace):
		return ReasonDisk
	case errors.Is(err, cluster.ErrUnavailable):
		return ReasonBusy
	}
	return ReasonFault
}
