package sweep

import (
	"archive/zip"
	"bytes"
	"io"
	"io/fs"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// newPreservingShop returns a shop with an audit log, in which Anna's account is preserved for 30 days.
func newPreservingShop(t *testing.T) *shop {
	s := newShop(t)
	s.Directory.Audit = s.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: s.Store.Ring})
	s.preserveAnna(30 * day)
	return s
}

func (s *shop) preserveAnna(fromNow time.Duration) {
	s.Helper()
	ctx, _ := s.Directory.Audit.Begin(s.ctx, audit.WithChange, audit.Event{Verb: "account preserve"})
	s.Is(dropValue(s.Preservations.PreserveAccount(ctx, anna, s.formatDate(fromNow), "order 17")), nil)
}

// deleteWithFolder stores a message in a new folder of Anna's, and deletes that.
func (s *shop) deleteWithFolder(text string) {
	s.Helper()
	a := s.Store.Open(s.Anna)
	box, err := s.Commit.Create(s.ctx, a, "Secret", 0)
	s.Is(err, nil)
	m, err := ingest.Message([]byte("From: cleo@example.net\r\nSubject: a subject\r\n\r\n" + text + "\r\n"))
	s.Is(err, nil)
	s.Is(dropValue(s.Commit.Append(s.ctx, a, box, []commit.AppendMessage{{Message: m}}, 0)), nil)
	s.Is(s.Commit.Delete(s.ctx, a, "Secret"), nil)
}

// exportAnna returns the names and texts of the files of the operator's export.
func (s *shop) exportAnna(limit export.Limit) string {
	s.Helper()
	var all strings.Builder
	inv, err := export.TakeInventory(s.Store.Open(s.Anna), limit)
	s.Is(err, nil)
	_, err = s.newExporter().WriteData(s.ctx, inv, func(name string) (io.Writer, error) {
		all.WriteString(name + "\n")
		return &all, nil
	})
	s.Is(err, nil)
	return all.String()
}

// downloadAnna returns the names and texts of the files of the user's download.
func (s *shop) downloadAnna() string {
	s.Helper()
	var archive bytes.Buffer
	s.Is(s.newExporter().WriteArchive(s.ctx, s.Store.Open(s.Anna), &archive), nil)
	z, err := zip.NewReader(bytes.NewReader(archive.Bytes()), int64(archive.Len()))
	s.Is(err, nil)
	var all strings.Builder
	for _, f := range z.File {
		text, err := fs.ReadFile(z, f.Name)
		s.Is(err, nil)
		all.WriteString(f.Name + "\n" + string(text))
	}
	return all.String()
}

func (s *shop) expectTexts(all string, want bool, texts ...string) {
	s.Helper()
	for _, text := range texts {
		if strings.Contains(all, text) != want {
			s.Errorf("the files have %q: %v, want %v", text, !want, want)
		}
	}
}

// expectNoDeadRows runs the driver, and checks that Anna's mail group then keeps nothing that is deleted.
func (s *shop) expectNoDeadRows() {
	s.Helper()
	driver := s.Commit.NewDriver()
	for more := true; more; {
		more = driver.Step(s.ctx)
	}
	m, _ := s.Store.MailState(s.ReadInfo(s.Anna).Group)
	r := m.Read()
	defer func() { s.Is(r.Close(), nil) }()
	needsPurge, err := r.NeedsPurge()
	s.Is(err, nil)
	rows, err := r.Preservations()
	s.Is(err, nil)
	if needsPurge || len(rows) > 0 {
		s.Errorf("the group needs a purge: %v, and has the preservations %v", needsPurge, rows)
	}
}

func TestPreservedUserPurgesAndCloses(t *testing.T) {
	s := newPreservingShop(t)
	s.deleteWithFolder("without undelete")
	s.Is(s.Mailboxes.SetUndeleteTime(s.ctx, s.Store.Open(s.Anna), new(day)), nil)
	s.deleteWithFolder("purged mail")
	s.Is(s.Commit.PurgeDeleted(s.ctx, s.Store.Open(s.Anna)), nil)
	s.deleteWithFolder("expired mail")
	s.pass(2 * day)
	all := []string{"without undelete", "purged mail", "expired mail"}
	s.expectTexts(s.exportAnna(export.Limit{}), true, append(all, "preserved/mail/Secret-7.mbox", "order 17")...)
	s.expectTexts(s.downloadAnna(), false, append(all, "reserv", "order 17", "Secret")...)
	metadata := s.exportAnna(s.parseLimit("", true))
	s.expectTexts(metadata, true, "preserved/messages.json", "cleo@example.net")
	s.expectTexts(metadata, false, append(all, "a subject")...)

	s.Is(dropValue(s.Closures.CloseOwnAccount(s.ctx, s.Anna)), nil)
	s.pass(0)
	s.Is(dropValue(s.Lookup.Login(s.ctx, anna)), mailstore.ErrSuspended)
	s.Is(dropValue(s.Closures.EraseAccount(s.ctx, anna)), mailstore.ErrNotPermitted)
	s.Is(s.Commit.CloseAccount(s.ctx, s.Anna), mailstore.ErrNotPermitted)
	s.pass(8 * day)
	s.expectErased(false)
	s.Is(dropValue(s.Lookup.Login(s.ctx, anna)), mailstore.ErrNoAccount)
	s.Is(dropValue(s.Directory.Resolve(provision.ForToken(s.ctx, nil), anna)), mailstore.ErrNoAddress)
	s.expectSummary("accounts that are preserved: 1", "")
	s.expectTexts(s.exportAnna(export.Limit{}), true, all...)

	s.pass(20 * day) // the last day
	s.expectErased(false)
	s.pass(day)
	s.expectErased(true)
	s.expectNoDeadRows()
	s.expectSummary("", "")
}

