package junk

import (
	"time"

	"altmail.se/altmail/mailstore"
)

// These are the bounds of one generation, in lessons of each class. Wanted mail has the larger part,
// because it is more varied and a mistake about it costs more.
var (
	// sampleSize bounds the lessons of all accounts together.
	sampleSize = [classes]int{classWanted: 4000, classJunk: 2000}
	// checkedShare bounds those of one account, if the classifier checks them.
	checkedShare = [classes]int{classWanted: 500, classJunk: 250}
	// uncheckedShare bounds them with an operator's own configuration, which does not.
	uncheckedShare = [classes]int{classWanted: 100, classJunk: 100}
)

const (
	// extraReports and extraReportsOfAccount are the reports of each class that are taught beyond
	// those bounds, so that the filter learns new spam at once.
	extraReports          = 1000
	extraReportsOfAccount = 25
	// maxDisputed is how many lessons of each class an account may teach against the classifier's
	// verdict. After those, it teaches only what the classifier confirms.
	maxDisputed = 25
	// maxFailures is how many of an account's lessons may fail before it is left out.
	maxFailures = 3
)

// generation records what has been taught since a renewal began.
type generation struct {
	begun time.Time
	// groups is the number of mail groups in the sample. A joining node gets them one by one.
	groups int
	// classifier is the one that gets the lessons. It is empty with an operator's own configuration.
	classifier string
	// share bounds the lessons of one account, and so does fairShare, which depends on the other accounts.
	share, fairShare [classes]int
	// needsEarlyRenewal is set once a lesson has been left out that a renewal might teach.
	needsEarlyRenewal bool
	// isSuspect is set once an account has been mostly wrong after the sample.
	isSuspect bool
	// avoidsBucket is set once the bucket has failed, so that only one lesson waits for it.
	avoidsBucket bool

	// examined has, for each account, the change up to which its mail needs no further look.
	examined map[mailstore.AccountID]mailstore.ModSeq
	taught   map[messageKey]class
	teachers map[mailstore.AccountID]*teacher
	offered  [classes]int
	learned  [classes]int
}

// teacher counts the lessons of one account.
type teacher struct {
	offered, disputed, declined [classes]int
	isExcluded                  bool
	failures                    int
}

// isMostlyWrong reports whether the classifier has disagreed with many lessons of one class, and with
// at least two thirds of them.
func (t *teacher) isMostlyWrong() bool {
	for class := range classes {
		against := t.disputed[class] + t.declined[class]
		if t.disputed[class] >= maxDisputed && against >= 2*maxDisputed && 3*against >= 2*t.offered[class] {
			return true
		}
	}
	return false
}

func newGeneration(state classifierState, examined map[mailstore.AccountID]mailstore.ModSeq, now time.Time) *generation {
	g := &generation{
		begun:     now,
		fairShare: sampleSize,
		examined:  examined,
		taught:    map[messageKey]class{},
		teachers:  map[mailstore.AccountID]*teacher{},
	}
	if state.isRenewable {
		g.classifier = nextClassifier
		g.share = checkedShare
		return g
	}
	// This classifier never forgets, so it must not get a whole new sample each day.
	g.share = uncheckedShare
	for class := range classes {
		g.offered[class] = min(state.learned[class], sampleSize[class])
	}
	return g
}

func (g *generation) findTeacher(id mailstore.AccountID) *teacher {
	if g.teachers[id] == nil {
		g.teachers[id] = &teacher{}
	}
	return g.teachers[id]
}

// admitLesson reports whether a lesson is new and within the bounds.
func (g *generation) admitLesson(l lesson) bool {
	class, isKnown := g.taught[messageKey{l.account, l.content}]
	from := g.findTeacher(l.account)
	if (isKnown && class == l.class) || from.isExcluded || from.failures >= maxFailures {
		return false
	}
	extra, extraOfAccount := 0, 0
	if l.basis == reported {
		extra, extraOfAccount = extraReports, extraReportsOfAccount
	}
	if from.offered[l.class] >= g.share[l.class]+extraOfAccount {
		return false
	}
	if g.offered[l.class] >= sampleSize[l.class]+extra {
		g.needsEarlyRenewal = g.needsEarlyRenewal || l.basis == reported
		return false
	}
	return from.offered[l.class] < g.fairShare[l.class]+extraOfAccount
}

// recordLesson counts a lesson against the bounds whatever its result, since each costs work.
func (g *generation) recordLesson(l lesson, result lessonResult) {
	g.taught[messageKey{l.account, l.content}] = l.class
	g.offered[l.class]++
	from := g.findTeacher(l.account)
	from.offered[l.class]++
	if result == learned {
		g.learned[l.class]++
	}
	if result == declined && l.basis != uncontested {
		from.declined[l.class]++
	}
	// Only a sample can show who is wrong, because there the accounts take turns.
	if g.classifier == activeClassifier && from.isMostlyWrong() {
		g.isSuspect = true
	}
}

// excludeMostlyWrong returns the accounts whose lessons were mostly wrong. If there are any, the
// generation starts over without them.
func (g *generation) excludeMostlyWrong() (excluded []mailstore.AccountID) {
	for id, from := range g.teachers {
		if from.isMostlyWrong() {
			excluded = append(excluded, id)
		}
	}
	if excluded == nil {
		return nil
	}
	clear(g.taught)
	clear(g.teachers)
	g.offered = [classes]int{}
	g.learned = [classes]int{}
	for _, id := range excluded {
		g.findTeacher(id).isExcluded = true
	}
	return excluded
}
