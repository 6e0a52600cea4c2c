package commit_test

import (
	"errors"
	"slices"
	"sync"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// readFirstUID returns the first UID that a proposed Copy names, or 0 for another command.
func readFirstUID(t *testing.T, p cluster.Proposal) uint32 {
	c, err := command.Decode(p.Command)
	if err != nil {
		t.Error(err)
	}
	if c.GetCopy() == nil {
		return 0
	}
	return c.GetCopy().Uids[0].First
}

// holdPiece keeps the piece of a copy that begins at the UID held from the log until the one that
// begins at overtaking has been applied. The held piece then fails with failure, unless that is nil.
func holdPiece(t *testing.T, g *storetest.Group, held, overtaking uint32, failure error) {
	overtaken := make(chan struct{})
	release := sync.OnceFunc(func() { close(overtaken) })
	g.Before(func(p cluster.Proposal) error {
		if readFirstUID(t, p) != held {
			return nil
		}
		<-overtaken
		return failure
	})
	g.After(func(p cluster.Proposal) error {
		if readFirstUID(t, p) == overtaking {
			release()
		}
		return nil
	})
}

// Several pieces are in flight, and the copies keep their order even if the pieces do not.
func TestPiecesOvertake(t *testing.T) {
	s := storetest.New(t)
	a := fill(t, s, "INBOX", 150)
	inbox, trash := mailbox(t, a, "INBOX").ID, mailbox(t, a, "Trash").ID
	holdPiece(t, s.Solo(a.Group()), 11, 41, nil)

	done, err := s.Commit.Copy(commit.WithPacer(ctx, fixedPacer(10)), a, inbox, everything, trash, false)
	testkit.NoError(t, err)
	want := mailstore.UIDSet{{First: 1, Last: 150}}.UIDs()
	if !slices.Equal(done.Source, want) || !slices.Equal(done.Dest, want) {
		t.Errorf("copied %v to %v", done.Source, done.Dest)
	}
	if n := mailbox(t, a, "Trash").Exists; n != 150 {
		t.Errorf("%d copies", n)
	}
}

// No piece takes effect after one that has failed. A move keeps the earlier ones, and a copy none.
func TestPiecesStopAtFailure(t *testing.T) {
	for move, want := range map[bool]int{true: 20, false: 0} {
		s := storetest.New(t)
		a := fill(t, s, "INBOX", 60)
		inbox, trash := mailbox(t, a, "INBOX").ID, mailbox(t, a, "Trash").ID
		holdPiece(t, s.Solo(a.Group()), 21, 41, cluster.ErrNoSpace)

		done, err := s.Commit.Copy(commit.WithPacer(ctx, fixedPacer(10)), a, inbox, everything, trash, move)
		if !errors.Is(err, cluster.ErrNoSpace) {
			t.Fatalf("move %t: %v", move, err)
		}
		if n := int(mailbox(t, a, "Trash").Exists); n != want || len(done.Dest) != want {
			t.Errorf("move %t: %d messages arrived and %d are reported, want %d", move, n, len(done.Dest), want)
		}
	}
}
