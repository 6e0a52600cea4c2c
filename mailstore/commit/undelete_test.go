package commit_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// keeping is an account with an undelete time of three days.
type keeping struct {
	*testing.T
	s *storetest.Stack
	a *lookup.Account
}

func newKeeping(t *testing.T, o storetest.Options) keeping {
	s := storetest.NewWith(t, o)
	k := keeping{t, s, s.Account("anna@example.org", "pw")}
	testkit.NoError(t, s.Commit.SetUndeleteTime(ctx, k.a, new(72*time.Hour)))
	return k
}

func (k keeping) id(name string) mailstore.MailboxID { return mailbox(k, k.a, name).ID }

func (k keeping) fill(name string, subjects ...string) {
	k.Helper()
	if _, err := k.s.Commit.Create(ctx, k.a, name, 0); !errors.Is(err, mailstore.ErrMailboxExists) {
		testkit.NoError(k, err)
	}
	for _, subject := range subjects {
		appendTo(k, k.s, k.a, k.id(name), subject, 0)
	}
}

func (k keeping) empty(name string) {
	k.Helper()
	testkit.NoError(k, k.s.Commit.Remove(ctx, k.a, k.id(name), everything))
}

func (k keeping) tryUndelete(a *lookup.Account, since time.Duration, name string) (commit.Undeleted, error) {
	selected, err := k.s.Commit.SelectDeletions(ctx, a, since, name)
	if err != nil {
		return commit.Undeleted{}, err
	}
	return k.s.Commit.Undelete(ctx, a, selected)
}

func (k keeping) undelete(since time.Duration, name string, messages, mailboxes int) {
	k.Helper()
	if got, err := k.tryUndelete(k.a, since, name); err != nil || got != (commit.Undeleted{Messages: messages, Mailboxes: mailboxes}) {
		k.Fatalf("restored %+v, want %d and %d: %v", got, messages, mailboxes, err)
	}
}

func (k keeping) countBodies() (n int) {
	m, _ := k.s.MailState(k.a.Group())
	testkit.NoError(k, m.LiveBodies(func(cluster.BodyRef) error { n++; return nil }))
	return n
}

func TestUndeleteMessages(t *testing.T) {
	k := newKeeping(t, storetest.Options{})
	k.fill("Work", "old")
	k.empty("Work")
	k.s.Advance(2 * time.Hour)
	appendTo(t, k.s, k.a, k.id("Work"), "new", mailstore.FlagSeen|mailstore.FlagDeleted, "$Label")
	before := first(t, k.a, "Work")
	_, seq, err := k.s.Commit.Expunge(ctx, k.a, k.id("Work"), everything)
	testkit.NoError(t, err)
	if q, err := k.a.Quota(); err != nil || q.UsedMessages != 0 {
		t.Errorf("hidden mail counts for the quota: %+v, %v", q, err)
	}
	testkit.NoError(t, k.s.Commit.Rename(ctx, k.a, "Work", "Job"))
	k.fill("Work")
	k.undelete(time.Hour, "", 1, 0)
	k.undelete(time.Hour, "", 0, 0)
	wantList(t, k.a, "Job", "3 new 00001 [$Label]")
	v := k.a.Read()
	changes, err := v.Changes(k.id("Job"), seq)
	if v.Close(); err != nil || len(changes.Messages) != 1 || !changes.Messages[0].InternalDate.Equal(before.InternalDate) {
		t.Errorf("a session sees %+v, %v", changes, err)
	}
	k.undelete(0, "Work", 0, 0)
	testkit.NoError(t, k.s.Commit.SuspendAccount(ctx, k.a.ID()))
	k.undelete(0, "Job", 1, 0)
}

