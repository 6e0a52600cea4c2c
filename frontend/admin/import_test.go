package admin

import (
	"slices"
	"testing"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// An old archive that is imported into an account in use takes no mailbox of it out of
// its user's sight. A new account gets the subscriptions of the source.
func TestSubscriptions(t *testing.T) {
	s := storetest.New(t)
	a := socket(t, s)
	for _, used := range []bool{false, true} {
		name := map[bool]string{false: "new@example.se", true: "used@example.se"}[used]
		acc := s.Account(name, "password one")
		box, err := s.Commit.Create(t.Context(), acc, "Work", 0)
		testkit.NoError(t, err)
		testkit.NoError(t, s.Commit.Subscribe(t.Context(), acc, "Work", true))
		if used {
			m := commit.AppendMessage{Message: commit.Message{Raw: []byte("A: b\r\n\r\n"), HeaderLen: 8, Summary: []byte("x")}}
			if _, err := s.Commit.Append(t.Context(), acc, box, []commit.AppendMessage{m}, 0); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := a.ImportSubscriptions(t.Context(), &adminpb.ImportSubscriptionsRequest{Address: name, Names: []string{"Archive"}}); err != nil {
			t.Fatal(err)
		}
		got, err := acc.Subscriptions()
		testkit.NoError(t, err)
		if !slices.Contains(got, "Archive") || slices.Contains(got, "Work") != used {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestImportDataWithoutMessage(t *testing.T) {
	st, err := socket(t, storetest.New(t)).ImportMessages(t.Context())
	testkit.NoError(t, err)
	testkit.NoError(t, st.Send(&adminpb.ImportMessagesRequest{Part: &adminpb.ImportMessagesRequest_Octets{}}))
	if _, err := st.CloseAndReceive(); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("got %v, want invalid_argument", err)
	}
}
