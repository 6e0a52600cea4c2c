package importjob

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

func TestFoldersFlagsAndDates(t *testing.T) {
	w := newWorld(t)
	w.appendMail("INBOX", "here")
	original := &w.old.addMail("INBOX", "a").messages[0]
	original.flags = `\Seen \Flagged work`
	w.old.addMail("Skickat", "sent").attribute = `\Sent`
	w.old.addMail("Bin", "rubbish").attribute = `\Trash`
	w.old.addMail("K&APY-p/2020", "receipt")
	w.old.addMail("Empty")
	began := w.store.Now().Add(-time.Minute)
	w.runImport(4, 0, 0)

	w.expectMail("INBOX", "here", "a")
	w.expectMail("Sent", "sent")
	w.expectMail("Trash", "rubbish")
	w.expectMail("Köp/2020", "receipt")
	w.expectMail("Empty")
	w.expectNotices(1, "Messages there: 4", "Copied: 4")
	m := w.listMessages("INBOX")[1]
	hasDate := m.InternalDate.Format(time.RFC3339) == original.date.Format(time.RFC3339)
	if m.Flags != mailstore.FlagSeen|mailstore.FlagFlagged || !slices.Equal(m.Keywords, []string{"work"}) || !hasDate {
		t.Errorf("the copy is %+v", m)
	}
	if names := testkit.Must(w.open().Subscriptions()); !slices.Contains(names, "Köp/2020") {
		t.Errorf("the subscriptions are %q", names)
	}
	if aging := testkit.Must(w.Lookup.FindOldest(w.open().Group(), w.id, mailstore.UseTrash)); aging.Oldest.Before(began) {
		t.Errorf("the expiry of Trash counts from %v", aging.Oldest)
	}
}

func TestSecondRunRespectsTheUsersChanges(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("INBOX", "moved", "deleted", "kept")
	w.old.addMail("Work", "work")
	w.old.addMail("Gone", "gone")
	w.runImport(5, 0, 0)
	w.moveMail("INBOX", "Archive", mailstore.UIDSet{{First: 1, Last: 1}})
	testkit.NoError(t, w.Commit.RemoveAtOnce(t.Context(), w.open(), w.findBox("INBOX").ID, []mailstore.UID{2}))
	testkit.NoError(t, w.Commit.Rename(t.Context(), w.open(), "Work", "Job"))
	testkit.NoError(t, w.Commit.Delete(t.Context(), w.open(), "Gone"))
	testkit.NoError(t, w.Commit.PurgeDeleted(t.Context(), w.open()))

	w.old.addMail("Work", "new")
	before := w.old.countCommands("BODY.PEEK")
	w.runImport(1, 5, 0)
	w.expectMail("INBOX", "kept")
	w.expectMail("Job", "work", "new")
	if _, err := w.open().Mailbox("Gone"); err == nil || w.old.countCommands("BODY.PEEK") != before+1 {
		t.Error("the deleted folder is back, or old messages were read again")
	}

	again := request
	again.Again = true
	testkit.NoError(t, w.StartImport(t.Context(), w.id, again))
	w.expectFinish(2, 4, 0)
	w.expectMail("INBOX", "kept", "deleted")
}

func TestTrueDuplicatesAreAllCopied(t *testing.T) {
	w := newWorld(t)
	w.appendMail("INBOX", "twin") // as by a mail program
	w.old.addMail("INBOX", "twin", "twin", "twin", "other")
	w.old.addMail("Work", "twin")
	w.runImport(4, 1, 0)
	w.expectMail("INBOX", "twin", "twin", "twin", "other")
	w.old.addMail("Work", "other")
	w.runImport(1, 5, 0)
	w.expectMail("Work", "twin", "other")
}

func TestChangesAtTheSource(t *testing.T) {
	replaceFolder := func(o *oldServer, subjects ...string) *oldFolder {
		o.folders = o.folders[:1]
		return o.addMail("Work", subjects...)
	}
	for name, c := range map[string]struct {
		change func(*oldServer)
		known  int
	}{
		"new UIDVALIDITY":               {func(o *oldServer) { replaceFolder(o, "new", "b", "a", "a").validity++ }, 3},
		"same UIDVALIDITY, fewer UIDs":  {func(o *oldServer) { replaceFolder(o, "new") }, 0},
		"same UIDVALIDITY, other dates": {func(o *oldServer) { replaceFolder(o, "a", "b", "new") }, 2},
		"renamed folder":                {func(o *oldServer) { o.addMail("Work", "new").name = "Job" }, 3},
		"moved messages": {func(o *oldServer) {
			o.folders[1].messages = nil
			o.addMail("INBOX", "a", "b", "new", "a")
		}, 3},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			testkit.NoError(t, w.Commit.SetUndeleteTime(t.Context(), w.open(), new(day)))
			w.old.addMail("Work", "a", "a", "b")
			w.runImport(3, 0, 0)
			w.moveMail("Work", "Archive", mailstore.UIDSet{{First: 1, Last: 1}})
			testkit.NoError(t, w.Commit.RemoveAtOnce(t.Context(), w.open(), w.findBox("Work").ID, []mailstore.UID{3}))
			c.change(w.old)
			w.runImport(1, c.known, 0)
		})
	}
}

