package export

import (
	"archive/zip"
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (f *exportFixture) findMailbox(name string) mailstore.MailboxID {
	box, err := f.account.Mailbox(name)
	testkit.NoError(f.t, err)
	return box.ID
}

func (f *exportFixture) moveAll(from, to string) {
	all := []mailstore.Range{{First: 1, Last: math.MaxUint32}}
	_, err := f.service.Commit.Copy(f.t.Context(), f.account, f.findMailbox(from), all, f.findMailbox(to), true)
	testkit.NoError(f.t, err)
}

// destroyMailbox deletes a mailbox beyond undelete, and with it all recoverable mail.
func (f *exportFixture) destroyMailbox(name string) {
	ctx := f.t.Context()
	testkit.NoError(f.t, f.service.Mailboxes.SetUndeleteTime(ctx, f.account, new(time.Duration(0))))
	testkit.NoError(f.t, f.service.Commit.Delete(ctx, f.account, name))
	testkit.NoError(f.t, f.service.Commit.FinishPurges(ctx, f.account))
}

func (f *exportFixture) preserveAccount() {
	until := time.Now().AddDate(0, 1, 0).Format(time.DateOnly)
	_, err := f.service.Preservations.PreserveAccount(f.t.Context(), f.account.Address(), until, "order 17")
	testkit.NoError(f.t, err)
}

// downloadDuring calls change while a download writes Junk, which comes after Archive and before Kept.
// It returns how many messages of fillMailbox each file has.
func (f *exportFixture) downloadDuring(change func()) map[string]int {
	noise := make([]byte, 4*archiveBuffer)
	rand.Read(noise)
	m, err := ingest.Message(fmt.Appendf(nil, "Subject: large\r\n\r\n%x\r\n", noise))
	testkit.NoError(f.t, err)
	_, err = f.service.Commit.Append(f.t.Context(), f.account, f.findMailbox("Junk"), []commit.AppendMessage{{Message: m}}, 0)
	testkit.NoError(f.t, err)

	var archive bytes.Buffer
	hook := hookedWriter(func() {
		if archive.Len() == 0 {
			change()
		}
	})
	testkit.NoError(f.t, f.service.WriteArchive(f.t.Context(), f.account, io.MultiWriter(hook, &archive)))
	z, err := zip.NewReader(bytes.NewReader(archive.Bytes()), int64(archive.Len()))
	testkit.NoError(f.t, err)
	counts := map[string]int{}
	for _, file := range z.File {
		text, err := fs.ReadFile(z, file.Name)
		testkit.NoError(f.t, err)
		if n := bytes.Count(text, []byte("From: sender")); n > 0 {
			counts[file.Name] = n
		}
	}
	return counts
}

// exportDuring runs the operator's WriteData, and calls change before each file. It returns all texts.
func (f *exportFixture) exportDuring(limit Limit, change func(file string)) (string, error) {
	inv, err := TakeInventory(f.account, limit)
	testkit.NoError(f.t, err)
	var all strings.Builder
	_, err = f.service.WriteData(f.t.Context(), inv, func(name string) (io.Writer, error) {
		change(name)
		return &all, nil
	})
	return all.String(), err
}

// harmlessChanges destroy no message, so they must not change a running export.
var harmlessChanges = map[string]func(*exportFixture){
	"move back":    func(f *exportFixture) { f.moveAll("Kept", "Archive") },
	"move forward": func(f *exportFixture) { f.moveAll("Early", "Trash") },
	"move twice, to a new mailbox": func(f *exportFixture) {
		f.fillMailbox("New")
		f.moveAll("Kept", "Sent")
		f.moveAll("Sent", "New")
	},
	"rename": func(f *exportFixture) {
		testkit.NoError(f.t, f.service.Commit.Rename(f.t.Context(), f.account, "Kept", "A"))
	},
	"delete": func(f *exportFixture) {
		testkit.NoError(f.t, f.service.Commit.Delete(f.t.Context(), f.account, "Kept"))
	},
	"undelete": func(f *exportFixture) {
		all, err := f.account.ListDeletions()
		testkit.NoError(f.t, err)
		_, err = f.service.Commit.Undelete(f.t.Context(), f.account, all)
		testkit.NoError(f.t, err)
	},
}

func TestChangesDuringDownload(t *testing.T) {
	want := map[string]int{"mail/Early.mbox": 4, "mail/Kept.mbox": 4, "deleted/Gone.mbox": 4}
	for name, change := range harmlessChanges {
		f := newExportFixture(t)
		f.fillMailbox("Early")
		if got := f.downloadDuring(func() { change(f) }); !maps.Equal(got, want) {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestChangesDuringExportOfMetadata(t *testing.T) {
	for name, change := range harmlessChanges {
		f := newExportFixture(t)
		f.fillMailbox("Early")
		f.preserveAccount()
		want := f.exportFiles("", "", true)[metadataFile].String()
		got, err := f.exportDuring(Limit{metadataOnly: true}, func(file string) {
			if file == metadataFile {
				change(f)
			}
		})
		if err != nil || !strings.Contains(got, want) {
			t.Errorf("%s changes the metadata: %v", name, err)
		}
	}
}

// The download of a preserved account must not differ, although the originals still exist (H32).
func TestMoveByUploadDuringDownload(t *testing.T) {
	for _, isPreserved := range []bool{false, true} {
		f := newExportFixture(t)
		f.fillMailbox("Early")
		if isPreserved {
			f.preserveAccount()
		}
		got := f.downloadDuring(func() {
			f.fillMailbox("Again")
			f.destroyMailbox("Kept")
		})
		if !maps.Equal(got, map[string]int{"mail/Early.mbox": 4, "arrived/1/Again.mbox": 4}) {
			t.Errorf("preserved %v: %v", isPreserved, got)
		}
	}
}

func TestEndlessMovesByUploadFail(t *testing.T) {
	f := newExportFixture(t)
	_, err := f.exportDuring(Limit{}, func(string) {
		f.destroyMailbox("Kept")
		f.fillMailbox("Kept")
	})
	if !errors.Is(err, errKeepsChanging) {
		t.Error(err)
	}
}

func TestSteadyArrivalsDoNotFail(t *testing.T) {
	f := newExportFixture(t)
	_, err := f.exportDuring(Limit{}, func(file string) {
		if file == "deleted/Gone.mbox" {
			f.destroyMailbox("Kept")
		}
		f.fillMailbox(rand.Text())
	})
	testkit.NoError(t, err)
}

func TestEndOfPreservationFailsExport(t *testing.T) {
	f := newExportFixture(t)
	f.preserveAccount()
	f.destroyMailbox("Kept")
	_, err := f.exportDuring(Limit{}, func(file string) {
		if file == "account.json" {
			testkit.NoError(t, f.service.Preservations.EndPreservation(t.Context(), f.account.Address(), "withdrawn"))
		}
	})
	if !errors.Is(err, errPreservationEnded) {
		t.Error(err)
	}
}

func TestInventoriesShareMemory(t *testing.T) {
	f := newExportFixture(t)
	pool := &f.service.archives
	var running []*download
	for i, most := range []int{inventoryPool / 2, inventoryPool / 4} {
		d, err := pool.beginArchive(mailstore.AccountID(i))
		testkit.NoError(t, err)
		running = append(running, d)
		for range 1 + most/inventoryStep {
			testkit.NoError(t, d.reserveMemory(inventoryStep))
		}
	}
	for _, d := range running {
		if _, err := takeInventory(f.account, Limit{}, d); !errors.Is(err, mailstore.ErrLimit) {
			t.Errorf("an inventory beyond its share: %v", err)
		}
	}
	testkit.NoError(t, f.service.WriteArchive(t.Context(), f.account, io.Discard))
	for _, d := range running {
		d.endArchive()
	}
	if pool.pooled != 0 {
		t.Errorf("%d bytes were not returned", pool.pooled)
	}
}

func TestKeywordSetsNeedLittleMemory(t *testing.T) {
	f := newExportFixture(t)
	d, err := f.service.archives.beginArchive(1)
	testkit.NoError(t, err)
	defer d.endArchive()
	inv, err := takeInventory(f.account, Limit{}, d)
	testkit.NoError(t, err)
	var names []string
	for i := range 1000 {
		names = append(names, fmt.Sprintf("%0250d", i))
	}
	var folder Folder
	content := inv.deleted[0].entries[0].content
	for i := range 950 {
		testkit.NoError(t, inv.addEntry(&folder, &mailstore.Message{UID: mailstore.UID(i), Content: content, Keywords: names[i : i+50]}))
	}
	if pooled := f.service.archives.pooled; pooled > 0 {
		t.Errorf("a small inventory takes %d bytes from the pool", pooled)
	}
	testkit.NoError(t, inv.ReadFolder(t.Context(), folder, func(m *mailstore.Message, _ *lookup.Body) error {
		if !slices.Equal(m.Keywords, names[m.UID:m.UID+50]) {
			return fmt.Errorf("message %d has other keywords", m.UID)
		}
		return nil
	}))
}

func TestDeletingOtherMailCausesNoScan(t *testing.T) {
	f := newExportFixture(t)
	m, err := ingest.Message([]byte("Message-ID: <1@example.org>\r\n\r\nx\r\n"))
	testkit.NoError(t, err)
	_, err = f.service.Commit.Append(t.Context(), f.account, f.findMailbox("Junk"), []commit.AppendMessage{{Message: m}}, 0)
	testkit.NoError(t, err)
	f.preserveAccount()
	d, err := f.service.archives.beginArchive(1)
	testkit.NoError(t, err)
	defer d.endArchive()
	inv, err := takeInventory(f.account, Limit{}, d)
	testkit.NoError(t, err)
	junk := inv.Mailboxes[slices.IndexFunc(inv.Mailboxes, func(box Folder) bool { return box.Name == "Junk" })]
	discard := func(*mailstore.Message, *lookup.Body) error { return nil }

	f.destroyMailbox("Kept")
	testkit.NoError(t, inv.ReadFolder(t.Context(), junk, discard))
	if inv.preserved.Messages > 0 {
		t.Error("the preserved mail was scanned")
	}

	f.fillMailbox("Last")
	f.moveAll("Junk", "Last")
	f.destroyMailbox("Last")
	testkit.NoError(t, inv.ReadFolder(t.Context(), junk, discard))
	if !inv.hasGaps {
		t.Error("a preserved message was read")
	}
}

func TestFileNamesDifferInMoreThanCase(t *testing.T) {
	f := newExportFixture(t)
	f.fillMailbox("kept")
	want := map[string]int{"mail/%4Bept.mbox": 4, "mail/kept.mbox": 4, "deleted/Gone.mbox": 4}
	if got := f.downloadDuring(func() {}); !maps.Equal(got, want) {
		t.Error(got)
	}
}
