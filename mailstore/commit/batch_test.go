package commit_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// fixedPacer allows so many messages per entry.
type fixedPacer int

func (p fixedPacer) Piece(_ context.Context, want int) (int, func(), error) {
	return min(want, int(p)), func() {}, nil
}

// A batch takes as few entries as the pacer and the size of a command allow,
// and keeps its order across them. A change that no entry can hold fails alone.
func TestBatchEntries(t *testing.T) {
	for name, tc := range map[string]struct {
		pace    fixedPacer
		summary int // bytes
		entries []int
	}{
		"small": {pace: 100, entries: []int{10}},
		"paced": {pace: 4, entries: []int{4, 4, 2}},
		"large": {pace: 100, summary: commit.MaxSummary - 1000, entries: []int{4, 4, 2}},
	} {
		s := storetest.New(t)
		a := s.Account("anna@example.org", "pw")
		var entries []int
		s.Solo(a.Group()).Before(func(p cluster.Proposal) error {
			entries = append(entries, storetest.CountChanges(p))
			return nil
		})
		batch, inbox := s.Commit.NewBatch(a), commit.Destination{Name: "INBOX"}
		var results []commit.Result[commit.Appended]
		for i := range 10 {
			m := message(fmt.Sprint(i), 10)
			m.Summary = append(m.Summary, make([]byte, tc.summary)...)
			results = append(results, batch.Append(a, inbox, []commit.AppendMessage{{Message: *m}}))
		}
		huge := message("huge", 10)
		huge.Summary = make([]byte, commit.MaxSummary)
		tooLarge := batch.Append(a, inbox, slices.Repeat([]commit.AppendMessage{{Message: *huge}}, 5))
		paced := commit.WithPacer(ctx, tc.pace)
		for i, result := range results {
			if done, err := result(paced); err != nil || done.UIDs[0] != mailstore.UID(i+1) {
				t.Errorf("%s: message %d: %v, %v", name, i+1, done, err)
			}
		}
		if _, err := tooLarge(paced); !errors.Is(err, cluster.ErrTooLarge) || !slices.Equal(entries, tc.entries) {
			t.Errorf("%s: entries of %v changes, want %v; the last change: %v", name, entries, tc.entries, err)
		}
	}
}

// countingPacer allows four messages per entry, and counts them.
type countingPacer struct{ paid, open int }

func (p *countingPacer) Piece(_ context.Context, want int) (int, func(), error) {
	p.paid += min(want, 4)
	p.open++
	return min(want, 4), func() { p.open-- }, nil
}

// An APPEND cannot be divided, but pays for all its messages.
func TestAppendPaysForAllMessages(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	var pacer countingPacer
	msgs := slices.Repeat([]commit.AppendMessage{{Message: *message("x", 10)}}, 10)
	testkit.Must(s.Commit.Append(commit.WithPacer(ctx, &pacer), a, mailbox(t, a, "INBOX").ID, msgs, 0))
	if pacer.paid != 10 || pacer.open != 0 {
		t.Errorf("%+v", pacer)
	}
}

// A batch that the group refuses for one of its changes is divided until that one is alone.
func TestBatchIsolatesRefusal(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "pw")
	s.Solo(a.Group()).Before(func(p cluster.Proposal) error {
		if len(p.Bodies) > 0 {
			return cluster.ErrTooLarge
		}
		return nil
	})
	batch := s.Commit.NewBatch(a)
	first := batch.Create(a, "one", 0)
	refused := batch.Append(a, commit.Destination{Name: "one"}, []commit.AppendMessage{{Message: *message("x", 10)}})
	last := batch.Create(a, "two", 0)
	one := testkit.Must(first(ctx))
	if _, err := refused(ctx); !errors.Is(err, cluster.ErrTooLarge) {
		t.Error(err)
	}
	if two := testkit.Must(last(ctx)); two != one+1 {
		t.Errorf("mailboxes %d and %d", one, two)
	}
}
