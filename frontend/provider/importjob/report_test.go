package importjob

import (
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// The messages are copied in an earlier turn than the one that reports.
func TestReportListsDoubtfulCopies(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("INBOX", "estimated", "cut", "undated").messages[2].date = time.Time{}
	w.old.folders[0].messages[0].missing = 5
	w.old.folders[0].messages[1].missing = 900_000
	w.startAndHold()
	w.workers[w.id].stop(errTurnOver)
	w.expectFinish(253, 0, 0)
	w.expectNotices(1, "UID 3, received 2020-02-03 04:05 +0200, 879 KiB: the old server sent only 22 B",
		"UID 5, 26 B: it had no valid date")
	if _, notices := w.readMail("INBOX"); strings.Contains(notices[0], "UID 1,") {
		t.Errorf("the report lists a small difference:\n%s", notices[0])
	}
}

func TestFailureListsWhatIsLeftOut(t *testing.T) {
	t.Run("in a turn", func(t *testing.T) {
		w := newWorld(t)
		f := w.old.addMail("INBOX", listSubjects(maxOmissions+1)...)
		for i := range f.messages {
			f.messages[i].raw = ""
		}
		w.start()
		w.awaitState(Failed, ReasonUnreadable)
		w.expectNotices(1, "UID 1, ", "UID 3999, ")
	})
	t.Run("after a turn that got less far", func(t *testing.T) {
		w := newWorld(t)
		w.old.addMail("INBOX", "empty").messages[0].raw = ""
		w.startAndHold()
		isHeld, _ := w.old.holdCommand("BODY.PEEK", 3)
		w.workers[w.id].stop(errTurnOver)
		w.stepUntil("the next turn", isHeld)
		w.store.Advance(maxAge)
		w.awaitState(Failed, ReasonTooSlow)
		w.expectNotices(1, "Left out: 1", "it is empty")
	})
}

func TestNewPasswordIsReported(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("INBOX", "a", "empty", "refused").messages[1].raw = ""
	w.old.refuseUIDs(5, 5, "NO [UNAVAILABLE] later")
	w.runFirstTurn()
	testkit.NoError(t, w.Commit.SetPassword(t.Context(), w.id, []byte("second")))
	w.awaitState(Canceled, ReasonNewPassword)
	w.expectNotices(1, ReasonNewPassword.Explain(), "NOT all here", "Start the import again", "Copied: 1", "it is empty")
}

func TestLockIsReported(t *testing.T) {
	w := newWorld(t)
	w.start()
	_, _, err := w.Commit.LockAccount(t.Context(), w.id, []byte("secret"))
	testkit.NoError(t, err)
	w.awaitState(Canceled, ReasonNewPassword)
	if n := w.findBox("INBOX").Exists; n != 1 {
		t.Errorf("the INBOX has %d messages, want the notice", n)
	}
}