func TestUndeleteMakesNoDuplicates(t *testing.T) {
	k := newKeeping(t, storetest.Options{})
	k.fill("INBOX", "renamed")
	testkit.NoError(t, k.s.Commit.Rename(ctx, k.a, "INBOX", "Old"))
	k.fill("INBOX", "trashed")
	testkit.Must(k.s.Commit.Copy(ctx, k.a, k.id("INBOX"), everything, k.id("Trash"), false))
	k.empty("INBOX")
	k.undelete(0, "", 0, 0)
	k.empty("Trash")
	k.undelete(0, "", 1, 0)
	wantList(t, k.a, "Trash", "2 trashed")
}

func TestUndeleteMailboxes(t *testing.T) {
	k := newKeeping(t, storetest.Options{})
	bo := k.s.AddAccount("bo@example.org", "pw")
	k.fill("A/B/C", "deep")
	k.fill("A/B/Empty")
	k.fill("Shared", "shared")
	k.fill("Private", "private")
	k.fill("Again", "former")
	testkit.NoError(t, k.s.Commit.SetACL(ctx, k.a, k.id("Shared"), bo, commit.Set, mailstore.AllRights))
	testkit.NoError(t, k.s.Commit.Subscribe(ctx, k.a, "Sent", false))
	validity := mailbox(t, k.a, "A/B/C").UIDValidity
	for _, name := range []string{"A/B/C", "A/B/Empty", "A/B", "A", "Private", "Again", "Sent", "Junk"} {
		testkit.NoError(t, k.s.Commit.Delete(ctx, k.a, name))
	}
	testkit.NoError(t, k.s.Commit.Delete(ctx, k.a.As(bo), "Shared"))
	if _, err := k.tryUndelete(k.a.As(bo), 0, ""); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Errorf("another user undeletes: %v", err)
	}
	k.fill("Again", "later")
	k.fill("Private")
	testkit.NoError(t, k.s.Commit.SetACL(ctx, k.a, k.id("Private"), bo, commit.Set, mailstore.AllRights))
	testkit.Must(k.s.Commit.Create(ctx, k.a, "Spam", mailstore.UseJunk))

	k.undelete(0, "A/B", 1, 4)
	k.undelete(0, "", 3, 4)
	k.undelete(0, "", 0, 0)
	wantList(t, k.a, "A/B/C", "2 deep")
	wantList(t, k.a, "A/B/Empty")
	wantList(t, k.a, "Again", "1 later", "2 former")
	wantList(t, k.a, "Private")
	wantList(t, k.a, "Private (restored 1)", "2 private")
	if sent := mailbox(t, k.a, "Sent"); sent.SpecialUse != mailstore.UseSent || !sent.Subscribed || mailbox(t, k.a, "Junk").SpecialUse != 0 {
		t.Errorf("Sent is %+v, or two mailboxes are for junk", sent)
	}
	if acl, err := k.a.ACL(k.id("Shared")); err != nil || len(acl) > 0 || mailbox(t, k.a, "A/B/C").UIDValidity == validity {
		t.Errorf("the access list %v or the UIDVALIDITY came back: %v", acl, err)
	}
	if left, err := k.a.ListDeletions(); err != nil || len(left) > 0 {
		t.Errorf("left: %+v, %v", left, err)
	}
}

func TestUndeleteInPiecesWithinQuota(t *testing.T) {
	k := newKeeping(t, storetest.Options{})
	k.fill("Large")
	var msgs []commit.AppendMessage
	for i := range 450 {
		msgs = append(msgs, commit.AppendMessage{Message: *message(fmt.Sprint(i), 10)})
	}
	testkit.Must(k.s.Commit.Append(ctx, k.a, k.id("Large"), msgs, 0))
	testkit.NoError(t, k.s.Commit.Delete(ctx, k.a, "Large"))
	testkit.NoError(t, k.s.Commit.SetQuota(ctx, k.a.ID(), 0, 300))
	if got, err := k.tryUndelete(k.a, 0, ""); !errors.Is(err, mailstore.ErrOverQuota) || got.Messages != 300 {
		t.Fatalf("%+v, %v", got, err)
	}
	testkit.NoError(t, k.s.Commit.SetQuota(ctx, k.a.ID(), 0, 0))
	k.undelete(0, "", 150, 0)
	if got := listing(t, k.a, "Large"); len(got) != 450 || got[449] != "900 449" {
		t.Errorf("%d messages, the last is %q", len(got), got[len(got)-1])
	}
}

