package sweep

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// storeMail delivers a message of about the given size to a folder of Anna.
func (s *shop) storeMail(folder string, size int) {
	s.Helper()
	m, err := ingest.Message([]byte("Subject: " + rand.Text() + "\r\n\r\n" + strings.Repeat("x", size) + "\r\n"))
	s.Is(err, nil)
	s.Is(s.Commit.Deliver(s.ctx, commit.NewOp(), &m, []commit.Recipient{{Account: s.Anna, Mailbox: folder}})[0], nil)
}

func (s *shop) readFolder(name string) mailstore.Mailbox {
	s.Helper()
	box, err := s.Store.Open(s.Anna).Mailbox(name)
	s.Is(err, nil)
	return box
}

func (s *shop) emptyFolder(name string) {
	s.Helper()
	box := s.readFolder(name)
	s.Is(s.Commit.Remove(s.ctx, s.Store.Open(s.Anna), box.ID, []mailstore.Range{{First: 1, Last: box.UIDNext}}), nil)
}

// doChores runs a step three times.
func (s *shop) doChores(step job.Step) {
	s.Helper()
	for range 3 {
		s.Is(dropValue(step(s.ctx)), nil)
	}
}

func (s *shop) watchQuotas() {
	s.Helper()
	s.doChores(s.sweeper.WatchQuotas)
}

// redirectMail gives Anna a script that redirects all mail.
func (s *shop) redirectMail() {
	s.Helper()
	filter := userscript.Filter{Name: "main", Text: []byte(`redirect "anna@far.example";`), On: true}
	s.Is(dropValue(userscript.SetFilter(s.ctx, s.Commit, s.Store.Open(s.Anna), filter)), nil)
}

// readQueue returns the messages in Anna's queue, oldest first.
func (s *shop) readQueue() (texts []string) {
	s.Helper()
	s.Is(s.Lookup.Queue(s.ctx, lookup.QueueFilter{Account: s.Anna}, func(e *lookup.Entry) error {
		b, err := e.Open(s.ctx)
		s.Is(err, nil)
		texts = append(texts, s.readBody(b))
		return b.Close()
	}), nil)
	return texts
}

// fillQueue leaves no room in Anna's queue, not even in the reserve for warnings.
func (s *shop) fillQueue() {
	s.Helper()
	s.Notifier.Queue = queue.New(queue.Config{Limits: commit.SendLimits{Entries: 1}})
	out := &commit.Outgoing{Account: s.Anna, Envelope: mailstore.Envelope{From: anna, Report: true}, Cause: commit.CauseWarning}
	for n := range 101 {
		out.To = append(out.To, mailstore.Addressee{Address: fmt.Sprintf("x@far%d.example", n)})
	}
	m, err := ingest.Message([]byte("Subject: x\r\n\r\ntext\r\n"))
	s.Is(err, nil)
	_, _, err = s.Commit.Send(s.ctx, commit.NewOp(), &m, out, nil)
	s.Is(err, nil)
}

// emptyQueue drops the entries in Anna's queue, and returns their number.
func (s *shop) emptyQueue() int {
	s.Helper()
	_, dropped, err := s.Commit.ChangeQueue(s.ctx, commit.QueueDrop, lookup.QueueFilter{Account: s.Anna})
	s.Is(err, nil)
	return dropped
}

// newQuotaShop gives Anna a quota of 1,000,000 bytes.
func newQuotaShop(t *testing.T) *shop {
	s := newShop(t)
	s.Is(s.Commit.SetQuota(s.ctx, s.Anna, 1_000_000, 0), nil)
	return s
}

func (s *shop) expectNotices(n uint32) {
	s.Helper()
	if got := s.readFolder(lookup.Inbox).Exists; got != n {
		s.Fatalf("%d notices, want %d", got, n)
	}
}

func TestQuotaNotices(t *testing.T) {
	s := newQuotaShop(t)
	s.redirectMail()
	s.storeMail("Sent", 200_000)
	s.storeMail("Archive", 690_000)
	s.watchQuotas()
	s.expectNotices(0)

	for range 3 {
		s.storeMail("Junk", 20_000)
		s.watchQuotas()
		s.expectNotices(1)
	}
	for range 3 {
		s.storeMail("Junk", 60_000)
		s.watchQuotas()
		s.expectNotices(2)
	}
	// Little room is no reason to say it all again.
	s.emptyFolder("Junk")
	s.watchQuotas()
	s.storeMail("Junk", 120_000)
	s.watchQuotas()
	s.expectNotices(2)

	s.emptyFolder("Archive")
	s.watchQuotas()
	s.storeMail("Archive", 700_000)
	s.watchQuotas()
	s.expectNotices(3)

	for i, subject := range []string{"is nearly full", "is full", "is full"} {
		text := s.readQueue()[i]
		places := []int{strings.Index(text, subject), strings.Index(text, "- Archive: 6"), strings.Index(text, "- Sent: 195 KiB")}
		if places[0] < 0 || !slices.IsSorted(places) || strings.Contains(text, "- Drafts") {
			t.Errorf("notice %d:\n%s", i, text)
		}
	}
}

// A user who frees a little space may have months until the account is full again.
func TestQuotaNoticeWhenFullAgainLater(t *testing.T) {
	s := newQuotaShop(t)
	s.storeMail("Archive", 940_000)
	s.storeMail("Junk", 60_000)
	s.watchQuotas()
	s.pass(30 * day)
	s.watchQuotas()
	s.expectNotices(1)

	s.emptyFolder("Junk")
	s.watchQuotas()
	s.expectNotices(1)
	s.storeMail("Junk", 60_000)
	s.watchQuotas()
	s.expectNotices(2)
}

