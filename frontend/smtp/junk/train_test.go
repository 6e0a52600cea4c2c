package junk

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload/offloadtest"
)

const eraseWithin = 7 * 24 * time.Hour

// school is a world with a fake controller and its trainer.
type school struct {
	*world
	rspamd  *fakeController
	address string
	trainer *Trainer
}

// newSchool returns a school whose trainer has taught its first, empty sample.
func newSchool(t *testing.T, rspamd *fakeController) *school {
	s := &school{world: newWorld(t), rspamd: rspamd, address: serveHTTP(t, rspamd.ServeHTTP)}
	s.restartNode()
	s.train()
	return s
}

func (s *school) restartNode() {
	s.trainer = NewTrainer(TrainerConfig{
		Lookup: s.Lookup, Feed: s.Feed, Groups: s, Log: slog.New(slog.DiscardHandler), now: s.Now,
		EraseWithin: func() time.Duration { return eraseWithin }, Controller: s.address, Password: "secret",
	})
	s.Cleanup(s.trainer.Close)
}

func (s *school) restartRedis() {
	s.rspamd.change(func() { s.rspamd.active, s.rspamd.next = fakeClassifier{}, fakeClassifier{} })
}

func (s *school) watchLessons(fn func(text string) int) {
	s.rspamd.change(func() { s.rspamd.onLesson = fn })
}

// train runs the trainer until it has no work left.
func (s *school) train() {
	s.Helper()
	for range 100 {
		_, err := s.trainer.Step(s.Context())
		testkit.NoError(s, err)
		if s.trainer.Stats().Pending == 0 {
			return
		}
	}
	s.Fatalf("the training does not end: %+v", s.trainer.Stats())
}

// expectLessons trains, and checks what the active classifier then holds.
func (s *school) expectLessons(want map[string]class) {
	s.Helper()
	s.train()
	var got map[string]class
	s.rspamd.change(func() { got = maps.Clone(s.rspamd.active.lessons) })
	if !maps.Equal(got, want) {
		s.Errorf("the classifier holds %v, want %v", got, want)
	}
}

// expectCounts trains, and checks how many lessons the active classifier then holds.
func (s *school) expectCounts(wanted, junk int) {
	s.Helper()
	s.train()
	var got [classes]int
	s.rspamd.change(func() { got = s.rspamd.active.countLessons() })
	if got[classWanted] != wanted || got[classJunk] != junk {
		s.Errorf("the classifier holds %d wanted and %d junk messages, want %d and %d", got[classWanted], got[classJunk], wanted, junk)
	}
}

// store delivers a message that is only a text, as junk if verdict is not empty.
func (w *world) store(a *lookup.Account, mailbox, text string, verdict Reason) {
	to := commit.Recipient{Account: a.ID(), Mailbox: mailbox, Prefix: []byte("Delivered-To: x@example.org\r\n")}
	to.InternalDate = w.Now()
	if verdict != "" {
		to.Prefix = append(to.Prefix, Field(verdict)...)
	}
	testkit.NoError(w, w.Commit.Deliver(w.Context(), commit.NewOp(), w.parse("\r\n"+text), []commit.Recipient{to})[0])
}

func (w *world) storeMany(a *lookup.Account, mailbox, text string, verdict Reason, count int) {
	for i := range count {
		w.store(a, mailbox, fmt.Sprint(text, " ", a.ID(), " ", mailbox, " ", i), verdict)
	}
}

// selectAll returns a mailbox and all its UIDs.
func (w *world) selectAll(a *lookup.Account, name string) (mailstore.MailboxID, []mailstore.Range) {
	w.Helper()
	box, err := a.Mailbox(name)
	testkit.NoError(w, err)
	return box.ID, []mailstore.Range{{First: 1, Last: box.UIDNext}}
}

// copy copies or moves all messages of a mailbox.
func (w *world) copy(a *lookup.Account, from, to string, move bool) {
	w.Helper()
	source, all := w.selectAll(a, from)
	target, _ := w.selectAll(a, to)
	_, err := w.Commit.Copy(w.Context(), a, source, all, target, move)
	testkit.NoError(w, err)
}

func (w *world) flagAll(a *lookup.Account, mailbox string, flags mailstore.Flags, keywords ...string) {
	w.Helper()
	box, all := w.selectAll(a, mailbox)
	_, err := w.Commit.Store(w.Context(), a, box, all, commit.FlagChange{Mode: commit.Add, Flags: flags, Keywords: keywords})
	testkit.NoError(w, err)
}

