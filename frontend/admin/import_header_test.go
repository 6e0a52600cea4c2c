package admin

import (
	"strings"
	"testing"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore/storetest"
)

func TestImportHeaderLimit(t *testing.T) {
	raw := []byte("To: " + strings.Repeat("x", ingest.MaxHeader))
	st, err := socket(t, storetest.New(t)).ImportMessages(t.Context())
	testkit.NoError(t, err)
	for _, part := range []*adminpb.ImportMessagesRequest{
		{Part: &adminpb.ImportMessagesRequest_Target_{Target: &adminpb.ImportMessagesRequest_Target{}}},
		{Part: &adminpb.ImportMessagesRequest_Message_{Message: &adminpb.ImportMessagesRequest_Message{Uid: 1, Size: uint32(len(raw))}}},
		{Part: &adminpb.ImportMessagesRequest_Octets{Octets: raw}},
	} {
		if st.Send(part) != nil {
			break // CloseAndReceive returns the reason
		}
	}
	if _, err := st.CloseAndReceive(); connect.CodeOf(err) != connect.CodeOutOfRange {
		t.Errorf("got %v, want the code that leaves out one message", err)
	}
}
