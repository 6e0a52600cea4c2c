package imap

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

// newBusyKit returns a server whose machine never has a core to spare.
func newBusyKit(t *testing.T) *kit {
	k := newKit(t, nil)
	busy := fairshare.Machine{Cores: 1, CountRunnable: func() int { return 2 }}
	k.srv.conns.Fair = fairshare.New(busy, t.Context().Done(), slog.New(slog.DiscardHandler))
	k.stack.Feed.Observe(k.srv.conns.Fair.RecordChange)
	return k
}

// reportOtherAccounts lets the scheduler see so many small changes of others that they have priority.
func (k *kit) reportOtherAccounts() {
	for id := range mailstore.AccountID(30) {
		k.srv.conns.Fair.RecordChange(&mailstore.Event{Account: 1000 + id})
	}
}

// An account with many expensive searches is delayed once others are active.
func TestHeavySearchIsDelayed(t *testing.T) {
	k := newBusyKit(t)
	alice := k.login("alice")
	k.deliver("INBOX", "Subject: x\r\n\r\n"+strings.Repeat("some text\r\n", 20_000))
	alice.ok("SELECT INBOX")
	for range 10 {
		alice.ok("COPY 1:* INBOX")
	}
	for range 8 {
		c := k.login("alice")
		c.ok("SELECT INBOX")
		c.send("x SEARCH" + strings.Repeat(" NOT BODY absent", 2400) + "\r\n")
	}
	poll := time.NewTicker(10 * time.Millisecond)
	defer poll.Stop()
	for end := time.Now().Add(time.Minute); k.srv.Stats().Delayed == 0; <-poll.C {
		k.reportOtherAccounts()
		if time.Now().After(end) {
			t.Fatal("the searches were never delayed")
		}
	}
}

// Every command that can make a log entry waits while its account has had too much of the log.
func TestAllChangesWaitForTheLog(t *testing.T) {
	testkit.MarkSlow(t)
	for _, command := range []string{
		"DELETE Absent",
		"RENAME Absent Other",
		`SETMETADATA INBOX (/private/comment "x")`,
		"DELETEACL INBOX bob",
		"APPEND INBOX {2000000+}\r\n" + strings.Repeat("one line\r\n", 200_000),
		"REPLACE 1 INBOX {3+}\r\nnew",
	} {
		k := newKit(t, nil)
		idle := fairshare.Machine{Cores: 8, CountRunnable: func() int { return 1 }}
		k.srv.conns.Fair = fairshare.New(idle, t.Context().Done(), slog.New(slog.DiscardHandler))
		alice := k.login("alice")
		alice.fill("INBOX", 1)
		alice.ok("SELECT INBOX")
		alice.extraWait = time.Minute
		go k.crowdLog(t.Context())
		for end := time.Now().Add(time.Minute); k.srv.Stats().Delayed == 0; {
			if time.Now().After(end) {
				t.Fatalf("%.20q was never delayed", command)
			}
			alice.do(command)
		}
	}
}

// crowdLog reports large changes of Alice and small ones of others, until a session is delayed or ctx
// ends. One report would not do, because its priority can end before a slow machine has read a command.
func (k *kit) crowdLog(ctx context.Context) {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for ctx.Err() == nil && k.srv.Stats().Delayed == 0 {
		k.reportOtherAccounts()
		k.srv.conns.Fair.RecordChange(&mailstore.Event{Account: k.alice, Rows: 3000})
		<-tick.C
	}
}

// A session that holds an oversize message blocks only its own account.
func TestOversizeIsPerAccount(t *testing.T) {
	srv := New(Config{Conns: session.New(256, slog.New(slog.DiscardHandler))})
	var sessions [3]clientSession
	for i := range sessions {
		sessions[i].srv = srv
		srv.attachBudgets(&sessions[i], mailstore.AccountID(1+i/2))
	}
	for _, s := range []*clientSession{&sessions[0], &sessions[2]} {
		release, err := s.reserveMemory(t.Context(), maxOversize)
		testkit.NoError(t, err)
		defer release()
		if sessions[1].usage.oversize.TryAcquire(1) {
			t.Error("the account may hold a second message")
		}
	}
}

// An account that pipelines without end is delayed once others are active, and its log entries
// become small.
func TestEndlessPipelineIsDelayed(t *testing.T) {
	k := newBusyKit(t)
	alice, bob := k.login("alice"), k.login("bob")
	alice.fill("INBOX", 10)
	alice.ok("SELECT INBOX")
	alice.extraWait = time.Minute // a delayed pipeline takes many seconds under the race detector
	bob.ok("NOOP")
	k.mailGroup().Before(func(p cluster.Proposal) error {
		k.reportOtherAccounts() // on a slow machine, one pipeline outlasts the scheduler's memory of them
		if n := storetest.CountChanges(p); n > 50 {
			t.Errorf("%d changes of ten messages in one entry", n)
		}
		return nil
	})
	stores := slices.Repeat([]string{`UID STORE 1:10 FLAGS.SILENT (\Seen)`, `UID STORE 1:10 FLAGS.SILENT ()`}, 100)
	for end := time.Now().Add(time.Minute); k.srv.Stats().Delayed == 0; {
		k.reportOtherAccounts()
		alice.pipeline(stores...)
		if time.Now().After(end) {
			t.Fatal("the pipelines were never delayed")
		}
	}
}