func TestAllMail(t *testing.T) {
	for name, hasIDs := range map[string]bool{"Gmail": true, "without ids": false} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			label := w.old.addMail("work", "labelled")
			all := w.old.addMail("[Gmail]/All Mail", "labelled", "archived")
			all.attribute = `\All`
			w.old.addMail("[Gmail]/Starred", "archived").attribute = `\Flagged`
			if hasIDs {
				w.old.capabilities = "X-GM-EXT-1"
				label.messages[0].id = 5
				all.messages[0].id = 5
			}
			w.runImport(2, 2, 0)
			w.expectMail("work", "labelled")
			w.expectMail("Archive", "archived")
			if readsTwice := w.old.countCommands("FETCH 1,3 ") > 0; readsTwice == hasIDs {
				t.Errorf("the commands are %q", w.old.commands)
			}
			w.runImport(0, 4, 0)
		})
	}
}

func TestLostNode(t *testing.T) {
	w := newWorld(t)
	subjects, _ := w.startAndHold()
	w.StopTurns() // it saves no progress
	moved := w.findBox("Work").Exists
	w.moveMail("Work", "Archive", allUIDs)
	w.expectFinish(250, 0, 0)
	w.expectMail("Archive", subjects[:moved]...)
	w.expectMail("Work", subjects[moved:]...)
	w.expectNotices(1)
}

// The former leader's batch has passed all checks, and reaches the log after or before that of the new one.
func TestDeposedLeader(t *testing.T) {
	for name, isLate := range map[string]bool{"late": true, "early": false} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			subjects, release := w.startAndHold()
			var isProposing atomic.Bool
			proceed := make(chan struct{})
			unblock := sync.OnceFunc(func() { close(proceed) })
			defer unblock()
			w.store.Solo(w.open().Group()).Before(func(cluster.Proposal) error {
				if !isProposing.Swap(true) {
					<-proceed
				}
				return nil
			})
			release()
			w.stepUntil("the former leader's batch", isProposing.Load)

			former := w.Runner
			w.replaceRunner(w.cfg)
			isHeld, release := w.old.holdCommand("BODY.PEEK", 3)
			w.stepUntil("the new leader's FETCH", isHeld)
			if isLate {
				release()
				w.expectFinish(250, 0, 0)
			}
			unblock()
			former.running.Wait()
			release()
			w.expectFinish(250, 0, 0)
			w.expectMail("Work", subjects...)
			w.expectNotices(1)
		})
	}
}

// Each proposal in turn takes effect, but its answer is lost.
func TestLostAnswers(t *testing.T) {
	for n := range int32(11) {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			w := newWorld(t)
			w.old.addMail("INBOX", "a", "a")
			w.old.addMail("Work", "b")
			w.start()
			var proposals atomic.Int32
			for _, g := range []cluster.GroupID{cluster.Directory, w.open().Group()} {
				w.store.Solo(g).After(func(cluster.Proposal) error {
					if proposals.Add(1) == n+1 {
						return cluster.ErrUnavailable
					}
					return nil
				})
			}
			w.expectFinish(3, 0, 0)
			w.expectMail("INBOX", "a", "a")
			w.expectMail("Work", "b")
			w.expectNotices(1)
		})
	}
}

func TestAfterAnImportByTheOperator(t *testing.T) {
	w := newWorld(t)
	testkit.NoError(t, w.Commit.BeginImport(t.Context(), w.open(), "maildir", false))
	testkit.Must(w.Commit.Adopt(t.Context(), w.open(), w.findBox("INBOX").ID, commit.Adoption{UIDValidity: 7, UIDNext: 50}))
	w.appendMail("INBOX", "a")
	w.old.addMail("INBOX", "a", "b")
	w.runImport(1, 1, 0)
	w.expectMail("INBOX", "a", "b")
	testkit.NoError(t, w.Commit.BeginImport(t.Context(), w.open(), "maildir", false))
}

func TestReportListsWhatIsLeftOut(t *testing.T) {
	w := newWorld(t)
	f := w.old.addMail("INBOX", "a", "large", "empty", "b")
	f.messages[1].raw += strings.Repeat("x", largest)
	f.messages[2].raw = ""
	w.old.addMail("Shut&AA0ACg-Call us", "c")
	w.old.replaceAnswer(`EXAMINE "Shut`, "", "NO "+oldPassword)
	w.runImport(2, 0, 3)
	w.expectNotices(1,
		`Folder "INBOX", UID 3, received 2020-02-03 04:05 +0200, 1.0 MiB: it is too large.`,
		`UID 5, received 2020-02-03 04:05 +0200: it is empty.`,
		`Folder "Shut__Call us", all or a part of it: the old server did not open it`)

	w.old.setHook(nil)
	f.messages[2].raw = composeMessage("repaired")
	w.runImport(2, 2, 1)
	w.expectMail("INBOX", "a", "b", "repaired")
}