func TestPreservationKeepsMailThatIsHiddenAlready(t *testing.T) {
	s := newPreservingShop(t)
	s.Is(s.Preservations.EndPreservation(s.ctx, anna, "a mistake"), nil)
	s.Is(s.Mailboxes.SetUndeleteTime(s.ctx, s.Store.Open(s.Anna), new(day)), nil)
	s.deleteWithFolder("hidden before")
	s.preserveAnna(5 * day)
	s.pass(3 * day)
	s.expectTexts(s.exportAnna(export.Limit{}), true, "hidden before")
	s.pass(3 * day)
	s.expectNoDeadRows()
	s.expectTexts(s.exportAnna(export.Limit{}), false, "hidden before", "preserved/")
}

// A payment must not bring back an account that its user believes to be erased.
func TestConcealedAccountTakesNoPayment(t *testing.T) {
	s := newPreservingShop(t)
	s.closeUnpaid()
	s.pass(8 * day)
	s.expectErased(false)
	pay := func(b *provision.Booking) error {
		return b.CorrectTerms(provision.TermsChange{PaidUntil: s.formatDate(30 * day)})
	}
	s.Is(dropValue(s.Terms.ChangeLedger(s.ctx, s.Anna, pay)), mailstore.ErrNoAccount)
	s.Is(dropValue(s.Plans.DescribeDuePayment(s.ctx, s.Anna)), provision.ErrNotPayable)
}

func TestPreservationOutlastsPause(t *testing.T) {
	s := newPreservingShop(t)
	s.deleteWithFolder("kept")
	s.Is(s.Closures.PauseErasure(s.ctx), nil)
	s.pass(40 * day)
	s.expectTexts(s.exportAnna(export.Limit{}), true, "preserved/mail")
	s.Is(s.Closures.ResumeErasure(s.ctx), nil)
	s.pass(0)
	s.expectNoDeadRows()
}

// A pause holds a preservation beyond its date, and the user must not learn of it meanwhile.
func TestWithholdingLastsAsLongAsThePreservation(t *testing.T) {
	s := newPreservingShop(t)
	s.Is(s.Closures.PauseErasure(s.ctx), nil)
	s.pass(40 * day)
	s.expectTexts(s.downloadAnna(), false, "order 17")
	s.preserveAnna(10 * day)
	s.expectTexts(s.downloadAnna(), false, "order 17")
	s.Is(s.Closures.ResumeErasure(s.ctx), nil)
	s.pass(11 * day)
	s.expectTexts(s.downloadAnna(), true, "order 17")
}

func TestWithholdingCanEndBeforeThePreservation(t *testing.T) {
	s := newPreservingShop(t)
	s.Is(s.Preservations.WithholdRecords(s.ctx, anna, "", s.formatDate(day)), nil)
	s.pass(2 * day)
	s.expectTexts(s.downloadAnna(), true, "order 17")
}

// The operator must know that a reopening would reveal the preservation.
func TestOperatorSeesThatAccountLooksErased(t *testing.T) {
	s := newPreservingShop(t)
	s.Is(dropValue(s.Closures.CloseOwnAccount(s.ctx, s.Anna)), nil)
	s.pass(0)
	for _, looksErased := range []bool{false, true} {
		orders, err := s.Preservations.DescribeOrders(s.ctx, s.Store.Open(s.Anna))
		s.Is(err, nil)
		s.expectTexts(orders.Obstacle, looksErased, "looks erased")
		s.pass(8 * day)
	}
}

func TestPreservationRefusesWhatWouldVoidIt(t *testing.T) {
	s := newPreservingShop(t)
	s.Is(dropValue(s.Preservations.PreserveAccount(s.ctx, anna, s.formatDate(29*day), "another")), mailstore.ErrNotPermitted)
	s.Is(dropValue(s.Preservations.PreserveAccount(s.ctx, bo, s.formatDate(-day), "too late")), mailstore.ErrBadName)
	s.Is(dropValue(s.Preservations.PreserveAccount(s.ctx, bo, s.formatDate(day), " ")), mailstore.ErrBadName)
	_, _, err := s.Accounts.LockAccount(s.ctx, anna, []byte("secret"))
	s.Is(err, mailstore.ErrNotPermitted)
}

