package junk

import (
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// school is a world with a fake controller.
type school struct {
	*world
	address string
	saved   Progress
	saveErr error

	mu      sync.Mutex
	status  int
	reply   string
	lessons []string
}

func newSchool(w *world) *school {
	s := &school{world: w, saved: Progress{}, status: http.StatusOK}
	s.address = serveHTTP(w.T, func(rw http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.status == http.StatusOK && r.Header.Get("Password") == "secret" {
			s.lessons = append(s.lessons, r.URL.Path+" "+strings.TrimSpace(string(body)))
		}
		rw.WriteHeader(s.status)
		io.WriteString(rw, s.reply)
	})
	return s
}

func (s *school) answer(status int, reply string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status, s.reply = status, reply
}

// start returns the trainer of a node that has just started.
func (s *school) start() *Trainer {
	return NewTrainer(TrainerConfig{
		Lookup: s.Lookup, Groups: s.Mail, Log: slog.New(slog.DiscardHandler), Controller: s.address, Password: "secret", Progress: maps.Clone(s.saved),
		Save: func(p Progress) error {
			if s.saveErr == nil {
				s.saved = maps.Clone(p)
			}
			return s.saveErr
		},
	})
}

func (s *school) round(t *Trainer, ok bool, want string) {
	s.Helper()
	err := t.TeachLessons(s.Context())
	s.mu.Lock()
	defer s.mu.Unlock()
	if got := strings.Join(s.lessons, ", "); got != want || ok != (err == nil) {
		s.Errorf("taught %q with error %v; want %q", got, err, want)
	}
	s.lessons = nil
}

// copy copies or moves all messages of a mailbox.
func (w *world) copy(a *lookup.Account, from, to string, move bool) {
	w.Helper()
	source, err := a.Mailbox(from)
	w.must(err)
	target, err := a.Mailbox(to)
	w.must(err)
	_, err = w.Commit.Copy(w.Context(), a, source.ID, []mailstore.Range{{First: 1, Last: source.UIDNext}}, target.ID, move)
	w.must(err)
}

func TestTraining(t *testing.T) {
	s := newSchool(newWorld(t))
	trainer := s.start()
	s.deliver(s.anna, "Junk", "\r\none")
	s.copy(s.anna, "Junk", "Trash", true)
	s.copy(s.anna, "Trash", "Archive", true)
	s.deliver(s.anna, "Junk", "\r\ntwo")
	s.round(trainer, true, "")

	s.copy(s.anna, "Junk", "INBOX", true)
	s.copy(s.anna, "Archive", "Junk", false)
	s.round(trainer, true, "/learnham two, /learnspam one")
	s.round(trainer, true, "")
	s.round(s.start(), true, "")

	s.copy(s.anna, "INBOX", "Junk", true)
	s.answer(http.StatusInternalServerError, "")
	s.round(trainer, false, "")
	s.answer(http.StatusOK, "")
	trainer = s.start()
	s.round(trainer, true, "/learnspam two")

	// While the progress cannot be saved, the trainer neither repeats nor goes on.
	s.copy(s.anna, "Junk", "INBOX", true)
	s.saveErr = errors.New("disk full")
	s.round(trainer, false, "/learnham one")
	s.round(trainer, false, "")
	s.saveErr = nil
	s.round(trainer, true, "/learnham two")
	if got := trainer.Stats(); got != (TrainerStats{Junk: 1, Wanted: 2}) {
		t.Errorf("%+v", got)
	}
}

func TestTrainingSkips(t *testing.T) {
	s := newSchool(newWorld(t))
	trainer := s.start()
	s.deliver(s.anna, "", "\r\none")
	s.copy(s.anna, "INBOX", "Junk", true)
	s.answer(http.StatusNotFound, `{"error":"<a@b> has been already learned as spam, ignore it"}`)
	s.round(trainer, true, "")

	// A lesson that rspamd keeps refusing is given up, unless the password is at fault.
	s.copy(s.anna, "Junk", "INBOX", true)
	for _, status := range []int{http.StatusUnauthorized, http.StatusInternalServerError} {
		s.answer(status, "")
		s.round(trainer, false, "")
		trainer.stuck[s.anna.Group()] = time.Now().Add(-giveUpAfter)
		s.round(trainer, status != http.StatusUnauthorized, "")
	}

	s.answer(http.StatusOK, "")
	s.copy(s.anna, "INBOX", "Junk", true)
	box, err := s.anna.Mailbox("Junk")
	s.must(err)
	all := []mailstore.Range{{First: 1, Last: box.UIDNext}}
	_, err = s.Commit.Store(t.Context(), s.anna, box.ID, all, commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagDeleted})
	s.must(err)
	_, _, err = s.Commit.Expunge(t.Context(), s.anna, box.ID, all)
	s.must(err)
	s.deliver(s.bo, "", "\r\ntwo")
	s.copy(s.bo, "INBOX", "Junk", true)
	_, _, err = s.Commit.LockAccount(t.Context(), s.bo.ID(), []byte("secret"))
	s.must(err)
	s.round(trainer, true, "")
	if got := trainer.Stats(); got != (TrainerStats{Skipped: 4}) {
		t.Errorf("%+v", got)
	}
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
	if l, _, err := w.Lookup.Lesson(w.anna.Group(), 0); l.Number != 2<<10+1 || err != nil {
		t.Errorf("the oldest lesson is %+v, %v", l, err)
	}
}
