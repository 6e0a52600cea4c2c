package importjob

import (
	"context"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// The old server decides how often a turn ends, and the user how often an import begins. So an
// account pays with time for each save of its record and each scan of its mail.
const (
	// A save costs saveEvery, and a second for each saveRate bytes of the record.
	saveEvery = time.Second
	saveRate  = 8 << 10
	// scanCost is for each message that an inventory reads.
	scanCost = time.Millisecond
	// No turn begins while the account owes more than credit.
	credit = 5 * time.Minute
	// maxDebt bounds the wait of a new import after a clock was wrong.
	maxDebt = time.Hour
	// maxRepeats bounds the turns of an import that look for messages which have moved at the source.
	maxRepeats = 3
)

// changeRecord edits the stored record, and charges the account if that changes it.
func (s Service) changeRecord(ctx context.Context, id mailstore.AccountID, edit func(*record) error) error {
	return commit.ChangeAccountRecord(ctx, s.Commit, id, recordName, func(r *record) error {
		before := *r
		if err := edit(r); err != nil {
			return err
		}
		if !r.IsActive() && !r.OwesNotice {
			r.Findings = findings{}
		}
		// The other fields change only together with one of these.
		if r.Status != before.Status || r.Work != before.Work || r.OwesNotice != before.OwesNotice {
			r.addDebt(r.computeSaveCost(), s.readTime())
		}
		return nil
	})
}

func (r *record) computeSaveCost() time.Duration {
	size := r.measureSources() + r.Findings.measureJSON()
	return saveEvery + time.Duration(size)*time.Second/saveRate
}

func (r *record) addDebt(cost time.Duration, now time.Time) {
	debt := max(0, r.DebtEnds.Sub(now))
	r.DebtEnds = now.Add(min(debt+cost, maxDebt))
}

// computeWait returns the time until the next turn may begin, or 0.
func (r *record) computeWait(now time.Time) time.Duration {
	return max(0, r.Work.NotBefore.Sub(now), r.DebtEnds.Add(-credit).Sub(now))
}
