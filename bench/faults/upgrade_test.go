//go:build e2e

package faults

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// releasedLevel is the feature level of the program without build tags.
const releasedLevel = 3

// nextLevelTag builds a program of the next feature level. In a group of that level, its
// deliveries use a command that sets \Flagged and that stops the released program.
const nextLevelTag = "nextlevel"

// TestUpgrade replaces the program node by node under deliveries. A rolling upgrade stops no
// mail (P8).
func TestUpgrade(t *testing.T) {
	next, err := lab.Build(t.Context(), t.TempDir(), nextLevelTag)
	testkit.NoError(t, err)
	u := newUpgrade(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	testkit.NoError(t, u.replaceAll(ctx, next))
	for _, n := range u.Nodes {
		flagged, err := u.countFlagged(n)
		if err != nil || flagged == 0 {
			t.Fatalf("%s has applied no command of the next level: %v", n.Name, err)
		}
	}
	testkit.NoError(t, u.clearFlagged())
	for _, n := range u.Nodes {
		testkit.NoError(t, VerifyAt(ctx, u.Cluster, n, u.history, []string{"INBOX"}))
	}
	testkit.NoError(t, errors.Join(u.Compare(ctx, u.Nodes[0]), u.Check(ctx)))
	if err := u.join(ctx, binary(t)); err == nil || !strings.Contains(err.Error(), "too old") {
		t.Errorf("join with a program of the lower level: %v", err)
	}
}

// TestUpgradeSabotage shows that the upgrade fails if a node uses the next level too early.
func TestUpgradeSabotage(t *testing.T) {
	if testing.Short() {
		t.Skip("each seeded bug needs a build: .ci/long seeded")
	}
	next, err := lab.BuildWithBug(t.Context(), t.TempDir(), "early_level", nextLevelTag)
	testkit.NoError(t, err)
	u := newUpgrade(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	err = u.replaceAll(ctx, next)
	if err == nil {
		t.Fatal("not caught")
	}
	t.Log(err)
	metNextLevel := func(n *lab.Node) bool { return strings.Contains(n.Log(200), "uses a newer feature level") }
	if !slices.ContainsFunc(u.Nodes, metNextLevel) {
		t.Error("the upgrade failed for another reason")
	}
}

// upgrade is a cluster of three nodes, with an IMAP session at each.
type upgrade struct {
	*lab.Cluster
	history  *History
	sessions map[*lab.Node]*imapclient.Client
}

func newUpgrade(t *testing.T) *upgrade {
	u := &upgrade{Cluster: start(t, 3), history: NewHistory(), sessions: map[*lab.Node]*imapclient.Client{}}
	t.Cleanup(func() {
		for _, session := range u.sessions {
			session.Close()
		}
	})
	for _, n := range u.Nodes {
		testkit.NoError(t, u.connect(n))
	}
	return u
}

// connect opens the session at n. Unlike Dial's, this connection may be idle for any time.
func (u *upgrade) connect(n *lab.Node) error {
	session, err := imapclient.DialTLS(n.IMAPS, &imapclient.Options{TLSConfig: &tls.Config{InsecureSkipVerify: true}})
	if err != nil {
		return err
	}
	u.sessions[n] = session
	return session.Login(u.Account.Address, u.Account.Password).Wait()
}

// replaceAll restarts one node after the other with the given program, while mail arrives. The
// feature level must rise after the last node, and not before.
func (u *upgrade) replaceAll(ctx context.Context, program string) error {
	stop := traffic(u.Cluster, u.history)
	defer stop()
	u.Bin = program
	for _, n := range u.Nodes {
		if err := u.checkLevelUnused(ctx, n); err != nil {
			return fmt.Errorf("before the upgrade of %s: %w", n.Name, err)
		}
		if err := u.replace(ctx, n); err != nil {
			return fmt.Errorf("upgrade %s: %w", n.Name, err)
		}
	}
	err := u.Wait(ctx, func() (bool, error) {
		levels, err := u.readLevels(ctx)
		return err == nil && slices.Min(levels) == releasedLevel+1, err
	})
	if err != nil {
		return fmt.Errorf("wait for the next level: %w", err)
	}
	return u.awaitDeliveries(ctx)
}

// replace kills a node and starts it with u.Bin. Mail must flow meanwhile and afterwards.
func (u *upgrade) replace(ctx context.Context, n *lab.Node) error {
	u.sessions[n].Close()
	delete(u.sessions, n)
	if err := n.Kill(); err != nil {
		return err
	}
	if err := u.awaitDeliveries(ctx); err != nil {
		return err
	}
	if err := u.Serve(ctx, n); err != nil {
		return err
	}
	if err := u.awaitDeliveries(ctx); err != nil {
		return err
	}
	if err := u.WaitHealthy(ctx, u.Nodes[0], len(u.Nodes)); err != nil {
		return err
	}
	if err := u.connect(n); err != nil {
		return err
	}
	if err := u.awaitDeliveries(ctx); err != nil {
		return err
	}
	return u.Compare(ctx, u.Nodes[0])
}

// awaitDeliveries waits for further deliveries. All sessions must stay connected.
func (u *upgrade) awaitDeliveries(ctx context.Context) error {
	before, _, _ := u.history.Count()
	return u.Wait(ctx, func() (bool, error) {
		for n, session := range u.sessions {
			if err := session.Noop().Wait(); err != nil {
				return false, fmt.Errorf("the session at %s: %w", n.Name, err)
			}
		}
		now, _, _ := u.history.Count()
		return now > before+50, nil
	})
}

// checkLevelUnused returns an error if a group has risen, or if n has a message that was
// delivered at the next level.
func (u *upgrade) checkLevelUnused(ctx context.Context, n *lab.Node) error {
	levels, err := u.readLevels(ctx)
	if err != nil {
		return err
	}
	if slices.Max(levels) != releasedLevel {
		return fmt.Errorf("the groups are at the levels %v", levels)
	}
	flagged, err := u.countFlagged(n)
	if err != nil {
		return err
	}
	if flagged > 0 {
		return fmt.Errorf("%d deliveries have used the next level", flagged)
	}
	return nil
}

// readLevels returns the feature level of each group.
func (u *upgrade) readLevels(ctx context.Context) ([]int, error) {
	// The command fails while a group is behind, but it still prints the status.
	out, _, cliErr := u.CLI(ctx, u.Nodes[0], "cluster", "status", "--json")
	var status struct{ Groups []struct{ Level int } }
	if err := json.Unmarshal([]byte(out), &status); err != nil {
		return nil, errors.Join(cliErr, err)
	}
	var levels []int
	for _, g := range status.Groups {
		levels = append(levels, g.Level)
	}
	return levels, nil
}

// countFlagged selects INBOX at n and counts the messages with \Flagged.
func (u *upgrade) countFlagged(n *lab.Node) (int, error) {
	session := u.sessions[n]
	if _, err := session.Select("INBOX", nil).Wait(); err != nil {
		return 0, err
	}
	found, err := session.Search(&imap.SearchCriteria{Flag: []imap.Flag{imap.FlagFlagged}}, nil).Wait()
	if err != nil {
		return 0, err
	}
	return len(found.AllSeqNums()), nil
}

// clearFlagged removes the flags that the deliveries have set, because the history expects none.
func (u *upgrade) clearFlagged() error {
	all := imap.SeqSet{{Start: 1, Stop: 0}}
	change := &imap.StoreFlags{Op: imap.StoreFlagsDel, Silent: true, Flags: []imap.Flag{imap.FlagFlagged}}
	return u.sessions[u.Nodes[0]].Store(all, change, nil).Close()
}

// join tries to add a node that runs the given program.
func (u *upgrade) join(ctx context.Context, program string) error {
	token, _, err := u.CLI(ctx, u.Nodes[0], "cluster", "invite")
	if err != nil {
		return err
	}
	other := &lab.Cluster{Bin: program, Dir: u.Dir}
	late, err := other.Make(ctx, "late", nil)
	if err != nil {
		return err
	}
	_, err = other.Pipe(ctx, late, token, "cluster", "join", "--token-file", "-")
	return err
}
