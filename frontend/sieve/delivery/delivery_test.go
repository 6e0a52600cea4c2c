package delivery_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/mailauth/sign/signtest"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

var ctx = context.Background()

// world is a store with the account anna@example.org.
type world struct {
	*testing.T
	s        *storetest.Stack
	a        *lookup.Account
	runner   *delivery.Runner
	outbound *queue.Runner
	keys     signtest.EveryDomain
}

func newWorld(t *testing.T, script string) *world {
	w := &world{T: t, s: storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond})}
	w.a = w.s.Account("anna@example.org", "secret")
	w.outbound = queue.New(queue.Config{})
	w.runner = delivery.New(delivery.Config{
		Lookup: w.s.Lookup,
		Queue:  w.outbound,
		Keys:   sign.NewKeys(&w.keys),
	})
	if script != "" {
		w.activate(script)
	}
	return w
}

func (w *world) setLimits(l commit.SendLimits) { w.outbound.Reconfigure(queue.Config{Limits: l}) }

func (w *world) put(name, script string) {
	testkit.NoError(w, w.s.Commit.PutScript(ctx, w.a, name, []byte(`require ["`+strings.Join(sieve.Extensions(), `","`)+`"];`+script)))
}

func (w *world) activate(script string) {
	w.put("main", script)
	testkit.NoError(w, w.s.Commit.ActivateScript(ctx, w.a, "main"))
}

func mail(id string) string {
	return "From: bo@remote.example\r\nTo: anna@example.org\r\nSubject: hej\r\nMessage-ID: <" + id + "@remote.example>\r\n\r\ntext\r\n"
}

func (w *world) filter(raw string) *delivery.Filter {
	m, err := ingest.Message([]byte(raw))
	testkit.NoError(w, err)
	return &delivery.Filter{
		Runner: w.runner, Message: &delivery.Message{Message: &m, From: "bo@remote.example", Now: w.s.Now()},
		To: "anna@example.org", Address: "anna@example.org",
	}
}

func (w *world) try(f *delivery.Filter, others ...commit.Recipient) error {
	to := append(others, commit.Recipient{Account: w.a.ID(), Mailbox: f.Mailbox, Prefix: f.Prefix, Filter: f})
	return errors.Join(w.s.Commit.Deliver(ctx, commit.NewOp(), f.Message.Message, to)...)
}

func (w *world) deliver(ids ...string) {
	w.Helper()
	for _, id := range ids {
		testkit.NoError(w, w.try(w.filter(mail(id))))
	}
}

func (w *world) read(b *lookup.Body, err error) string {
	testkit.NoError(w, err)
	text, err := b.AppendRange(nil, 0, b.Size())
	testkit.NoError(w, errors.Join(err, b.Close()))
	return string(text)
}

// stored returns the places of all messages, and their texts.
func (w *world) stored() (places, texts []string) {
	v := w.a.Read()
	defer v.Close()
	boxes, _, err := v.Mailboxes()
	testkit.NoError(w, err)
	slices.SortFunc(boxes, func(a, b mailstore.Mailbox) int { return strings.Compare(a.Name, b.Name) })
	for _, box := range boxes {
		testkit.NoError(w, v.Messages(box.ID, mailstore.UIDSet{{First: 1, Last: 1 << 20}}, func(m *mailstore.Message) error {
			place := strings.Join(append([]string{box.Name}, m.Keywords...), "+")
			if m.Flags&mailstore.FlagSeen != 0 {
				place += "+seen"
			}
			c, err := v.Content(m.Content)
			testkit.NoError(w, err)
			places, texts = append(places, place), append(texts, w.read(w.a.OpenBody(ctx, c)))
			return nil
		}))
	}
	return places, texts
}

func (w *world) queue() (all []*lookup.Entry) {
	testkit.NoError(w, w.s.Lookup.Queue(ctx, lookup.QueueFilter{}, func(e *lookup.Entry) error { all = append(all, e); return nil }))
	return all
}