func TestPartialListingHidesNothing(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("INBOX", "a", "b", "c")
	w.old.replaceAnswer("1:*", "* 1 FETCH (UID 1 FLAGS ())\r\n* 3 FETCH (UID 5 FLAGS ())\r\n", "OK done")
	w.runImport(2, 0, 1)
	w.old.setHook(nil)
	w.runImport(1, 2, 0)
}

func TestTooManyKeywordsCostNoMessage(t *testing.T) {
	w := newWorld(t)
	f := w.old.addMail("INBOX", listSubjects(60)...)
	for i := range f.messages {
		f.messages[i].flags = strings.Join(listSubjects(110), fmt.Sprintf("x%d ", i))
	}
	w.runImport(60, 0, 0)
	w.expectNotices(1, "lost their keywords")
}

func TestMessageMovesIntoAFinishedFolder(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("INBOX", "a")
	work := w.old.addMail("Work", "moved")
	isHeld, release := w.old.holdCommand("BODY.PEEK", 1)
	w.start()
	w.stepUntil("the copying of INBOX", isHeld)
	work.messages = nil
	w.old.addMail("INBOX", "moved")
	w.old.addMail("Work", "new")
	release()
	w.expectFinish(3, 0, 0)
	w.expectMail("INBOX", "a", "moved")
}

// Trash and Junk may empty themselves, so their mail is no copy of what the source keeps elsewhere.
func TestTrashStandsOnlyForTrash(t *testing.T) {
	w := newWorld(t)
	w.appendMail("Trash", "wanted")
	w.appendMail("Trash", "rubbish")
	w.old.addMail("INBOX", "wanted")
	w.old.addMail("Trash", "rubbish")
	w.runImport(1, 1, 0)
	w.expectMail("INBOX", "wanted")
}

func TestOddNamesAndDates(t *testing.T) {
	w := newWorld(t)
	names := []string{"", "/", "a//b/", "inbox/x", "*%", "Other Users", "Other Users/bo@example.org/INBOX",
		strings.Repeat("a/", 100), strings.Repeat("x", 1000)}
	for i, name := range names {
		w.old.addMail(name, fmt.Sprint(i))
	}
	f := w.old.addMail("INBOX", "early", "late", "zone", "flags")
	f.messages[0].date = time.Date(0, 1, 1, 0, 0, 0, 0, time.FixedZone("", 3600))
	f.messages[1].date = time.Date(9999, 12, 31, 23, 59, 59, 0, time.FixedZone("", -3600))
	f.messages[2].date = time.Now().In(time.FixedZone("", 24*3600+1800))
	f.messages[3].flags = `a A a \Odd \* "b c" ` + "\xff \x7f"
	w.runImport(len(names)+len(f.messages), 0, 0)
}

func TestMessageIsRescuedFromTheOldSpam(t *testing.T) {
	w := newWorld(t)
	testkit.NoError(t, w.Commit.SetUndeleteTime(t.Context(), w.open(), new(day)))
	spam := w.old.addMail("Spam", "expired", "rescued", "rescued twice", "spam")
	spam.attribute = `\Junk`
	w.runImport(4, 0, 0)
	junk := w.findBox("Junk").ID
	testkit.NoError(t, w.Commit.RemoveAtOnce(t.Context(), w.open(), junk, []mailstore.UID{1}))
	testkit.Must(w.Commit.Copy(t.Context(), w.open(), junk, mailstore.UIDSet{{First: 3, Last: 3}}, w.findBox("Sent").ID, false))

	spam.messages = spam.messages[3:]
	w.old.addMail("INBOX", "expired", "rescued", "rescued twice")
	w.old.addMail("All", "spam").attribute = `\All`
	w.runImport(2, 3, 0)
	w.expectMail("INBOX", "expired", "rescued")
	w.old.addMail("Spam", "spam")
	w.runImport(1, 5, 0)
}

func TestNewMailDoesNotFollowIntoTrash(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("Work", "old")
	w.old.addMail("Trash/Plans", "old plan")
	w.runImport(2, 0, 0)
	testkit.NoError(t, w.Commit.Rename(t.Context(), w.open(), "Work", "Trash/Work"))
	w.old.addMail("Work", "new")
	w.old.addMail("Trash/Plans", "new plan")
	w.runImport(2, 2, 0)
	w.expectMail("Trash/Work", "old")
	w.expectMail("Work", "new")
	w.expectMail("Trash/Plans", "old plan", "new plan")
}
