package importjob

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math"
	"mime/quotedprintable"
	"net/mail"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const (
	anna        = "anna@example.org"
	startsInDay = 10
	largest     = 1 << 20
)

var (
	request = Request{Server: oldHost, User: "anna@example.com", Password: oldPassword}
	allUIDs = mailstore.UIDSet{{First: 1, Last: math.MaxUint32}}
)

// world is Anna's account, her old server and a Runner.
type world struct {
	*testing.T
	*Runner
	store    *storetest.Stack
	id       mailstore.AccountID
	old      *oldServer
	restores atomic.Int32
	// byOperator makes start act as the operator.
	byOperator bool
}

func newWorld(t *testing.T) *world { return newWorldWith(t, storetest.Options{}) }

// newWorldWith also checks at the end that the log has nothing about the old account.
func newWorldWith(t *testing.T, options storetest.Options) *world {
	t.Parallel()
	w := &world{T: t, store: storetest.NewWith(t, options), old: &oldServer{t: t}}
	testkit.NoError(t, w.store.Commit.SetPostmaster(t.Context(), w.store.AddAccount("postmaster@example.org", "secret")))
	w.id = w.store.AddAccount(anna, "secret")
	w.old.addMail("INBOX")
	var log bytes.Buffer
	t.Cleanup(func() {
		if t.Failed() || strings.Contains(log.String(), oldPassword) || strings.Contains(log.String(), "example.com") {
			t.Errorf("the log:\n%s", &log)
		}
	})
	c := provisiontest.NewConfig(w.store)
	c.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	c.Settings.Policy = func() provision.Policy { return provision.Policy{ImportsPerDay: startsInDay, UndoClose: day} }
	c.Settings.Clock = func() (time.Time, string) { return w.store.Now(), fmt.Sprint(w.restores.Load()) }
	roots := x509.NewCertPool()
	roots.AddCert(oldCertificate.Leaf)
	idle := fairshare.Machine{Cores: 64, CountRunnable: func() int { return 1 }}
	w.replaceRunner(Config{
		Rules:       provision.New(c),
		Dial:        w.old.dial,
		Roots:       roots,
		Fair:        fairshare.New(idle, nil, c.Log),
		Memory:      4 * largest,
		MessageSize: func() int64 { return largest },
	})
	return w
}

// replaceRunner makes another node the leader. The turns of the former one go on.
func (w *world) replaceRunner(cfg Config) {
	w.Runner = NewRunner(cfg)
	w.Cleanup(w.Runner.StopTurns)
}

func (w *world) open() *lookup.Account { return w.store.Open(w.id) }

func (w *world) findBox(name string) mailstore.Mailbox { return testkit.Must(w.open().Mailbox(name)) }

func (w *world) readRecord() record {
	return testkit.Must(lookup.PeekAccountRecord[record](w.Lookup, w.id, recordName))
}

func (w *world) start() {
	w.Helper()
	q := request
	q.ByOperator = w.byOperator
	testkit.NoError(w, w.StartImport(w.Context(), w.id, q))
}

// stepUntil runs the job. While no turn works, it lets the time pass that the import waits for.
func (w *world) stepUntil(what string, isMet func() bool) {
	w.Helper()
	testkit.WaitUntil(w.T, time.Minute, what, func() bool {
		testkit.NoError(w, w.Step(w.Context()))
		if isMet() {
			return true
		}
		if len(w.workers) == 0 {
			r := w.readRecord()
			w.store.Advance(max(reviewEvery, r.computeWait(w.store.Now())))
		}
		return false
	})
}

// awaitState runs the job until it rests in a state. An ended import must have no password.
func (w *world) awaitState(state State, why Reason) Status {
	w.Helper()
	var r record
	w.stepUntil("the state "+string(state), func() bool {
		r = w.readRecord()
		return (r.State == state || !r.IsActive()) && !r.OwesNotice && len(w.workers) == 0
	})
	if r.State != state || r.Reason != why {
		w.Fatalf("the import is %+v, want %s for the reason %q", r.Status, state, string(why))
	}
	if stored := testkit.Must(json.Marshal(r)); bytes.Contains(stored, []byte(oldPassword)) != r.IsActive() {
		w.Fatalf("the record is %s", stored)
	}
	return r.Status
}

