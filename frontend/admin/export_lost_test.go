package admin

import (
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// After a restore or a recover an account may have messages whose bodies are lost
// for good: the others are exported.
func TestExportWithLostBody(t *testing.T) {
	var bodies storetest.Away
	s := storetest.NewWith(t, storetest.Options{Bodies: bodies.Wrap})
	anna := s.Account("anna@example.se", "password one")
	ctx, admin := t.Context(), socket(t, s)
	m, _ := s.MailState(anna.Group())
	var lost cluster.BodyID
	for i := range 2 {
		msg, err := ingest.Message([]byte("Subject: one\r\n\r\ntext\r\n"))
		testkit.NoError(t, err)
		testkit.NoError(t, s.Commit.Deliver(ctx, commit.NewOp(), &msg, []commit.Recipient{{Account: anna.ID()}})[0])
		if i == 0 {
			testkit.NoError(t, m.LiveBodies(func(r cluster.BodyRef) error { lost = r.ID; return nil }))
		}
	}
	bodies.Lose(lost)
	export := func() (messages int, lost []uint32, err error) {
		st, err := admin.ExportAccount(ctx, &adminpb.ExportAccountRequest{Address: "anna@example.se"})
		testkit.NoError(t, err)
		defer st.Close()
		for st.Receive() {
			switch p := st.Msg().Part.(type) {
			case *adminpb.ExportAccountResponse_Message_:
				messages++
			case *adminpb.ExportAccountResponse_Lost:
				lost = append(lost, p.Lost)
			}
		}
		return messages, lost, st.Err()
	}
	if _, _, err := export(); err == nil {
		t.Error("a message that other nodes may have was left out")
	}
	s.RecordLost(anna.Group(), lost)
	if n, lost, err := export(); err != nil || n != 1 || len(lost) != 1 || lost[0] != 1 {
		t.Errorf("%d messages, lost are %v: %v", n, lost, err)
	}
}