// want checks the places of the messages and the number of queue entries.
func (w *world) want(places string, queued int) {
	w.Helper()
	got, _ := w.stored()
	if n := len(w.queue()); strings.Join(got, " ") != places || n != queued {
		w.Fatalf("stored %q and queued %d, want %q and %d", got, n, places, queued)
	}
	w.s.Check()
}

func (w *world) group() *storetest.Group { return w.s.Solo(w.a.Group()) }

// before runs f between the next run of a script and its log entry.
func (w *world) before(f func()) {
	w.group().Before(func(cluster.Proposal) error {
		w.group().Before(nil)
		f()
		return nil
	})
}

func TestOutcomeIsOneEntry(t *testing.T) {
	w := newWorld(t, `include "more"; fileinto :create :flags "\\Seen work" "a/b"; fileinto :specialuse "\\Junk" "x";
		addheader "X-Edit" "1"; keep; vacation :fcc "Sent" "away"; redirect "carl@other.example"; notify "mailto:sms@other.example";`)
	w.put("more", `if not duplicate { fileinto :mailboxid "F1" :copy "x"; addheader "X-First" "1"; }`)
	f := w.filter(mail("1"))
	f.Prefix = []byte("Return-Path: <bo@remote.example>\r\n")
	before, _ := w.group().Counts()
	testkit.NoError(t, w.try(f))
	if after, _ := w.group().Counts(); after != before+1 {
		t.Fatalf("%d entries", after-before)
	}
	w.want("INBOX Junk Sent a/b+work+seen", 3)
	_, texts := w.stored()
	if edited := string(f.Prefix) + "X-First: 1\r\n" + mail("1"); texts[0] != string(f.Prefix)+mail("1") || texts[1] != edited || texts[3] != edited {
		t.Fatalf("%q", texts)
	}
	for _, e := range w.queue() {
		text := w.read(e.Open(ctx))
		switch e.To[0].Address {
		case "carl@other.example":
			if !strings.HasPrefix(e.From, "fwd=") || e.Sole || text != "X-Loop: "+w.readLoopMark()+"; copies=99\r\n"+mail("1") {
				t.Errorf("redirect %+v %q", e.Envelope, text)
			}
		case "bo@remote.example":
			if e.From != "" || !strings.HasPrefix(signtest.ShortenSignatures(text), "DKIM-Signature: d=example.org\r\n") || text != texts[2] {
				t.Errorf("reply %+v %q", e.Envelope, text)
			}
		}
	}
}

// The check in want compares the threads of the copies.
func TestCopiesStartOneThread(t *testing.T) {
	w := newWorld(t, `fileinto :copy "Trash";`)
	w.deliver("1")
	w.want("INBOX Trash", 0)
}