// expectFinish waits for the end, and checks the counts.
func (w *world) expectFinish(copied, known, leftOut int) {
	w.Helper()
	if s := w.awaitState(Finished, ""); s.Copied != copied || s.CountKnown() != known || s.LeftOut != leftOut {
		w.Fatalf("the counts are %+v, want %d copied, %d known and %d left out", s.Counts, copied, known, leftOut)
	}
}

func (w *world) runImport(copied, known, leftOut int) {
	w.Helper()
	w.start()
	w.expectFinish(copied, known, leftOut)
}

func (w *world) listMessages(box string) (messages []mailstore.Message) {
	v := w.open().Read()
	defer v.Close()
	testkit.NoError(w, v.Messages(w.findBox(box).ID, allUIDs, func(m *mailstore.Message) error {
		kept := *m
		kept.Keywords = slices.Clone(m.Keywords)
		messages = append(messages, kept)
		return nil
	}))
	return messages
}

// readMail returns the subjects of a mailbox's mail, and the texts of the notices in it.
func (w *world) readMail(box string) (subjects, notices []string) {
	a := w.open()
	for _, m := range w.listMessages(box) {
		body := testkit.Must(a.OpenWholeBody(w.Context(), testkit.Must(a.ReadContent(m.Content))))
		parsed := testkit.Must(mail.ReadMessage(io.NewSectionReader(body, 0, int64(m.Size))))
		if parsed.Header.Get("Auto-Submitted") == "" {
			subjects = append(subjects, parsed.Header.Get("Subject"))
		} else {
			notices = append(notices, string(testkit.Must(io.ReadAll(quotedprintable.NewReader(parsed.Body)))))
		}
		body.Close()
	}
	return subjects, notices
}

func (w *world) expectMail(box string, want ...string) {
	w.Helper()
	if got, _ := w.readMail(box); !slices.Equal(got, want) {
		w.Fatalf("%s has %.40q, want %.40q", box, got, want)
	}
}

// expectNotices checks the number of notices, and some texts of the last one.
func (w *world) expectNotices(count int, texts ...string) {
	w.Helper()
	_, notices := w.readMail("INBOX")
	if len(notices) != count || strings.Contains(strings.Join(notices, ""), oldPassword) {
		w.Fatalf("the notices are %q, want %d", notices, count)
	}
	for _, text := range texts {
		if !strings.Contains(notices[count-1], text) {
			w.Errorf("the notice lacks %q:\n%s", text, notices[count-1])
		}
	}
}

func (w *world) appendMail(box, subject string) {
	m := commit.AppendMessage{Message: testkit.Must(ingest.Message([]byte(composeMessage(subject))))}
	m.InternalDate = time.Now()
	testkit.Must(w.Commit.Append(w.Context(), w.open(), w.findBox(box).ID, []commit.AppendMessage{m}, 0))
}

func (w *world) moveMail(from, to string, uids mailstore.UIDSet) {
	testkit.Must(w.Commit.Copy(w.Context(), w.open(), w.findBox(from).ID, uids, w.findBox(to).ID, true))
}

func listSubjects(n int) (subjects []string) {
	for i := range n {
		subjects = append(subjects, fmt.Sprint("m", i))
	}
	return subjects
}

// startAndHold starts an import of 250 messages into Work, and holds it after 200 have arrived.
func (w *world) startAndHold() (subjects []string, release func()) {
	subjects = listSubjects(250)
	w.old.addMail("Work", subjects...)
	isHeld, release := w.old.holdCommand("BODY.PEEK", 2)
	w.start()
	w.stepUntil("the second FETCH", isHeld)
	return subjects, release
}