// If the mail group has missed the preservation, the next leader's driver copies it.
func TestDriverCopiesPreservation(t *testing.T) {
	testkit.MarkSlow(t)
	s := newShop(t)
	group := s.Store.Solo(s.ReadInfo(s.Anna).Group)
	group.Unavailable(true)
	s.Is(dropValue(s.Preservations.PreserveAccount(s.ctx, anna, s.formatDate(day), "order 17")), cluster.ErrUnavailable)
	group.Unavailable(false)
	s.Commit.NewDriver().Step(s.ctx)
	preserved, err := s.Store.Open(s.Anna).ReadPreserved()
	if err != nil || !preserved.Active {
		t.Errorf("the mail group has %+v; error %v", preserved, err)
	}
}

func TestStatusWarnsOfMuchPreservedMail(t *testing.T) {
	s := newPreservingShop(t)
	s.Is(s.Commit.SetQuota(s.ctx, s.Anna, 1000, 0), nil)
	s.expectSummary("accounts that are preserved: 1", "")
	for range 4 {
		s.deleteWithFolder(strings.Repeat("x", 600))
	}
	s.Is(s.Commit.FinishPurges(s.ctx, s.Store.Open(s.Anna)), nil)
	s.expectSummary("accounts that are preserved: 1", "far beyond the quota")
}

func TestStatusWarnsBeforePreservationEnds(t *testing.T) {
	const note = "accounts that are preserved: 1"
	s := newShop(t)
	s.Directory.Audit = s.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: s.Store.Ring})
	s.preserveAnna(0)
	s.expectSummary(note, "") // it keeps nothing
	s.deleteWithFolder("evidence")
	s.Is(s.Commit.FinishPurges(s.ctx, s.Store.Open(s.Anna)), nil)
	s.expectSummary(note, "a preservation ends after "+s.formatDate(0))
	s.preserveAnna(7 * day)
	s.expectSummary(note, "")
	s.pass(day)
	s.expectSummary(note, "a preservation ends after "+s.formatDate(6*day))
}

func TestWithheldRecordsAppearAfterTheDate(t *testing.T) {
	s := newShop(t)
	s.Directory.Audit = s.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: s.Store.Ring})
	record := func(verb, detail string) {
		s.Is(s.Directory.Audit.Write(s.ctx, audit.Event{Verb: verb, Detail: detail, Account: s.Anna}), nil)
	}
	firstDay := s.formatDate(0)
	record("trace", "for support")
	s.pass(3 * day)
	record("trace", "just before")
	s.Is(s.Preservations.WithholdRecords(s.ctx, anna, "", s.formatDate(5*day)), nil)
	record("account export", "for the court")
	record("account set", "an upgrade")
	record("account share", "list")
	s.expectTexts(s.downloadAnna(), false, "account share")
	s.expectTexts(s.downloadAnna(), true, "for support", "an upgrade")
	s.expectTexts(s.downloadAnna(), false, "just before", "for the court")
	s.expectTexts(s.exportAnna(export.Limit{}), true, "just before", "for the court")

	s.Is(s.Preservations.WithholdRecords(s.ctx, anna, firstDay, s.formatDate(5*day)), nil)
	s.pass(5 * day)
	s.expectTexts(s.downloadAnna(), false, "for support", "for the court")
	s.pass(day)
	s.expectTexts(s.downloadAnna(), true, "for support", "just before", "for the court")
}

func TestPreservedLoginsEndWithThePreservation(t *testing.T) {
	s := newPreservingShop(t)
	s.Is(commit.ChangeAccountRecord(s.ctx, s.Commit, s.Anna, lookup.RecordPreservedLogins, func(logins *[]map[string]any) error {
		*logins = []map[string]any{{"remote": "192.0.2.7", "time": s.Store.Now()}}
		return nil
	}), nil)
	s.pass(day)
	s.expectTexts(s.exportAnna(export.Limit{}), true, "192.0.2.7")
	s.expectTexts(s.exportAnna(s.parseLimit(s.formatDate(0), false)), false, "192.0.2.7")
	s.pass(30 * day)
	logins, _, err := lookup.ReadAccountRecord[[]map[string]any](s.Store.Open(s.Anna), lookup.RecordPreservedLogins)
	if err != nil || len(logins) > 0 {
		t.Errorf("the logins %v remain; error %v", logins, err)
	}
}

func (s *shop) newExporter() *export.Exporter {
	return export.New(s.Rules, access.New(s.Rules, nil), nil)
}

func (s *shop) parseLimit(since string, metadataOnly bool) export.Limit {
	s.Helper()
	limit, err := export.ParseLimit(since, "", metadataOnly)
	s.Is(err, nil)
	return limit
}
