package delivery

// This file keeps an account from storing a message twice. Forwards, redirects and the queue can bring
// it there by several ways, on any node and in any order. So the account remembers that it has a copy,
// in the log entry that stores the copy, and apply refuses an entry that has overlooked that memory.

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/mailstore/commit"
)

// copyMemory is how long an account remembers a message. It is the default lifetime of a queue entry.
const copyMemory = 5 * 24 * time.Hour

// Digest returns a text that is the same for a message and for all copies that the queue delivers within
// the cluster. The Received field of its arrival tells it from messages that are otherwise equal.
// Unlike a Message-ID, a digest cannot be used to keep a different message from an account.
func Digest(m *commit.Message) string {
	skipped, _ := measureQueuePrefix(m)
	return fmt.Sprintf("%x", sha256.Sum256(m.Raw[skipped:]))
}

// measureQueuePrefix returns the bytes of the fields that forwards and redirects may have put in front
// of a message, and whether there is a loop mark among them.
func measureQueuePrefix(m *commit.Message) (size int, hasLoopMark bool) {
	for f := range message.Fields(m.Raw[:m.HeaderLen]) {
		isLoopMark := strings.EqualFold(string(f.Name), "X-Loop")
		if !isLoopMark && !strings.EqualFold(string(f.Name), "DKIM-Signature") {
			break
		}
		size += len(f.Raw)
		hasLoopMark = hasLoopMark || isLoopMark
	}
	return size, hasLoopMark
}

// markStored returns the mark of an account that has a copy of a message.
func markStored(digest string) commit.Mark {
	return commit.Mark{Key: "stored " + digest, For: copyMemory}
}

// markPassedOn returns the mark of an address that has forwarded the message and kept no copy.
func (f *Filter) markPassedOn() commit.Mark {
	return commit.Mark{Key: "passed on " + f.Message.Digest + " " + f.Address, For: copyMemory}
}

// Run implements commit.Filter.
func (f *Filter) Run(ctx context.Context, run *commit.FilterRun) (uint64, *commit.Outcome, error) {
	if f.Message.Digest != "" {
		return f.runOnce(ctx, run)
	}
	version, o, err := f.decideOutcome(ctx, run)
	if err != nil || o == nil {
		return version, nil, err
	}
	if len(o.Copies) > 0 && slices.ContainsFunc(o.Effects, commit.Effect.IsRedirect) { // it may come back
		o.Checks = append(o.Checks, commit.Check{Mark: markStored(Digest(f.Message.Message))})
	}
	return version, o, nil
}

// runOnce is Run for a message that may have reached the account before.
//
// An account that has passed the message on without a copy does not drop it the second time, but keeps it.
// Otherwise two such accounts that forward to each other would lose it.
func (f *Filter) runOnce(ctx context.Context, run *commit.FilterRun) (version uint64, o *commit.Outcome, err error) {
	stored := markStored(f.Message.Digest)
	passedOn := f.markPassedOn()
	memory := host{account: run.Account, now: f.Message.Now, current: run.Again}
	f.isStored, err = memory.Remembered(stored.Key)
	if err != nil {
		return 0, nil, err
	}
	f.isPassedOn, err = memory.Remembered(passedOn.Key)
	if err != nil {
		return 0, nil, err
	}

	version, o, err = f.decideOutcome(ctx, run)
	if err != nil {
		return 0, nil, err
	}
	if o == nil {
		o = &commit.Outcome{Copies: []commit.Copy{{Mailbox: f.Mailbox}}}
	}
	o.IsForwarded = f.isPassedOn
	switch {
	case len(o.Copies) > 0:
		o.Checks = append(o.Checks, commit.Check{Mark: stored, Seen: f.isStored})
	case f.Forwards > 0 && !f.isStored && !f.isPassedOn:
		o.Checks = append(o.Checks, commit.Check{Mark: passedOn})
	}
	return version, o, nil
}

// decideDuplicate returns the outcome for a message that the account has already. Of the script's actions
// only the redirects remain, because this way may have led to another address of the account. The
// script itself declines those that it has made before.
func (f *Filter) decideDuplicate(ctx context.Context, run *commit.FilterRun, d *decision) (*commit.Outcome, error) {
	if d.out == nil || d.fault != nil || len(d.out.Redirects) == 0 {
		run.Note = "as a duplicate, because the account has got this message by another way"
		return &commit.Outcome{IsStored: true}, nil
	}
	d.out = &sieve.Outcome{Redirects: d.out.Redirects}
	o, err := f.prepareOutcome(ctx, run, d)
	if err != nil {
		return nil, err
	}
	o.IsStored = true
	f.logOutcome(d)
	describeOutcome(run, d, o)
	return o, nil
}

// NoticeFilter is the commit.Filter for a notice that the server puts into INBOX and also sends to the
// account's targets. It runs no script, and keeps a target that leads back from storing a second copy.
type NoticeFilter struct{ Notice *commit.Message }

// Run implements commit.Filter.
func (f NoticeFilter) Run(_ context.Context, run *commit.FilterRun) (uint64, *commit.Outcome, error) {
	_, _, version, err := run.Account.ActiveScript()
	if err != nil {
		return 0, nil, err
	}
	stored := markStored(Digest(f.Notice))
	isStored, err := run.Account.Remembered(stored.Key, time.Time{})
	if err != nil {
		return 0, nil, err
	}
	if isStored {
		return version, &commit.Outcome{IsStored: true}, nil
	}
	return version, &commit.Outcome{Checks: []commit.Check{{Mark: stored}}, Copies: []commit.Copy{{}}}, nil
}
