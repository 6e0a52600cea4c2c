package commit_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// grant gives another account rights on a mailbox.
func grant(t testing.TB, s *storetest.Stack, owner *lookup.Account, name string, to *lookup.Account, rights string) {
	t.Helper()
	r, ok := lookup.ParseRights(rights)
	if !ok {
		t.Fatal(rights)
	}
	testkit.NoError(t, s.Commit.SetACL(ctx, owner, mailbox(t, owner, name).ID, to.ID(), commit.Set, r))
}

// granted describes what an account may do with another's mailboxes.
func granted(t testing.TB, owner, by *lookup.Account) string {
	t.Helper()
	all, err := owner.As(by.ID()).Granted()
	testkit.NoError(t, err)
	var out []string
	for _, g := range all {
		out = append(out, g.Name+":"+lookup.FormatRights(g.Rights))
	}
	return strings.Join(out, " ")
}

func owners(t testing.TB, s *storetest.Stack, a *lookup.Account) []mailstore.AccountID {
	t.Helper()
	ids, err := s.Lookup.SharedWith(a.ID())
	testkit.NoError(t, err)
	return ids
}

func TestSetACL(t *testing.T) {
	s := storetest.New(t)
	alice, bob, carol := s.Account("alice@example.org", "x"), s.Account("bob@example.org", "x"), s.Account("carol@example.org", "x")
	testkit.Must(s.Commit.Create(ctx, alice, "Team", 0))
	testkit.Must(s.Commit.Create(ctx, alice, "Other", 0))
	grant(t, s, alice, "Team", bob, "lrs")
	grant(t, s, alice, "INBOX", bob, "p")
	grant(t, s, alice, "Team", carol, "lra")
	if got := granted(t, alice, bob); got != "INBOX:p Team:lrs" {
		t.Error(got)
	}
	if got := owners(t, s, bob); !slices.Equal(got, []mailstore.AccountID{alice.ID()}) {
		t.Error(got)
	}
	team := mailbox(t, alice, "Team").ID
	acl, err := alice.ACL(team)
	if err != nil || len(acl) != 2 {
		t.Fatal(acl, err)
	}
	for _, e := range acl {
		if e.Account != bob.ID() && e.Account != carol.ID() {
			t.Error(e)
		}
	}
	if r, err := alice.Rights(team); err != nil || r != mailstore.AllRights {
		t.Error(r, err)
	}
	if _, err := alice.As(bob.ID()).Rights(99); !errors.Is(err, mailstore.ErrNoMailbox) {
		t.Error(err)
	}

	set := func(want error, a *lookup.Account, box mailstore.MailboxID, who mailstore.AccountID, mode commit.Mode, r mailstore.Rights) {
		t.Helper()
		if err := s.Commit.SetACL(ctx, a, box, who, mode, r); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
	set(mailstore.ErrNotPermitted, alice, team, alice.ID(), commit.Set, 1)
	set(mailstore.ErrNoAccount, alice, team, 12345, commit.Set, 1)
	set(mailstore.ErrNoMailbox, alice, 99, bob.ID(), commit.Set, 1)
	// Only users with the administer right may change the list.
	set(nil, alice.As(carol.ID()), team, bob.ID(), commit.Add, mailstore.RightWrite)
	set(mailstore.ErrNotPermitted, alice.As(bob.ID()), team, bob.ID(), commit.Add, mailstore.RightAdminister)
	if got := granted(t, alice, bob); got != "INBOX:p Team:lrsw" {
		t.Error(got)
	}

	// The last right gone, it is not found any more.
	set(nil, alice, team, bob.ID(), commit.Remove, mailstore.AllRights)
	if got := owners(t, s, bob); len(got) != 1 {
		t.Error(got)
	}
	set(nil, alice, mailbox(t, alice, "INBOX").ID, bob.ID(), commit.Set, 0)
	if got := owners(t, s, bob); len(got) != 0 {
		t.Error(got)
	}
	// Nor when its mailbox is deleted.
	testkit.NoError(t, s.Commit.Delete(ctx, alice, "Team"))
	if got := owners(t, s, carol); len(got) != 0 {
		t.Error(got)
	}
}

// A non-owner's changes succeed within the user's rights and are refused beyond them.
func TestActor(t *testing.T) {
	s := storetest.New(t)
	alice, bob := s.Account("alice@example.org", "x"), s.Account("bob@example.org", "x")
	team := testkit.Must(s.Commit.Create(ctx, alice, "Team", 0))
	other := testkit.Must(s.Commit.Create(ctx, alice, "Other", 0))
	shared := alice.As(bob.ID())
	appendTo(t, s, alice, team, "one", mailstore.FlagSeen|mailstore.FlagDeleted, "kept")
	refused := func(err error) {
		t.Helper()
		if !errors.Is(err, mailstore.ErrNotPermitted) {
			t.Errorf("%v", err)
		}
	}
	is := func(name string, want ...string) {
		t.Helper()
		if got := listing(t, alice, name); !slices.Equal(got, want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
	before := listing(t, alice, "Team")
	msg := commit.AppendMessage{Message: *message("two", 100), Placement: commit.Placement{Flags: mailstore.FlagSeen | mailstore.FlagDraft, Keywords: []string{"word"}}}
	everyRefusal := func() {
		t.Helper()
		_, err := s.Commit.Store(ctx, shared, team, everything, commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagDraft})
		refused(err)
		_, err = s.Commit.Store(ctx, shared, team, everything, commit.FlagChange{Mode: commit.Set})
		refused(err)
		_, _, err = s.Commit.Expunge(ctx, shared, team, everything)
		refused(err)
		_, err = s.Commit.Append(ctx, shared, team, []commit.AppendMessage{msg}, 0)
		refused(err)
		_, err = s.Commit.Copy(ctx, shared, team, everything, team, false)
		refused(err)
		_, err = s.Commit.Copy(ctx, shared, team, everything, team, true)
		refused(err)
		_, err = s.Commit.SetMetadata(ctx, shared, team, []commit.MetadataChange{{Name: "/shared/comment", Value: []byte("x")}})
		refused(err)
		_, err = s.Commit.Create(ctx, shared, "Team/Sub", 0)
		refused(err)
		_, err = s.Commit.Create(ctx, shared, "New", 0)
		refused(err)
		refused(s.Commit.Delete(ctx, shared, "Team"))
		refused(s.Commit.Rename(ctx, shared, "Team", "Other/Team"))
		refused(s.Commit.Rename(ctx, shared, "INBOX", "Other/Team"))
		is("Team", before...)
	}
	everyRefusal()
	grant(t, s, alice, "Team", bob, "lr")
	everyRefusal()
	// Whose own account is suspended changes nothing elsewhere either.
	grant(t, s, alice, "Team", bob, "lrswipkxtea")
	testkit.NoError(t, s.Commit.SuspendAccount(ctx, bob.ID()))
	everyRefusal()
	refused(s.Commit.SetACL(ctx, shared, team, bob.ID(), commit.Remove, mailstore.RightInsert))
	testkit.NoError(t, s.Commit.ResumeAccount(ctx, bob.ID()))

	grant(t, s, alice, "Team", bob, "lrits")
	testkit.Must(s.Commit.Append(ctx, shared, team, []commit.AppendMessage{msg}, 0)) // \Draft and the keyword are lost
	testkit.Must(s.Commit.Store(ctx, shared, team, everything, commit.FlagChange{Mode: commit.Remove, Flags: mailstore.FlagSeen | mailstore.FlagDraft}))
	testkit.Must(s.Commit.Store(ctx, shared, team, everything, commit.FlagChange{Mode: commit.Set, Flags: mailstore.FlagFlagged}))
	v := alice.Read()
	var got []string
	if err := v.Messages(team, everything, func(m *mailstore.Message) error {
		got = append(got, fmt.Sprint(m.UID, " ", m.Flags, m.Keywords))
		return nil
	}); err != nil {
		t.Error(err)
	}
	v.Close()
	if want := []string{"1 0 [kept]", "2 0 []"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	_, err := s.Commit.Store(ctx, shared, team, everything, commit.FlagChange{Mode: commit.Add, Keywords: []string{"word"}})
	refused(err)
	_, err = s.Commit.Copy(ctx, shared, team, everything, other, false)
	refused(err)

	// All of it.
	grant(t, s, alice, "Team", bob, "lrswipkxtea")
	grant(t, s, alice, "Other", bob, "lrik")
	testkit.Must(s.Commit.Store(ctx, shared, team, everything, commit.FlagChange{Mode: commit.Set, Flags: mailstore.FlagSeen, Keywords: []string{"word"}}))
	done := testkit.Must(s.Commit.Copy(ctx, shared, team, everything, other, true))
	if len(done.Dest) != 2 || len(done.Expunged) != 1 {
		t.Errorf("%+v", done)
	}
	is("Team")
	v = alice.Read()
	got = nil
	if err := v.Messages(other, everything, func(m *mailstore.Message) error {
		got = append(got, fmt.Sprint(m.Flags, m.Keywords))
		return nil
	}); err != nil {
		t.Error(err)
	}
	v.Close()
	if want := []string{"0 []", "0 []"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	testkit.Must(s.Commit.SetMetadata(ctx, shared, team, []commit.MetadataChange{{Name: "/shared/comment", Value: []byte("x")}}))
	_, err = s.Commit.SetMetadata(ctx, shared, team, []commit.MetadataChange{{Name: "/private/comment", Value: []byte("x")}})
	refused(err)
	_, err = s.Commit.SetMetadata(ctx, shared, 0, []commit.MetadataChange{{Name: "/shared/comment", Value: []byte("x")}})
	refused(err)
	testkit.Must(s.Commit.SetMetadata(ctx, alice, team, []commit.MetadataChange{{Name: "/private/comment", Value: []byte("own")}}))
	if got := metadataOf(t, shared, team); len(got) != 1 || got["/shared/comment"] != "x" {
		t.Error(got)
	}
	// New mailboxes inherit, so that who made them may use them.
	testkit.Must(s.Commit.Create(ctx, shared, "Team/a/b", 0))
	if err := s.Commit.Rename(ctx, shared, "Team/a", "Other/moved"); err != nil {
		t.Error(err)
	}
	if err := s.Commit.Delete(ctx, shared, "Team"); err != nil {
		t.Error(err)
	}
	if got, want := granted(t, alice, bob), "Other:lrikc Other/moved:lrswipkxteacd Other/moved/b:lrswipkxteacd"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

// After concurrent grants and revocations, a share record exists exactly if a grant
// does.
func TestSharesRace(t *testing.T) {
	s := storetest.New(t)
	alice, bob := s.Account("alice@example.org", "x"), s.Account("bob@example.org", "x")
	for round := range 30 {
		var work sync.WaitGroup
		for i, name := range []string{"INBOX", "Drafts", "Sent"} {
			box := mailbox(t, alice, name).ID
			work.Go(func() {
				r := mailstore.RightLookup
				if (round+i)%3 != 0 {
					r = 0
				}
				if err := s.Commit.SetACL(ctx, alice, box, bob.ID(), commit.Set, r); err != nil {
					t.Error(err)
				}
			})
		}
		work.Wait()
		if granted(t, alice, bob) != "" && len(owners(t, s, bob)) == 0 {
			t.Fatalf("round %d: a grant that is not found", round)
		}
	}
}

// Closing an account ends its shares in both directions.
func TestCloseSharing(t *testing.T) {
	s := storetest.New(t)
	alice, bob, carol := s.Account("alice@example.org", "x"), s.Account("bob@example.org", "x"), s.Account("carol@example.org", "x")
	grant(t, s, alice, "INBOX", bob, "lr")
	grant(t, s, alice, "Sent", bob, "lr")
	grant(t, s, alice, "INBOX", carol, "lr")
	grant(t, s, bob, "INBOX", alice, "lr")
	testkit.NoError(t, s.Commit.CloseAccount(ctx, bob.ID()))
	if acl := testkit.Must(alice.ACL(mailbox(t, alice, "INBOX").ID)); len(acl) != 1 || acl[0].Account != carol.ID() {
		t.Error(acl)
	}
	if acl := testkit.Must(alice.ACL(mailbox(t, alice, "Sent").ID)); len(acl) != 0 {
		t.Error(acl)
	}
	if a, b := owners(t, s, alice), owners(t, s, bob); len(a)+len(b) != 0 {
		t.Error(a, b)
	}
	if _, err := bob.As(alice.ID()).Granted(); !errors.Is(err, mailstore.ErrNoAccount) {
		t.Error(err)
	}
	if err := s.Commit.SetACL(ctx, alice, mailbox(t, alice, "INBOX").ID, bob.ID(), commit.Set, 1); !errors.Is(err, mailstore.ErrNoAccount) {
		t.Error(err)
	}
	testkit.NoError(t, s.Commit.CloseAccount(ctx, alice.ID()))
	if got := owners(t, s, carol); len(got) != 0 {
		t.Error(got)
	}
}

// The driver's next full scan removes a leftover record.
func TestLeftShares(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{GiveUp: 20 * time.Millisecond})
	alice, bob := s.Account("alice@example.org", "x"), s.Account("bob@example.org", "x")
	grant(t, s, alice, "INBOX", bob, "lr")
	grant(t, s, alice, "Sent", bob, "lr")
	s.Solo(cluster.Directory).Unavailable(true)
	for _, name := range []string{"INBOX", "Sent"} {
		testkit.NoError(t, s.Commit.SetACL(ctx, alice, mailbox(t, alice, name).ID, bob.ID(), commit.Set, 0))
		// And a grant that cannot be found is not made.
		if err := s.Commit.SetACL(ctx, alice, mailbox(t, alice, name).ID, bob.ID(), commit.Set, 1); !errors.Is(err, cluster.ErrUnavailable) {
			t.Error(err)
		}
	}
	s.Solo(cluster.Directory).Unavailable(false)
	if got := owners(t, s, bob); len(got) != 1 || granted(t, alice, bob) != "" {
		t.Fatal(got, granted(t, alice, bob))
	}
	s.Commit.NewDriver().Step(ctx)
	if got := owners(t, s, bob); len(got) != 0 {
		t.Error(got)
	}
}

// TestOthersKeywords: a user who may set flags in one mailbox cannot exhaust the
// owner's keyword limit.
func TestOthersKeywords(t *testing.T) {
	s := storetest.New(t)
	alice, bob := s.Account("alice@example.org", "x"), s.Account("bob@example.org", "x")
	team := testkit.Must(s.Commit.Create(ctx, alice, "Team", 0))
	grant(t, s, alice, "Team", bob, "lrwi")
	appendTo(t, s, alice, team, "one", 0)
	shared := alice.As(bob.ID())
	add := func(a *lookup.Account, words ...string) error {
		_, err := s.Commit.Store(ctx, a, team, everything, commit.FlagChange{Mode: commit.Add, Keywords: words})
		return err
	}
	var err error
	n := 0
	for ; err == nil && n < 1000; n += 50 {
		words := make([]string, 50)
		for i := range words {
			words[i] = fmt.Sprintf("word%d", n+i)
		}
		if err = add(shared, words...); err == nil {
			_, err = s.Commit.Store(ctx, shared, team, everything, commit.FlagChange{Mode: commit.Remove, Keywords: words})
		}
	}
	if !errors.Is(err, mailstore.ErrLimit) || n > 600 {
		t.Errorf("after %d: %v", n, err)
	}
	if err := add(alice, "$Junk"); err != nil {
		t.Errorf("the owner: %v", err)
	}
	if err := add(shared, "$junk", "word1"); err != nil {
		t.Errorf("those that are there: %v", err)
	}
	msg := commit.AppendMessage{Message: *message("two", 100), Placement: commit.Placement{Keywords: []string{"another"}}}
	testkit.Must(s.Commit.Append(ctx, shared, team, []commit.AppendMessage{msg}, 0)) // without it
}