func TestHiddenMailEnds(t *testing.T) {
	for name, end := range map[string]func(keeping){
		"expired": func(k keeping) { k.s.Advance(71 * time.Hour) },
		"shorter": func(k keeping) { testkit.NoError(t, k.s.Commit.SetUndeleteTime(ctx, k.a, new(time.Hour))) },
		"off":     func(k keeping) { testkit.NoError(t, k.s.Commit.SetUndeleteTime(ctx, k.a, nil)) },
		"purged":  func(k keeping) { testkit.NoError(t, k.s.Commit.PurgeDeleted(ctx, k.a)) },
		"closed":  func(k keeping) { testkit.NoError(t, k.s.Commit.CloseAccount(ctx, k.a.ID())) },
	} {
		t.Run(name, func(t *testing.T) {
			k := newKeeping(t, storetest.Options{})
			k.fill("INBOX", "one")
			k.fill("Folder", "two")
			k.empty("INBOX")
			testkit.NoError(t, k.s.Commit.Delete(ctx, k.a, "Folder"))
			driver := k.s.Commit.NewDriver()
			driver.Step(ctx)
			driver.Step(ctx)
			k.s.Advance(2 * time.Hour)
			if driver.Step(ctx); k.countBodies() != 2 {
				t.Fatal("hidden mail is gone too early")
			}
			end(k)
			if driver.Step(ctx); k.countBodies() != 0 {
				t.Error("the bodies stay")
			}
		})
	}
}

func TestUndeleteAfterLockAndUnlock(t *testing.T) {
	k := newKeeping(t, storetest.Options{})
	k.fill("INBOX", "hidden")
	content := first(t, k.a, "INBOX").Content
	k.empty("INBOX")
	_, n, err := k.s.Commit.LockAccount(ctx, k.a.ID(), []byte("pw"))
	testkit.NoError(t, err)
	k.a = k.s.Open(k.a.ID())
	v := k.a.Read()
	_, err = v.Content(content)
	if v.Close(); n != 1 || !errors.Is(err, mailstore.ErrLocked) {
		t.Errorf("%d messages are locked, and the hidden one opens with %v", n, err)
	}
	k.undelete(0, "", 1, 0)
	testkit.Must(k.s.Commit.UnlockAccount(ctx, k.a.ID(), []byte("pw")))
	wantList(t, k.s.Open(k.a.ID()), "INBOX", "2 hidden")
}

func TestHiddenMailCountsForReserve(t *testing.T) {
	k := newKeeping(t, storetest.Options{AccountLimit: func(cluster.GroupID) uint64 { return 10 }})
	k.fill("INBOX", "one")
	k.empty("INBOX")
	if err := k.s.Commit.CheckReserve(ctx, k.a.Group(), k.a.ID()); !errors.Is(err, cluster.ErrNoSpace) {
		t.Errorf("with hidden mail: %v", err)
	}
	testkit.NoError(t, k.s.Commit.PurgeDeleted(ctx, k.a))
	testkit.NoError(t, k.s.Commit.CheckReserve(ctx, k.a.Group(), k.a.ID()))
}

func TestDriverCopiesUndeleteTime(t *testing.T) {
	s := storetest.New(t)
	k := keeping{t, s, s.Account("anna@example.org", "pw")}
	// The change of the terms is interrupted before it reaches the mail group.
	testkit.NoError(t, commit.ChangeAccountRecord(ctx, s.Commit, k.a.ID(), lookup.RecordTerms, func(t *lookup.Terms) error { t.Undelete = new(time.Hour); return nil }))
	s.Commit.NewDriver().Step(ctx)
	if got, err := k.a.ReadUndelete(); err != nil || got.Keep != time.Hour {
		t.Errorf("%+v, %v", got, err)
	}
}
