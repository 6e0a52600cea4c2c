package commit_test

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/storetest"
)

func TestReserveStopsOnlyLargeAccounts(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{AccountLimit: func(cluster.GroupID) uint64 { return 10 }})
	large, small := s.Account("large@example.org", "pw"), s.Account("small@example.org", "pw")
	deliver(t, s, large, "more than ten bytes")
	if err := s.Commit.CheckReserve(t.Context(), small.Group(), small.ID()); err != nil {
		t.Errorf("small account: %v", err)
	}
	box, err := large.Mailbox("INBOX")
	testkit.NoError(t, err)
	if _, err := s.Commit.Append(t.Context(), large, box.ID, make([]commit.AppendMessage, 1), 0); !errors.Is(err, cluster.ErrNoSpace) {
		t.Errorf("large account: %v", err)
	}
	if total, recent := s.Commit.ReserveRefusals(); total != 1 || !recent {
		t.Errorf("%d refusals, recent: %v", total, recent)
	}
}

func TestReserveCoversQueueImportAndCopy(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{AccountLimit: func(cluster.GroupID) uint64 { return 10 }})
	ctx, m := t.Context(), commit.Message{Raw: []byte("\r\nmore than ten bytes\r\n"), HeaderLen: 2, Summary: []byte("s")}
	sender, large := s.Account("sender@example.org", "pw"), s.Account("large@example.org", "pw")
	out := &commit.Outgoing{Account: sender.ID(), Envelope: mailstore.Envelope{To: []mailstore.Addressee{{Address: "a@other.example"}}}}
	for _, want := range []error{nil, cluster.ErrNoSpace} { // the first message makes the account large
		if _, _, err := s.Commit.Send(ctx, commit.NewOp(), &m, out, nil); !errors.Is(err, want) {
			t.Errorf("Send: %v, want %v", err, want)
		}
	}
	deliver(t, s, large, "more than ten bytes")
	inbox, err := large.Mailbox("INBOX")
	trash, trashErr := large.Mailbox("Trash")
	testkit.NoError(t, errors.Join(err, trashErr))
	imported := []commit.ImportMessage{{AppendMessage: commit.AppendMessage{Message: m}, Source: 1}}
	if _, err := s.Commit.Import(ctx, large, inbox.ID, imported, false); !errors.Is(err, cluster.ErrNoSpace) {
		t.Errorf("Import: %v", err)
	}
	first := []mailstore.Range{{First: 1, Last: 1}}
	if _, err := s.Commit.Copy(ctx, large, inbox.ID, first, trash.ID, false); !errors.Is(err, cluster.ErrNoSpace) {
		t.Errorf("COPY: %v", err)
	}
	if _, err := s.Commit.Copy(ctx, large, inbox.ID, first, trash.ID, true); err != nil {
		t.Errorf("MOVE: %v", err)
	}
}

// lowDisk is a file system with too little space for new mail.
type lowDisk struct{ vfs.FS }

func (lowDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: 5 << 30, TotalBytes: 100 << 30, UsedBytes: 95 << 30}, nil
}

// TestLowDiskIsReportedOnce has both the group and this node's body store refuse a message.
func TestLowDiskIsReportedOnce(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{FS: lowDisk{vfs.NewMem()}})
	a := s.Account("anna@example.org", "pw")
	m := commit.Message{Raw: []byte("\r\ntext\r\n"), HeaderLen: 2, Summary: []byte("s")}
	_, err := s.Commit.Append(t.Context(), a, state.Inbox, []commit.AppendMessage{{Message: m}}, 0)
	if err == nil || err.Error() != cluster.ErrNoSpace.Error() {
		t.Errorf("got %v, want %v", err, cluster.ErrNoSpace)
	}
}
