package importjob

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func TestThrottledImportTriesAgain(t *testing.T) {
	for _, c := range []struct {
		command, answer   string
		folders, messages int
	}{
		{"BODY.PEEK", "NO [UNAVAILABLE] later", 1, 2},
		{"BODY.PEEK", "NO failure [THROTTLED]", 1, 2},
		{"BODY.PEEK", "NO", 2, 30},
		{"1:*", "NO [THROTTLED]", 1, 2},
		{"EXAMINE", "NO [LIMIT] later", 1, 2},
		{"EXAMINE", "NO", 50, 0},
	} {
		t.Run(c.command+" "+c.answer, func(t *testing.T) {
			w := newWorld(t)
			for _, name := range listSubjects(c.folders) {
				w.old.addMail(name, listSubjects(c.messages)...)
			}
			w.old.setHook(func(_ net.Conn, command string) string {
				if strings.Contains(command, c.command) && w.old.countCommands("LOGIN") == 1 {
					return c.answer
				}
				return ""
			})
			w.runImport(c.folders*c.messages, 0, 0)
		})
	}
}

// refuseUIDs gives an answer to each request for the body of a message in a range of UIDs.
func (o *oldServer) refuseUIDs(first, last int, answer string) {
	isRefused := func(word string) bool {
		uid := testkit.Must(strconv.Atoi(word))
		return first <= uid && uid <= last
	}
	o.setHook(func(_ net.Conn, command string) string {
		if !strings.Contains(command, "BODY.PEEK") {
			return ""
		}
		if slices.ContainsFunc(strings.Split(strings.Fields(command)[2], ","), isRefused) {
			return answer
		}
		return ""
	})
}

// runFirstTurn starts an import, and expects its first turn to leave work for another.
func (w *world) runFirstTurn() {
	w.Helper()
	w.start()
	w.stepUntil("the first turn", func() bool { return len(w.workers) > 0 })
	w.running.Wait()
	if r := w.readRecord(); r.State != Running || r.Reason != ReasonInterrupted {
		w.Fatalf("the import is %+v, want it interrupted", r.Status)
	}
}

func TestLastingRefusalCostsOnlyItsMessage(t *testing.T) {
	for answer, damaged := range map[string]int{"NO [UNAVAILABLE] later": 1, "NO damaged": maxRefusals + 10} {
		t.Run(answer, func(t *testing.T) {
			w := newWorld(t)
			w.old.addMail("INBOX", slices.Concat([]string{"a"}, listSubjects(damaged), []string{"b"})...)
			w.old.addMail("Work", "c")
			w.old.refuseUIDs(3, 1+2*damaged, answer)
			w.runFirstTurn()
			w.expectMail("INBOX", "a", "b")
			w.expectMail("Work", "c")
			w.expectFinish(3, 0, damaged)
			w.expectNotices(1, "UID 3, ")
			if n := w.old.countCommands("LOGIN"); n != 1+maxAttempts {
				t.Errorf("%d logins, want %d", n, 1+maxAttempts)
			}
		})
	}
}

func TestLastingRefusalCostsOnlyItsFolder(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("Shut", "a")
	w.old.addMail("Work", "b")
	w.old.addMail("All", "b", "archived").attribute = `\All`
	w.old.replaceAnswer(`EXAMINE "Shut`, "", "NO [UNAVAILABLE] later")
	w.runFirstTurn()
	w.expectMail("Work", "b")
	w.stepUntil("the archived message", func() bool { return w.readRecord().Copied == 2 })
	if n := w.old.countCommands("LOGIN"); n >= maxAttempts {
		t.Errorf("the virtual folder has waited for %d turns", n)
	}
	w.expectFinish(2, 1, 1)
}

func TestThrottledFolderIsNotArchived(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("Work", "a")
	w.old.addMail("All", "a", "archived").attribute = `\All`
	w.old.replaceAnswer(`EXAMINE "Work`, "", "NO [THROTTLED]")
	w.runFirstTurn()
	w.old.setHook(nil)
	w.expectFinish(2, 1, 0)
	w.expectMail("Archive", "archived")
}

func TestThrottledListingKeepsTheHistory(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("INBOX", "a", "b")
	w.runImport(2, 0, 0)
	w.old.replaceAnswer("FETCH", "* 1 FETCH (UID 1 FLAGS () RFC822.SIZE 20)\r\n", "NO [THROTTLED]")
	w.runFirstTurn()
	w.old.setHook(nil)
	w.expectFinish(0, 2, 0)
}

func TestThrottlingOfEverythingEndsTheTurn(t *testing.T) {
	const total = maxOmissions + 100
	w := newWorld(t)
	w.old.addMail("INBOX", listSubjects(total)...)
	w.old.refuseUIDs(3, 2*total, "NO [THROTTLED]")
	w.runFirstTurn()
	w.expectMail("INBOX", "m0")
	if n, leftOut := w.old.countCommands("BODY.PEEK"), w.readRecord().LeftOut; n >= total || leftOut > 0 {
		t.Errorf("the turn made %d requests, and left out %d messages", n, leftOut)
	}
	w.old.setHook(nil)
	w.expectFinish(total, 0, 0)
}
