package importjob

import "altmail.se/altmail/frontend/migrate/remote"

// maxRefusals is the number of refused messages or folders in a row that means throttling.
const maxRefusals = 50

// quickAttempts is the number of turns without progress that begin within about a minute.
const quickAttempts = 5

// refusals counts the messages or the folders that the old server has refused in a row.
type refusals struct {
	count int
	// omittedBefore is the number of the turn's omissions before the first of them.
	omittedBefore int
}

// noteAnswer notes the result of a request, which is nil for a success. The turn goes on after a
// refusal, because throttling looks like damaged mail, which must not hold up the rest.
func (t *turn) noteAnswer(row *refusals, result error) {
	if result == nil {
		row.count = 0
		return
	}
	if row.count == 0 {
		row.omittedBefore = len(t.omissions)
	}
	row.count++
	if !t.mayBeThrottled && (remote.IsTemporary(result) || row.count >= maxRefusals) {
		t.mayBeThrottled = true
		t.omittedBeforeThrottling = row.omittedBefore
	}
}

// mustRetry reports whether a later turn must ask again for what was refused.
func (t *turn) mustRetry() bool { return t.mayBeThrottled && t.rec.Work.Attempts < maxAttempts }

// willRetrySoon reports whether that turn is near enough to leave it the work that a refusal spoils.
func (t *turn) willRetrySoon() bool { return t.mayBeThrottled && t.rec.Work.Attempts < quickAttempts }