// One large message must not use up the notice that all mail has stopped.
func TestQuotaNoticeWhenFullLongAfterDeferral(t *testing.T) {
	s := newQuotaShop(t)
	s.storeMail("Archive", 910_000)
	for range 3 {
		s.sweeper.NoteOverQuota(s.Anna)
		s.doChores(s.sweeper.AnnounceDeferrals)
		s.pass(2 * day)
	}
	s.expectNotices(1)
	s.storeMail("Archive", 90_000)
	s.watchQuotas()
	s.expectNotices(2)
}

func TestQuotaNoticeAfterLowerQuota(t *testing.T) {
	s := newQuotaShop(t)
	s.storeMail("Archive", 100)
	s.storeMail("Archive", 100)
	s.Is(s.Commit.SetQuota(s.ctx, s.Anna, 0, 2), nil)
	s.watchQuotas()
	s.expectNotices(1)
}

// A sender that declares the size of its message is deferred before the account is full.
func TestQuotaNoticeAfterDeferral(t *testing.T) {
	s := newQuotaShop(t)
	s.redirectMail()
	for notices, size := range []int{500_000, 420_000} {
		s.storeMail("Archive", size)
		for range 3 {
			s.sweeper.NoteOverQuota(s.Anna)
			s.doChores(s.sweeper.AnnounceDeferrals)
			s.watchQuotas()
		}
		s.expectNotices(uint32(notices + 1))
	}
	relayed := s.readQueue()
	if !strings.Contains(relayed[0], "no room for a large message") || !strings.Contains(relayed[1], "is full") {
		t.Errorf("the notices: %q", relayed)
	}
}

func TestQuotaNoticeComesOnce(t *testing.T) {
	s := newQuotaShop(t)
	s.storeMail("Archive", 1_000_000)
	s.FailOnce(1) // the mail is stored, but the record is not
	s.Is(s.sweeper.announceQuota(s.ctx, s.Anna, false), cluster.ErrUnavailable)
	errs := make([]error, 6)
	var nodes sync.WaitGroup
	for i := range errs {
		nodes.Go(func() { errs[i] = s.sweeper.announceQuota(s.ctx, s.Anna, i%2 == 0) })
	}
	nodes.Wait()
	s.Is(errors.Join(errs...), nil)
	s.expectNotices(1)
}

func TestQuotaNoticesAreBounded(t *testing.T) {
	s := newQuotaShop(t)
	for range maxQuotaNotices + 2 {
		s.emptyFolder("Archive")
		s.watchQuotas()
		s.storeMail("Archive", 1_000_000)
		s.watchQuotas()
	}
	s.expectNotices(maxQuotaNotices)
	s.pass(quotaPeriod)
	s.watchQuotas()
	s.expectNotices(maxQuotaNotices + 1)
}

func TestQuotaNoticeIgnoresShortPeak(t *testing.T) {
	s := newQuotaShop(t)
	s.storeMail("Trash", 1_000_000)
	s.Is(dropValue(s.sweeper.WatchQuotas(s.ctx)), nil)
	s.emptyFolder("Trash")
	s.watchQuotas()
	s.expectNotices(0)
}

func TestQuotaNoticeNeedsNoQueue(t *testing.T) {
	s := newQuotaShop(t)
	s.redirectMail()
	s.fillQueue()
	s.storeMail("Archive", 1_000_000)
	s.watchQuotas()
	s.expectNotices(1)
}

// A notice would take a UID that the import needs.
func TestQuotaNoticeWaitsForImport(t *testing.T) {
	s := newQuotaShop(t)
	s.Is(s.Commit.BeginImport(s.ctx, s.Store.Open(s.Anna), "old server", false), nil)
	s.storeMail("Archive", 950_000)
	s.watchQuotas()
	s.expectNotices(0)
	s.storeMail(lookup.Inbox, 100)
	s.watchQuotas()
	s.expectNotices(2)
}

func TestQuotaAndFolderRecordBytes(t *testing.T) {
	at := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	var notices quotaNotices
	notices.recordUse(at, 0.95, false)
	folders := lookup.FolderSettings{
		Junk:        lookup.Expiry{After: new(time.Second), Known: time.Second, Since: at, Incarnation: "a", Interrupted: true, Notices: 1},
		JunkInInbox: true,
	}
	got, err := json.Marshal([]any{notices, folders, lookup.Plan{ExpireTrash: 1, ExpireJunk: 2}})
	want := fmt.Sprintf(`[{"levels":[{"use":0.95},{"count":1,"use":0.95},{}],"mails":1,"since":%[1]q},`+
		`{"junk":{"after":1000000000,"known":1000000000,"since":%[1]q,"incarnation":"a","interrupted":true,"notices":1},`+
		`"junk_in_inbox":true},{"expire_trash":1,"expire_junk":2}]`, at.Format(time.RFC3339))
	if err != nil || string(got) != want {
		t.Errorf("got %s, error %v", got, err)
	}
}

func TestQuotaNoticeWarnsMemberOfGroup(t *testing.T) {
	s := newShop(t)
	for address, member := range map[string]mailstore.AccountID{"team@example.org": s.Anna, "other@example.org": s.Bo} {
		s.Is(s.Commit.ChangeGroup(s.ctx, address, func(g *lookup.GroupAddress) error {
			*g = lookup.GroupAddress{Address: address, Members: []mailstore.AccountID{member}}
			return nil
		}), nil)
	}
	text, err := s.sweeper.composeQuotaNotice(s.Store.Open(s.Anna), lookup.Quota{UsedBytes: 1, LimitBytes: 1}, levelFull)
	s.Is(err, nil)
	if !strings.Contains(text, "team@example.org") || strings.Contains(text, "other@") {
		t.Error(text)
	}
}