func (w *world) expungeAll(a *lookup.Account, mailbox string) {
	w.Helper()
	w.flagAll(a, mailbox, mailstore.FlagDeleted)
	box, all := w.selectAll(a, mailbox)
	_, _, err := w.Commit.Expunge(w.Context(), a, box, all)
	testkit.NoError(w, err)
}

// playStory delivers a message to INBOX, or to Junk if its story begins with "caught". Each further
// step is a flag, a keyword, a mailbox to move it to, or "+" and a mailbox to copy it to.
func (w *world) playStory(a *lookup.Account, story string) {
	steps := strings.Split(story, ", ")
	at, verdict := "INBOX", Reason("")
	if steps[0] == "caught" {
		at, verdict, steps = "Junk", ByRspamd, steps[1:]
	}
	w.store(a, at, story, verdict)
	flags := map[string]mailstore.Flags{`\Seen`: mailstore.FlagSeen, `\Answered`: mailstore.FlagAnswered, `\Deleted`: mailstore.FlagDeleted}
	for _, step := range steps {
		switch step[0] {
		case '\\':
			w.flagAll(a, at, flags[step])
		case '$':
			w.flagAll(a, at, 0, step)
		default:
			to, isCopy := strings.CutPrefix(step, "+")
			if _, err := a.Mailbox(to); err != nil {
				_, err = w.Commit.Create(w.Context(), a, to, 0)
				testkit.NoError(w, err)
			}
			w.copy(a, at, to, !isCopy)
			at = to
		}
	}
}

func TestWhatTeaches(t *testing.T) {
	lessons := map[string]class{
		`\Answered`:                   classWanted,
		`\Answered, Work`:             classWanted,
		`$NotJunk`:                    classWanted,
		`$notjunk`:                    classWanted,
		`Archive`:                     classWanted,
		`Archive/2026`:                classWanted,
		`INBOX/Arkiv`:                 classWanted,
		`caught, INBOX`:               classWanted,
		`caught, +INBOX`:              classWanted,
		`caught, $NotJunk`:            classWanted,
		`$Junk, Junk, INBOX`:          classWanted,
		`Junk`:                        classJunk,
		`Archive, +Junk`:              classJunk,
		`Spam`:                        classJunk,
		`$NotJunk, INBOX/Junk E-mail`: classJunk,
		`$Junk`:                       classJunk,
		`$Junk, Archive`:              classJunk,
		`$NotJunk, \Answered, Junk`:   classJunk,
		`caught, $Junk`:               classJunk,
	}
	others := []string{
		`\Seen`, `Work`, `caught`, `$Junk, $NotJunk`, `Archive/Junk E-mail`, `$NotJunk, Papierkorb`, `\Answered, Sent`,
		`Trash`, `\Answered, Trash/Old`, `Archive, \Deleted`, `Archive/Deleted Items`,
		`caught, Trash`, `caught, Deleted Items`, `caught, +Papperskorgen`, `caught, Corbeille`,
		`caught, $NotJunk, Corbeille`, `\Answered, Junk, Gelöschte Elemente`,
	}
	s := newSchool(t, &fakeController{})
	for story := range lessons {
		others = append(others, story)
	}
	for i, story := range others {
		s.playStory(s.Account(fmt.Sprintf("user%d@example.org", i), "secret"), story)
	}
	s.expectLessons(lessons)

	// A new node finds the same lessons in the stored mail.
	s.restartRedis()
	s.restartNode()
	s.expectLessons(lessons)
}

