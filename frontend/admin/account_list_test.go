package admin

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// newListServer returns a server with one account in each state, and an erased one.
func newListServer(t *testing.T) *Server {
	s := storetest.New(t)
	for i, terms := range []lookup.Terms{
		{},
		{Plan: "basic", Customer: "family", PaidUntil: time.Date(2040, 1, 31, 0, 0, 0, 0, time.UTC)},
		{Plan: "basic", Customer: "family", Unpaid: lookup.Unpaid{Step: lookup.StepReadOnly}},
		{Plan: "large", Customer: "family", Closure: lookup.Closure{By: "user"}},
		{Plan: "basic", Closure: lookup.Closure{By: lookup.ClosedBySignUp}},
		{Customer: "concealed", Closure: lookup.Closure{By: "user", Concealed: true}},
	} {
		id := s.AddAccount(fmt.Sprintf("user%d@example.org", i), "pw")
		testkit.NoError(t, s.Commit.ChangeAccount(t.Context(), id, func(c *commit.AccountChange) error {
			c.Terms = terms
			c.QuotaBytes = uint64(i) << 20
			return nil
		}))
	}
	a := s.Account("mail@example.org", "pw")
	inbox, err := a.Mailbox(lookup.Inbox)
	testkit.NoError(t, err)
	message := commit.AppendMessage{Message: commit.Message{Raw: []byte("\r\ntext\r\n"), HeaderLen: 2, Summary: []byte("summary")}}
	_, err = s.Commit.Append(t.Context(), a, inbox.ID, []commit.AppendMessage{message}, 0)
	testkit.NoError(t, err)
	testkit.NoError(t, s.Commit.CloseAccount(t.Context(), s.AddAccount("erased@example.org", "pw")))
	return newServer(s, &connected{})
}

func listPages(t *testing.T, srv *Server, r *adminpb.ListAccountsRequest) (all []*adminpb.Account) {
	for {
		page, err := srv.ListAccounts(t.Context(), r)
		testkit.NoError(t, err)
		all = append(all, page.Accounts...)
		if page.Next == "" {
			return all
		}
		r.After = page.Next
	}
}

func TestBriefListAgreesWithFull(t *testing.T) {
	srv := newListServer(t)
	full := listPages(t, srv, &adminpb.ListAccountsRequest{})
	before := srv.c.Lookup.Stats()
	brief := listPages(t, srv, &adminpb.ListAccountsRequest{Brief: true, Limit: 3})
	after := srv.c.Lookup.Stats()
	if opened := after.Hits + after.Misses - before.Hits - before.Misses; opened != 0 {
		t.Errorf("the brief list opened %d accounts", opened)
	}
	if len(full) != 8 || len(brief) != 8 {
		t.Fatalf("the lists have %d and %d accounts, want 8", len(full), len(brief))
	}
	for i, a := range full {
		want := &adminpb.Account{
			Id: a.Id, Addresses: a.Addresses, Status: a.Status, Group: a.Group, Locked: a.Locked,
			QuotaBytes: a.QuotaBytes, QuotaMessages: a.QuotaMessages, UsedBytes: a.UsedBytes, UsedMessages: a.UsedMessages,
			DeletedBytes: a.DeletedBytes, DeletedMessages: a.DeletedMessages, ImportedHash: a.ImportedHash,
			Plan: a.Plan, Customer: a.Customer, PaidUntil: a.PaidUntil, Step: a.Step, ClosedBy: a.ClosedBy,
		}
		if !proto.Equal(brief[i], want) {
			t.Errorf("got %v, want %v", brief[i], want)
		}
	}
}

func TestListFilters(t *testing.T) {
	srv := newListServer(t)
	for want, r := range map[string]*adminpb.ListAccountsRequest{
		"[user1 user2 user3]": {Customer: "family", Limit: 2},
		"[user1 user2]":       {Customer: "family", Plan: "basic", Limit: 1},
		"[user1 user2 user4]": {Plan: "basic", Limit: 2, Brief: true},
		"[user5]":             {Customer: "concealed"},
		"[]":                  {Customer: "fam"},
	} {
		var names []string
		for _, a := range listPages(t, srv, r) {
			name, _, _ := address.Split(a.Addresses[0])
			names = append(names, name)
		}
		slices.Sort(names)
		if fmt.Sprint(names) != want {
			t.Errorf("accounts %v, want %s", names, want)
		}
	}
	page, err := srv.ListAccounts(provision.ForToken(t.Context(), nil), &adminpb.ListAccountsRequest{Customer: "concealed", Limit: 1, Brief: true})
	if err != nil || proto.Size(page) > 0 {
		t.Errorf("a token learns of a concealed account: %v, %v", page, err)
	}
}
