package admin

import (
	"bytes"
	"fmt"
	"testing"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/storetest"
)

// A message that could be imported can be restored, however long it is.
func TestRestoreLong(t *testing.T) {
	s := storetest.New(t)
	s.Account("anna@example.se", "password one")
	a := socket(t, s)
	raw := append([]byte("Subject: long\r\n\r\n"), bytes.Repeat([]byte("a line of many\r\n"), 65<<16)...)
	st, err := a.RestoreMessages(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	send := func(q *adminpb.RestoreMessagesRequest) {
		// Closing the stream returns the error.
		_ = st.Send(q)
	}
	send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Account_{Account: &adminpb.RestoreMessagesRequest_Account{Address: "anna@example.se"}}})
	send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Begin_{Begin: &adminpb.RestoreMessagesRequest_Begin{Mailbox: "Restored", Size: uint32(len(raw))}}})
	for len(raw) > 0 {
		n := min(len(raw), 512<<10)
		send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Octets{Octets: raw[:n]}})
		raw = raw[n:]
	}
	if r, err := st.CloseAndReceive(); err != nil || r.Messages != 1 {
		t.Fatal(err)
	}
}

// Digests of mailing lists, of which much has to be kept beside their bytes, are
// restored however many follow one another.
func TestRestoreDigests(t *testing.T) {
	s := storetest.New(t)
	s.Account("anna@example.se", "password one")
	a := socket(t, s)
	raw := []byte("Subject: digest\r\nMIME-Version: 1.0\r\nContent-Type: multipart/digest; boundary=x\r\n\r\n")
	for i := range 150 {
		raw = fmt.Appendf(raw, "--x\r\n\r\nFrom: somebody of the list <member%d@lists.example.org>\r\nSubject: what is said in %d\r\n\r\nhello\r\n", i, i)
	}
	raw = append(raw, "--x--\r\n"...)
	st, err := a.RestoreMessages(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	send := func(q *adminpb.RestoreMessagesRequest) {
		// Closing the stream returns the error.
		_ = st.Send(q)
	}
	send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Account_{Account: &adminpb.RestoreMessagesRequest_Account{Address: "anna@example.se"}}})
	for range restoreCount {
		send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Begin_{Begin: &adminpb.RestoreMessagesRequest_Begin{Mailbox: "Restored", Size: uint32(len(raw))}}})
		send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Octets{Octets: raw}})
	}
	if r, err := st.CloseAndReceive(); err != nil || r.Messages != restoreCount {
		t.Fatal(err)
	}
}

// A message can get more keywords, by and by, than one command sets.
func TestRestoreManyKeywords(t *testing.T) {
	s := storetest.New(t)
	anna := s.Account("anna@example.se", "password one")
	st, err := socket(t, s).RestoreMessages(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	raw := []byte("Subject: a\r\n\r\n")
	var words []string
	for i := range 150 {
		words = append(words, fmt.Sprintf("word%d", i))
	}
	for _, q := range []*adminpb.RestoreMessagesRequest{
		{Step: &adminpb.RestoreMessagesRequest_Account_{Account: &adminpb.RestoreMessagesRequest_Account{Address: "anna@example.se"}}},
		{Step: &adminpb.RestoreMessagesRequest_Begin_{Begin: &adminpb.RestoreMessagesRequest_Begin{Mailbox: "Restored/Then", Size: uint32(len(raw)), Keywords: words}}},
		{Step: &adminpb.RestoreMessagesRequest_Octets{Octets: raw}},
	} {
		_ = st.Send(q) // closing the stream returns the error
	}
	if r, err := st.CloseAndReceive(); err != nil || r.Messages != 1 {
		t.Fatal(err)
	}
	for _, name := range []string{"Restored", "Restored/Then"} {
		if m, err := anna.Mailbox(name); err != nil || !m.Subscribed {
			t.Errorf("%s is not subscribed: %v", name, err)
		}
	}
}
