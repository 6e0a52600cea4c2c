package importjob

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func TestFullAccountPauses(t *testing.T) {
	w := newWorld(t)
	f := w.old.addMail("Work", "huge", "a", "b", "c")
	for i, size := range []int{200_000, 33_000, 33_000, 33_000} {
		f.messages[i].raw += strings.Repeat("x", size)
	}
	testkit.NoError(t, w.Commit.SetQuota(t.Context(), w.id, 100_000, 0))
	w.start()
	w.awaitState(Paused, ReasonFull)
	w.expectMail("Work", "a", "b") // the third would leave no room for new mail
	w.store.Advance(day)
	w.awaitState(Paused, ReasonFull)
	w.expectNotices(1, "is paused", "no room")
	if stats := w.ReadStats(); stats != (Stats{Paused: 1}) || w.old.countCommands("LOGIN") != 1 {
		t.Errorf("the paused import is counted as %+v, or has connected again", stats)
	}
	testkit.NoError(t, w.Commit.SetQuota(t.Context(), w.id, 150_000, 0))
	w.expectFinish(3, 0, 1)
	w.expectNotices(2, "larger than your account")
}

func TestRestrictionsPause(t *testing.T) {
	for _, why := range []Reason{ReasonUnpaid, ReasonSuspended, ReasonDisk} {
		t.Run(string(why), func(t *testing.T) {
			var reserve atomic.Uint64
			w := newWorldWith(t, storetest.Options{AccountLimit: func(cluster.GroupID) uint64 { return reserve.Load() }})
			setStep := func(step lookup.Step) {
				testkit.NoError(t, w.Commit.ChangeTerms(t.Context(), w.id, func(terms *lookup.Terms) error {
					terms.Unpaid.Step = step
					return nil
				}))
			}
			restrict := map[Reason]func(){
				ReasonUnpaid:    func() { setStep(lookup.StepReadOnly) },
				ReasonSuspended: func() { testkit.NoError(t, w.Accounts.SuspendAccount(t.Context(), anna, true)) },
				ReasonDisk:      func() { reserve.Store(1) },
			}[why]
			subjects, release := w.startAndHold()
			before := w.findBox("Work").Exists
			restrict()
			release()
			w.running.Wait() // the turn must notice it by itself
			w.awaitState(Paused, why)
			w.expectMail("Work", subjects[:before]...)

			setStep(lookup.StepNone)
			testkit.NoError(t, w.Accounts.ResumeAccount(t.Context(), anna, true))
			reserve.Store(0)
			w.expectFinish(250, 0, 0)
			restrict()
			if err := w.StartImport(t.Context(), w.id, request); !errors.Is(err, mailstore.ErrNotPermitted) {
				t.Errorf("a restricted account starts an import: %v", err)
			}
		})
	}
}

// Each of these ends the turn although the old server is silent, and erases the password.
func TestPasswordIsErased(t *testing.T) {
	for name, c := range map[string]struct {
		state State
		why   Reason
		end   func(*world)
	}{
		"cancel":  {Canceled, "", func(w *world) { testkit.NoError(t, w.CancelImport(w.Context(), w.id)) }},
		"close":   {Canceled, ReasonClosed, func(w *world) { testkit.Must(w.Closures.CloseAccount(w.Context(), anna, true)) }},
		"erase":   {"", "", func(w *world) { testkit.NoError(t, w.Commit.EraseAccount(w.Context(), w.id, 0)) }},
		"restore": {Failed, ReasonRestored, func(w *world) { w.restores.Add(1) }},
		"age":     {Failed, ReasonTooSlow, func(w *world) { w.store.Advance(maxAge) }},
		"theft": {Canceled, ReasonReclaimed, func(w *world) {
			testkit.NoError(t, w.Commit.RevokePassword(w.Context(), w.open(), testkit.Must(w.Lookup.Credentials(w.open()))))
		}},
		"restore of a closed account": {Failed, ReasonRestored, func(w *world) {
			testkit.Must(w.Closures.CloseAccount(w.Context(), anna, true))
			w.restores.Add(1)
		}},
		"long pause": {Failed, ReasonSuspended, func(w *world) {
			testkit.NoError(t, w.Accounts.SuspendAccount(w.Context(), anna, true))
			w.awaitState(Paused, ReasonSuspended)
			w.store.Advance(maxPause)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.startAndHold()
			c.end(w)
			w.awaitState(c.state, c.why)
			if c.state == Failed {
				w.expectNotices(1, "has failed", c.why.Explain())
			}
			if stats := w.ReadStats(); stats != (Stats{}) {
				t.Errorf("the ended import is counted as %+v", stats)
			}
		})
	}
}

// A recovery can leave the directory ahead of the mail group.
func TestRestoreVoidsTheHistory(t *testing.T) {
	w := newWorld(t)
	w.old.addMail("Work", "kept", "lost")
	w.runImport(2, 0, 0)
	testkit.NoError(t, w.Commit.RemoveAtOnce(t.Context(), w.open(), w.findBox("Work").ID, []mailstore.UID{2}))
	w.restores.Add(1)
	w.runImport(1, 1, 0)
	w.expectMail("Work", "kept", "lost")
}

func TestAccountIsLockedMeanwhile(t *testing.T) {
	w := newWorld(t)
	w.byOperator = true // a lock replaces the credential, which ends an import of the user
	_, release := w.startAndHold()
	_, _, err := w.Commit.LockAccount(t.Context(), w.id, []byte("secret"))
	testkit.NoError(t, err)
	release()
	w.expectFinish(250, 0, 0)
	w.old.addMail("Work", "new").validity++
	w.runImport(1, 250, 0)
	for _, m := range w.listMessages("Work") {
		if _, err := w.open().ReadContent(m.Content); !errors.Is(err, mailstore.ErrLocked) {
			t.Fatalf("message %d is not locked: %v", m.UID, err)
		}
	}
}

func TestNewPasswordEndsOnlyTheUsersImport(t *testing.T) {
	w := newWorld(t)
	w.start()
	testkit.Must(w.Commit.AddAppPassword(t.Context(), w.open(), testkit.Must(w.Lookup.Credentials(w.open())), nil, "phone", nil))
	w.expectFinish(0, 0, 0)

	w.start()
	testkit.NoError(t, w.Commit.SetPassword(t.Context(), w.id, []byte("second")))
	w.awaitState(Canceled, ReasonNewPassword)

	w.byOperator = true
	w.start()
	testkit.NoError(t, w.Commit.SetPassword(t.Context(), w.id, []byte("third")))
	w.expectFinish(0, 0, 0)
}