func TestTwoCopiesAtOnce(t *testing.T) {
	w := newWorld(t, `vacation "away"; if duplicate { discard; }`)
	w.before(func() { w.deliver("1") })
	w.deliver("1")
	w.want("INBOX", 1)

	var wg sync.WaitGroup
	for range 8 {
		f := w.filter(mail("2"))
		f.Message.From = "carl@remote.example"
		wg.Go(func() {
			if err := w.try(f); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	w.want("INBOX INBOX", 2)
}

func TestApplyDropsSecondReplyAndRedirect(t *testing.T) {
	w := newWorld(t, `vacation "away"; redirect :copy "carl@other.example";`)
	w.before(func() { w.deliver("1") })
	w.deliver("1")
	w.want("INBOX INBOX", 2)
}

// Two different messages may have one Message-ID.
func TestSuppressedRedirectKeeps(t *testing.T) {
	w := newWorld(t, `redirect "carl@other.example";`)
	w.before(func() { w.deliver("1") })
	w.deliver("1")
	w.want("INBOX", 1)
}

// Redirects do not count against the sending limits, so a stolen account could use them.
func TestRedirectTargetsAreLimitedPerDay(t *testing.T) {
	const perDay = 500
	script := `if header :matches "message-id" "<*.*@*" { }`
	for n := range sieve.MaxRedirects {
		script += fmt.Sprintf(`redirect "${1}-%d@other.example";`, n)
	}
	w := newWorld(t, script)
	w.s.Advance(time.Until(time.Now().Truncate(24*time.Hour).Add(25*time.Hour)) + time.Since(w.s.Now())) // far from midnight
	for n := range perDay/sieve.MaxRedirects + 1 {
		w.deliver(fmt.Sprint(n, ".a"))
	}
	w.want("INBOX", perDay)
	w.deliver("0.b")
	w.want("INBOX", perDay+sieve.MaxRedirects)
}

func TestScriptRunsForEachAddress(t *testing.T) {
	for action, want := range map[string]struct {
		places string
		queued int
	}{
		`discard;`:                       {"INBOX", 0},
		`reject "no";`:                   {"INBOX", 0},
		`keep;`:                          {"INBOX", 0},
		`fileinto "Trash";`:              {"INBOX Trash", 0},
		`redirect "carl@other.example";`: {"INBOX", 1},
	} {
		w := newWorld(t, `if duplicate { stop; } if envelope :localpart "to" "old" {`+action+`}`)
		f := w.filter(mail("1"))
		f.To, f.Others, f.MayReject = "old@example.org", []string{"anna@example.org"}, true
		testkit.NoError(t, w.try(f))
		w.want(want.places, want.queued)
	}
}

func TestReplyThatCannotBeSignedKeeps(t *testing.T) {
	w := newWorld(t, `vacation "away";`)
	w.keys.Err = errors.New("damaged key")
	w.deliver("1")
	w.want("INBOX+$SieveFailed INBOX", 0)
}

func TestNewScriptAppliesOnLaggingNode(t *testing.T) {
	w := newWorld(t, "")
	w.before(func() { w.activate(`fileinto "Trash";`) })
	w.deliver("1")
	w.before(func() { w.activate(`reject "no";`) })
	f := w.filter(mail("2"))
	f.MayReject = true
	if r, ok := errors.AsType[*delivery.Rejection](w.try(f)); !ok || r.Reason != "no" {
		t.Fatal(r)
	}
	w.want("Trash", 0)
}

func TestScriptsThatKeepChangingLoseNoMail(t *testing.T) {
	w := newWorld(t, "keep;")
	var change func()
	change = func() { w.put("other", "keep;"); w.before(change) }
	w.before(change)
	w.deliver("1")
	w.group().Before(nil)
	w.want("INBOX", 0)
}

func TestMemoryExpiresAndIsPurged(t *testing.T) {
	w := newWorld(t, `vacation :days 1 "away"; if duplicate :seconds 60 { discard; }`)
	w.deliver("1", "1", "2")
	w.want("INBOX INBOX", 1)
	w.s.Advance(2 * time.Minute)
	w.deliver("1")
	w.want("INBOX INBOX INBOX", 1)
	w.s.Advance(24 * time.Hour)
	w.deliver("3")
	w.want("INBOX INBOX INBOX INBOX", 2)

	m, _ := w.s.MailState(w.a.Group())
	purge := func() {
		t.Helper()
		for _, want := range []bool{true, false} {
			r := m.Read()
			needs, err := r.NeedsPurge()
			if testkit.NoError(t, errors.Join(err, r.Close())); needs != want {
				t.Fatalf("NeedsPurge is %v", needs)
			}
			for w.s.Commit.NewDriver().Step(ctx) {
			}
		}
		w.s.Check()
	}
	purge()
	w.deliver("3")
	w.want("INBOX INBOX INBOX INBOX", 2)
	testkit.NoError(t, w.s.Commit.CloseAccount(ctx, w.a.ID()))
	purge()
}

func TestErrorKeepsAndNotifiesOnceADay(t *testing.T) {
	w := newWorld(t, `redirect "carl@other.example"; if duplicate { stop; }`+"\n"+`fileinto "gone";`)
	w.deliver("1", "1")
	w.want("INBOX+$SieveFailed INBOX INBOX+$SieveFailed", 0)
	if _, texts := w.stored(); !strings.Contains(texts[1], `line 2: the mailbox "gone" does not exist`) {
		t.Fatal(texts[1])
	}
	w.s.Advance(25 * time.Hour)
	w.activate("nonsense")
	w.deliver("2")
	w.want("INBOX+$SieveFailed INBOX INBOX+$SieveFailed INBOX+$SieveFailed INBOX", 0)
}

func TestRejectWithoutDialogueIsJunk(t *testing.T) {
	w := newWorld(t, "reject \"nej,\ntack å\";")
	if r := w.filter(mail("1")).Rejects(ctx, w.a.ID()); r == nil || r.Reason != "nej, tack ?" {
		t.Fatal(r)
	}
	w.deliver("1")
	w.want("Junk", 0)
}

func TestRedirectThatCannotLeaveKeeps(t *testing.T) {
	w := newWorld(t, `redirect "carl@other.example";`)
	w.setLimits(commit.SendLimits{Entries: 1})
	w.deliver("1")
	if w.want("", 1); !w.queue()[0].Sole {
		t.Fatal("a failure would lose the message")
	}
	w.deliver("2") // the queue is full
	w.want("INBOX", 1)
	w.setLimits(commit.SendLimits{Entries: 0})
	testkit.NoError(t, w.try(w.filter("X-Loop: "+w.readLoopMark()+"\r\n"+mail("3"))))
	junk := w.filter(mail("4"))
	junk.Junk, junk.Mailbox = true, "Junk"
	testkit.NoError(t, w.try(junk))
	w.want("INBOX INBOX Junk", 1)
	impostor := w.filter(mail("5"))
	impostor.Message.Impostor = true
	testkit.NoError(t, w.try(impostor))
	w.want("INBOX INBOX INBOX Junk", 1)
}

func TestScriptSeesVerdictAndOverridesIt(t *testing.T) {
	w := newWorld(t, `if header "X-Spam" "yes" { fileinto "INBOX"; }`)
	f := w.filter(mail("1"))
	f.Junk, f.Mailbox, f.Prefix = true, "Junk", []byte("X-Spam: yes\r\n")
	testkit.NoError(t, w.try(f))
	w.want("INBOX", 0)
}

func TestDeletedMailboxesFallBackToOneCopy(t *testing.T) {
	w := newWorld(t, `fileinto "Trash"; fileinto "Sent";`)
	w.before(func() {
		testkit.NoError(t, errors.Join(w.s.Commit.Delete(ctx, w.a, "Trash"), w.s.Commit.Delete(ctx, w.a, "Sent")))
	})
	w.deliver("1")
	w.want("INBOX", 0)
}

func TestRepliesAreLimitedPerDay(t *testing.T) {
	const perDay = 500
	w := newWorld(t, `vacation :seconds 0 "away"; discard;`)
	w.s.Advance(time.Until(time.Now().Truncate(24*time.Hour).Add(25*time.Hour)) + time.Since(w.s.Now())) // far from midnight
	w.deliver(slices.Repeat([]string{"1"}, perDay+1)...)
	w.want("", perDay)
}

var fillMemory = flag.Bool("fill-memory", false, "run the test that makes an account remember 50,000 ids")

func TestFullMemoryLeavesRoomForVacation(t *testing.T) {
	if !*fillMemory {
		t.Skip("needs -fill-memory; see .ci/long mail")
	}
	const keys, perRun = 50_000, sieve.MaxDuplicates
	script := `if header :matches "message-id" "*" { }`
	for n := range perRun {
		script += fmt.Sprintf(`if duplicate :uniqueid "${1}%d" { }`, n)
	}
	w := newWorld(t, script+"discard;")
	for n := range keys/perRun + 1 {
		w.deliver(fmt.Sprint(n))
	}
	w.activate(`vacation "away"; if duplicate { discard; }`)
	w.deliver("new", "new")
	w.want("INBOX INBOX", 1)
}

func TestRedirectSignsSubmittedMail(t *testing.T) {
	w := newWorld(t, `redirect "carl@other.example";`)
	f := w.filter("From: bo@example.org\r\n\r\ntext\r\n")
	f.Message.Unsigned = true
	testkit.NoError(t, w.try(f))
	if text := w.read(w.queue()[0].Open(ctx)); !strings.Contains(signtest.ShortenSignatures(text), "\r\nDKIM-Signature: d=example.org\r\nFrom:") {
		t.Fatal(text)
	}
}

// Replies to forged senders fail, and must not end the account's redirects.
func TestFailedRepliesDoNotEndForwarding(t *testing.T) {
	w := newWorld(t, `vacation :seconds 0 "away"; discard;`)
	w.deliver(slices.Repeat([]string{"1"}, 12)...)
	for _, e := range w.queue() {
		attempt, _, err := w.s.Commit.Begin(ctx, w.a.Group(), e.ID, cluster.NodeID{1}, time.Minute)
		testkit.NoError(t, err)
		_, err = w.s.Commit.Finish(ctx, commit.NewOp(), e, &commit.Finished{Attempt: attempt, Results: []commit.RecipientResult{{Status: mailstore.Failed}}})
		testkit.NoError(t, err)
	}
	if s, err := w.a.Sending(w.s.Now()); err != nil || s.ForwardingOff || s.Recipients > 0 {
		t.Fatal(s, err)
	}
}

// A handoff cannot run the script again, so apply must not refuse it.
func TestHandoff(t *testing.T) {
	w := newWorld(t, `if not duplicate { addheader "X-Edit" "1"; fileinto "Trash"; redirect "carl@other.example"; vacation "away"; }`)
	other := w.a
	for n := 0; other.Group() == w.a.Group(); n++ {
		other = w.s.Account(fmt.Sprintf("u%d@example.org", n), "secret")
	}
	w.group().Unavailable(true)
	testkit.NoError(t, w.try(w.filter(mail("1")), commit.Recipient{Account: other.ID()}))
	w.group().Unavailable(false)
	w.activate("discard;")
	w.s.Commit.NewDriver().Step(ctx)
	w.want("Trash", 1)
}

func BenchmarkDeliver(b *testing.B) {
	rules := strings.Repeat(`if anyof(address :domain "from" "x.example", header :contains "subject" "sale") { fileinto "Trash"; stop; }`, 10)
	for _, name := range []string{"no-filter", "no-script", "ten-rules"} {
		b.Run(name, func(b *testing.B) {
			s := storetest.New(b)
			a, runner := s.Account("anna@example.org", "secret"), delivery.New(delivery.Config{Lookup: s.Lookup})
			m, err := ingest.Message([]byte(mail("1")))
			if name == "ten-rules" {
				err = errors.Join(err, s.Commit.PutScript(ctx, a, "s", []byte(`require "fileinto";`+rules)), s.Commit.ActivateScript(ctx, a, "s"))
			}
			for b.Loop() && err == nil {
				to := []commit.Recipient{{Account: a.ID()}}
				if name != "no-filter" {
					to[0].Filter = &delivery.Filter{Runner: runner, Message: &delivery.Message{Message: &m}}
				}
				err = s.Commit.Deliver(ctx, commit.NewOp(), &m, to)[0]
			}
			testkit.NoError(b, err)
		})
	}
}

func (w *world) readLoopMark() string {
	mark, err := w.a.LoopMark(w.a.Address())
	testkit.NoError(w, err)
	return mark
}

// An app password may have stored the script, and clients would put their sent mail there.
func TestFilterSharesNoMailboxWithSpecialUse(t *testing.T) {
	w := newWorld(t, `fileinto :create :specialuse "\\Sent" "Team/s"; fileinto :create "Team/plain";`)
	bo := w.s.AddAccount("bo@example.org", "secret")
	team, err := w.s.Commit.Create(ctx, w.a, "Team", 0)
	testkit.NoError(t, err)
	testkit.NoError(t, w.s.Commit.SetACL(ctx, w.a, team, bo, commit.Set, mailstore.RightRead))
	testkit.NoError(t, w.s.Commit.Delete(ctx, w.a, "Sent"))
	w.deliver("1")
	w.want("Team/plain Team/s", 0)
	shared, err := w.a.As(bo).Granted()
	if err != nil || len(shared) != 2 || shared[1].Name != "Team/plain" {
		t.Errorf("shared are %v, %v", shared, err)
	}
}