func TestLessonIsTaughtOnceUntilItChanges(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.playStory(s.anna, `\Answered`)
	s.train()
	s.copy(s.anna, "INBOX", "Archive", true)
	s.expectCounts(1, 0)
	s.copy(s.anna, "Archive", "Junk", true)
	s.expectCounts(0, 1)
	want := TrainerStats{Junk: 1, Wanted: 1, Renewals: 1, KnownJunk: 1, NeededJunk: 199, NeededWanted: 200}
	if got := s.trainer.Stats(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestAccountsThatDoNotTeach(t *testing.T) {
	for name, exclude := range map[string]func(*school) error{
		"opted out": func(s *school) error {
			return commit.ChangeAccountRecord(s.Context(), s.Commit, s.bo.ID(), lookup.RecordTraining, func(r *map[string]bool) error {
				*r = map[string]bool{"off": true} // pins the JSON
				return nil
			})
		},
		"locked": func(s *school) error {
			_, _, err := s.Commit.LockAccount(s.Context(), s.bo.ID(), []byte("secret"))
			return err
		},
		"suspended": func(s *school) error { return s.Commit.SuspendAccount(s.Context(), s.bo.ID()) },
		"erased":    func(s *school) error { return s.Commit.CloseAccount(s.Context(), s.bo.ID()) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSchool(t, &fakeController{})
			s.storeMany(s.bo, "Archive", "good", "", 3)
			// It applies at once, also to the lessons that have been found already.
			s.watchLessons(func(string) int {
				if err := exclude(s); err != nil {
					t.Error(err)
				}
				return 0
			})
			s.expectCounts(1, 0)
			s.Advance(renewalInterval)
			s.expectCounts(0, 0)
		})
	}
}

func TestInfluenceIsBounded(t *testing.T) {
	s := newSchool(t, &fakeController{judges: true})
	s.storeMany(s.anna, "Archive", "good", "", 520)
	s.storeMany(s.anna, "Junk", "spam", "", 270)
	s.expectCounts(500, 250)
	s.storeMany(s.anna, "INBOX", "spam", "", 40)
	s.copy(s.anna, "INBOX", "Junk", true)
	s.expectCounts(500, 275)

	s.storeMany(s.bo, "Archive", "spam", "", 40)
	s.storeMany(s.bo, "Junk", "good", "", 40)
	s.expectCounts(525, 300)
	s.store(s.bo, "Archive", "unclear", "")
	s.store(s.bo, "Junk", "spam", "")
	s.expectCounts(525, 301)
}

func TestMostlyWrongAccountIsLeftOut(t *testing.T) {
	s := newSchool(t, &fakeController{judges: true})
	s.storeEnough()
	s.storeMany(s.bo, "Archive", "spam", "", 60)
	s.expectCounts(200, 200)
	s.store(s.bo, "Junk", "spam", "")
	s.expectCounts(200, 200)

	// The next such account causes no renewal before an hour has passed.
	s.storeMany(s.Account("cleo@example.org", "secret"), "Junk", "good", "", 60)
	s.expectCounts(200, 225)
	s.expungeAll(s.bo, "Archive")
	s.Advance(earlyRenewal)
	s.expectCounts(200, 201)
}

func TestNoAccountOutweighsTheOthers(t *testing.T) {
	s := newSchool(t, &fakeController{})
	for i := range 10 {
		s.storeMany(s.Account(fmt.Sprintf("user%d@example.org", i), "secret"), "Junk", "spam", "", 40)
	}
	s.storeMany(s.bo, "Junk", "made up", "", 100)
	s.restartNode()
	s.expectCounts(0, 11*40)
	s.storeMany(s.bo, "INBOX", "made up", "", 100)
	s.copy(s.bo, "INBOX", "Junk", true)
	s.expectCounts(0, 11*40+extraReportsOfAccount)
}

func TestRescueWithoutARecordedMove(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.store(s.anna, "INBOX", "kept by a script", ByRspamd)
	s.store(s.anna, "Trash", "rescued", ByRspamd)
	s.flagAll(s.anna, "Trash", 0, "$Junk")
	s.Advance(time.Hour)
	s.copy(s.anna, "Trash", "INBOX", true)
	s.expectLessons(map[string]class{"rescued": classWanted})
}

func TestMailboxWithAGapInItsUIDs(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.store(s.anna, "Archive", "good", "")
	for range 12 {
		s.copy(s.anna, "Archive", "Archive", false)
	}
	archive, _ := s.selectAll(s.anna, "Archive")
	trash, _ := s.selectAll(s.anna, "Trash")
	_, err := s.Commit.Copy(t.Context(), s.anna, archive, []mailstore.Range{{First: 2049, Last: 4096}}, trash, true)
	testkit.NoError(t, err)
	s.expectCounts(1, 0)
}

func TestAllAccountsTogetherAreBounded(t *testing.T) {
	g := newGeneration(classifierState{isRenewable: true}, nil, time.Time{})
	for _, c := range []struct {
		basis basis
		want  int
	}{{sorted, 2000}, {reported, 3000}} {
		for id := range mailstore.AccountID(5000) {
			if l := (lesson{account: id, class: classJunk, basis: c.basis}); g.admitLesson(l) {
				g.recordLesson(l, learned)
			}
		}
		if g.learned[classJunk] != c.want || g.needsEarlyRenewal != (c.basis == reported) {
			t.Errorf("%d lessons, want %d; early renewal: %v", g.learned[classJunk], c.want, g.needsEarlyRenewal)
		}
	}
}

func TestCaughtSpamFillsTheSample(t *testing.T) {
	s := newSchool(t, &fakeController{judges: true})
	s.store(s.anna, "Junk", "spam", ByRspamd)
	s.store(s.anna, "Junk", "good mail that the filter took for spam", ByRspamd)
	s.store(s.anna, "Junk", "from a blocked sender", ByUser)
	s.store(s.anna, "Junk", "from a mailing list", ByDMARC)
	s.Advance(renewalInterval)
	s.expectLessons(nil)
	s.Advance(rescueTime)
	s.expectLessons(map[string]class{"spam": classJunk})
}

// storeEnough stores as many lessons as the classifier needs.
func (s *school) storeEnough() {
	s.storeMany(s.anna, "Archive", "good", "", minLearned)
	s.storeMany(s.anna, "Junk", "spam", "", minLearned)
}

// isMailHeld reports whether WaitForRefill would wait.
func (s *school) isMailHeld() bool {
	return s.trainer.mail.findRelease() != nil
}

func TestRenewalForgetsWithoutAGap(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.storeEnough()
	s.store(s.bo, "Archive", "private", "")
	s.expectCounts(201, 200)
	s.expungeAll(s.bo, "Archive")
	s.watchLessons(func(string) int {
		if !canJudge(s.rspamd.active.countLessons()) || s.isMailHeld() {
			t.Error("mail is not judged during the renewal")
		}
		return 0
	})
	s.Advance(renewalInterval)
	s.expectCounts(200, 200)

	// Without enough lessons, the classifier stays for as long as erase_within allows.
	s.expungeAll(s.anna, "Junk")
	for range 4 {
		s.Advance(renewalInterval)
		s.expectCounts(200, 200)
	}
	s.restartNode()
	s.Advance(renewalInterval)
	s.expectCounts(200, 0)
	if stats := s.trainer.Stats(); !stats.HasJudged || stats.NeededJunk != 200 {
		t.Errorf("%+v", stats)
	}
}

func TestRenewalFollowsEraseWithin(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.storeEnough()
	s.train()
	s.expungeAll(s.anna, "Junk")
	s.trainer.cfg.EraseWithin = func() time.Duration { return time.Hour }
	s.Advance(30 * time.Minute)
	s.expectCounts(200, 0)
}

func TestMailWaitsForRefill(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.storeEnough()
	s.train()

	// Redis restarts, and once more during the refill. The second try gets no more time.
	s.restartRedis()
	s.watchLessons(func(string) int {
		if !s.isMailHeld() {
			t.Error("mail passes an empty filter")
		}
		s.rspamd.next = fakeClassifier{}
		return 0
	})
	if _, err := s.trainer.Step(t.Context()); err == nil || s.isMailHeld() {
		t.Fatalf("error %v; mail is held: %v", err, s.isMailHeld())
	}
	s.Advance(maxRefillWait)
	s.watchLessons(func(string) int {
		if s.isMailHeld() {
			t.Error("mail waits beyond its bound")
		}
		return 0
	})
	s.expectCounts(200, 200)
}

func TestOnlyIncomingMailWaits(t *testing.T) {
	w := newWorld(t)
	waits := 0
	j := w.judge(func(c *Config) {
		c.waitForRefill = func(context.Context) bool {
			waits++
			return true
		}
	})
	for _, user := range []string{"", "bo@example.org"} {
		m := letter(friend, proven, w.anna)
		m.User = user
		if _, err := j.Judge(t.Context(), m); err != nil || waits != 1 {
			t.Errorf("user %q: %d waits, %v", user, waits, err)
		}
	}
}

func TestTrainingCatchesUp(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.playStory(s.anna, "Junk")
	s.watchLessons(func(string) int { return http.StatusInternalServerError })
	for range 2 * maxFailures {
		if _, err := s.trainer.Step(t.Context()); err == nil || s.trainer.Stats().Err == nil {
			t.Fatal("the outage is not reported")
		}
	}
	s.watchLessons(nil)
	s.expectCounts(0, 1)

	// The feed replaces events by a reset when it overflows.
	s.playStory(s.bo, "Archive")
	s.Feed.Publish([]mailstore.Event{{Group: s.bo.Group(), Reset: true}})
	s.expectCounts(1, 1)
}

func TestSampleWaitsForAllMail(t *testing.T) {
	s := newSchool(t, &fakeController{})
	s.playStory(s.anna, "Junk")
	s.restartNode()
	if !s.isMailHeld() {
		t.Error("mail passes before the first look at the classifier")
	}
	s.Unavailable(true)
	result, err := s.trainer.Step(t.Context())
	if stats := s.trainer.Stats(); !result.Idle || err != nil || stats.Renewals > 0 || stats.Err != nil || !s.isMailHeld() {
		t.Errorf("without a majority: %+v, %v, %+v", result, err, stats)
	}
	s.Unavailable(false)

	// A joining node gets its mail groups after the directory.
	s.trainer.cfg.Groups = noMailGroups{}
	s.train()
	s.trainer.cfg.Groups = s.Stack
	s.expectCounts(0, 1)
	if got := s.trainer.Stats().Renewals; got != 2 {
		t.Errorf("%d renewals", got)
	}
}

func TestFailingLessonsStopNobodyElse(t *testing.T) {
	s := newSchool(t, &fakeController{})
	tries := 0
	s.watchLessons(func(text string) int {
		if !strings.HasPrefix(text, "odd") {
			return 0
		}
		tries++
		return http.StatusInternalServerError
	})
	s.storeMany(s.bo, "Archive", "odd", "", 20)
	s.storeMany(s.anna, "Archive", "good", "", 20)
	s.expectCounts(20, 0)
	if tries != 2*maxFailures {
		t.Errorf("%d tries", tries)
	}
}

func TestSampleWithBucket(t *testing.T) {
	s := newSchool(t, &fakeController{})
	for range 2 * maxFailures {
		s.store(s.anna, "Archive", strings.Repeat(rand.Text()+"\r\n", 4000), "")
	}
	bucket := s.AttachBucket()
	s.OffloadAll()
	s.store(s.anna, "Junk", "spam", "")
	bucket.SetFault(offloadtest.Refuse)
	s.restartNode()
	s.expectCounts(0, 1)
	bucket.SetFault(nil)
	s.PassHours(1)
	s.expectCounts(2*maxFailures, 1)
}

func TestOperatorsOwnRspamd(t *testing.T) {
	s := newSchool(t, &fakeController{isForeign: true, lacksRedis: true})
	s.storeMany(s.anna, "Archive", "good", "", 120)
	s.expectCounts(0, 0)
	if !s.trainer.Stats().LacksStorage {
		t.Error("it is not reported that rspamd cannot learn")
	}
	s.rspamd.change(func() { s.rspamd.lacksRedis = false })
	s.Advance(statisticsInterval)
	s.expectCounts(100, 0)
	s.Advance(statisticsInterval)
	s.train()
	if stats := s.trainer.Stats(); stats.LacksStorage || stats.NeededWanted != 100 {
		t.Errorf("%+v", stats)
	}

	s.restartRedis()
	s.Advance(statisticsInterval)
	s.expectCounts(100, 0)

	// Its data is the operator's, so nothing is erased.
	s.expungeAll(s.anna, "Archive")
	s.Advance(eraseWithin)
	s.expectCounts(100, 0)
}

func TestOldestLessonsAreDropped(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves 65,536 messages")
	}
	w := newWorld(t)
	w.deliver(w.anna, "", "\r\none")
	for range 10 {
		w.copy(w.anna, "INBOX", "INBOX", false)
	}
	for range 1<<16/(2<<10) + 1 {
		w.copy(w.anna, "INBOX", "Junk", true)
		w.copy(w.anna, "Junk", "INBOX", true)
	}
	var numbers []uint64
	testkit.NoError(t, w.Lookup.ScanLessons(w.anna.Group(), 0, func(l mailstore.Lesson) { numbers = append(numbers, l.Number) }))
	if numbers[0] != 2<<10+1 {
		t.Errorf("the oldest lesson has number %d", numbers[0])
	}
}

// noMailGroups is the view of a node whose mail groups have not started yet.
type noMailGroups struct{ cluster.Groups }

func (noMailGroups) Mail() []cluster.GroupID { return nil }
