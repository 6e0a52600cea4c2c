package uidl

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func TestGoldenRecords(t *testing.T) {
	const want = `[{"importing":1700000000,"tag":".ABCDEF","own":2,"tagged":9,"cyrus":true,"source":"maildir:/m","listed":true,"pages":1,"write":"W","validity":7},` +
		`{"write":"W","uidls":{"3":"b2xk"}},"uidl/12"]`
	got, err := json.Marshal([]any{header{1700000000, ".ABCDEF", 2, 9, true, "maildir:/m", true, 1, "W", 7}, page{"W", map[mailstore.UID][]byte{3: []byte("old")}}, pageName(12)})
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v", got, err)
	}
}

type uidls = map[mailstore.UID]string

func TestMergeFormer(t *testing.T) {
	fresh := header{Tag: ".T", Own: 1, Tagged: 1, Validity: 0xab}
	used := header{Tag: ".T", Own: 3, Tagged: 3, Validity: 0xab}
	for name, c := range map[string]struct {
		start   header
		imports []Former // the first finds UIDs 1 to 3, the second also 4
		want    string   // UIDs 1 to 5; ~ is the UID and UIDVALIDITY
		stored  int
		refused []uint32
	}{
		"Dovecot":       {fresh, []Former{{UIDLs: uidls{1: "00000001000000ab", 3: "00000003000000ab"}}}, "~ ~.T ~ ~.T ~.T", 1, nil},
		"Cyrus":         {fresh, []Former{{UIDLs: uidls{1: "171.1", 2: "171.2", 3: "171.3"}}}, "171.1 171.2 171.3 ~.T ~.T", 0, nil},
		"own mail":      {used, []Former{{UIDLs: uidls{3: "171.3"}}}, "~ ~ 171.3 ~.T ~.T", 2, nil},
		"given before":  {header{Tag: ".T", Own: 3, Tagged: 3, Validity: 0xab}, []Former{{UIDLs: uidls{3: "00000002000000ab"}}}, "~ ~ ~.T ~.T ~.T", 1, []uint32{3}},
		"wanted twice":  {fresh, []Former{{UIDLs: uidls{1: "a", 2: "a", 3: "A"}}}, "~.T ~.T A ~.T ~.T", 3, []uint32{1, 2}},
		"invalid":       {fresh, []Former{{UIDLs: uidls{1: "a\r\n.", 2: strings.Repeat("x", MaxLength+1), 3: "å"}}}, "~.T ~.T ~.T ~.T ~.T", 3, []uint32{1, 2, 3}},
		"corrected":     {fresh, []Former{{UIDLs: uidls{1: "a", 2: "b"}}, {UIDLs: uidls{1: "b", 2: "c", 4: "d"}}}, "b c ~.T d ~.T", 4, nil},
		"listed stays":  {fresh, []Former{{Listed: true, UIDLs: uidls{1: "a"}}, {UIDLs: uidls{1: "b", 4: "d"}}}, "a ~.T ~.T d ~.T", 4, nil},
		"second source": {fresh, []Former{{Source: "x", UIDLs: uidls{1: "a"}}, {Source: "y", UIDLs: uidls{4: "d"}}}, "a ~.T ~.T ~.T ~.T", 4, []uint32{4}},
		"second listed": {fresh, []Former{{Source: "x", UIDLs: uidls{1: "a"}}, {Source: "y", Listed: true, UIDLs: uidls{4: "d"}}}, "a ~.T ~.T ~.T ~.T", 4, []uint32{4}},
		"second takes":  {fresh, []Former{{Source: "x", UIDLs: uidls{1: "a"}}, {Source: "y", Listed: true, UIDLs: uidls{1: "b", 4: "a"}}}, "a ~.T ~.T ~.T ~.T", 4, []uint32{1, 4}},
	} {
		table, refused := &Table{header: c.start}, []uint32(nil)
		for i, f := range c.imports {
			table, refused = table.mergeFormer([]mailstore.UID{1, 2, 3, 4}[:3+i], mailstore.UID(4+i), f)
		}
		var got []string
		for uid := mailstore.UID(1); uid <= 5; uid++ {
			got = append(got, strings.Replace(table.Find(uid), fmt.Sprintf("%08x000000ab", uint32(uid)), "~", 1))
		}
		if strings.Join(got, " ") != c.want || len(table.stored) != c.stored || !slices.Equal(refused, c.refused) {
			t.Errorf("%s: got %v with %d stored and %v refused", name, got, len(table.stored), refused)
		}
	}
}

// TestNoUIDLTwice imports random UIDLs from a small set, between deliveries and deletions.
func TestNoUIDLTwice(t *testing.T) {
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 0))
		table, next := &Table{header: header{Tag: ".T", Own: 1, Tagged: 1, Validity: 1}}, mailstore.UID(1)
		var uids []mailstore.UID
		given := map[string]bool{}
		for range 20 {
			if given[table.Find(next)] {
				t.Fatalf("seed %d: new mail gets the old UIDL %s", seed, table.Find(next))
			}
			uids, next = append(slices.DeleteFunc(uids, func(mailstore.UID) bool { return r.IntN(8) == 0 }), next), next+1
			f := Former{Listed: r.IntN(3) == 0, UIDLs: uidls{}}
			for range r.IntN(4) {
				f.UIDLs[uids[r.IntN(len(uids))]] = mailstore.UID(r.IntN(25)).FormatUIDL(1, r.IntN(2) == 0)
			}
			table, _ = table.mergeFormer(uids, next, f)
			listed := map[string]bool{}
			for _, uid := range uids {
				listed[table.Find(uid)], given[table.Find(uid)] = true, true
			}
			if len(listed) != len(uids) {
				t.Fatalf("seed %d: %d messages share the UIDLs %v", seed, len(uids), listed)
			}
		}
	}
}

func TestPages(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	a := s.Account("anna@example.org", "secret")
	inbox, err := a.Mailbox(lookup.Inbox)
	testkit.NoError(t, err)
	testkit.NoError(t, BeginImport(ctx, s.Commit, a))
	m, err := ingest.Message([]byte("Subject: a\r\n\r\n"))
	testkit.NoError(t, err)
	_, err = s.Commit.Append(ctx, a, inbox.ID, []commit.AppendMessage{{Message: m}}, 0)
	testkit.NoError(t, err)
	const count = 2048
	for range 11 {
		_, err := s.Commit.Copy(ctx, a, inbox.ID, mailstore.UIDSet{{First: 1, Last: count}}, inbox.ID, false)
		testkit.NoError(t, err)
	}
	store := func(fill string) (uidls, error) {
		f := Former{UIDLs: uidls{}}
		for uid := mailstore.UID(1); uid <= count; uid++ {
			f.UIDLs[uid] = fmt.Sprintf("%s%04d", strings.Repeat(fill, MaxLength-4), uid)
		}
		_, err := FinishImport(ctx, s.Commit, a, f)
		return f.UIDLs, err
	}
	load := func() (*Table, error) {
		table, err := Read(a)
		testkit.NoError(t, err)
		return table, table.Load(a)
	}
	check := func(want uidls, err error) {
		t.Helper()
		testkit.NoError(t, err)
		table, err := load()
		testkit.NoError(t, err)
		for uid, uidl := range want {
			if table.Find(uid) != uidl {
				t.Fatalf("UID %d has %s", uid, table.Find(uid))
			}
		}
	}
	check(store("<"))

	// Stop the next import at each of its commands.
	directory := s.Solo(cluster.Directory)
	for k := 1; ; k++ {
		left := k
		directory.Before(func(cluster.Proposal) error {
			if left--; left < 0 {
				return cluster.ErrRefused
			}
			return nil
		})
		want, err := store(fmt.Sprint(k))
		if directory.Before(nil); err == nil {
			check(want, nil)
			s.Jump(1<<20, 1)
			check(want, nil)
			break
		}
		if _, err := load(); !errors.Is(err, mailstore.ErrImporting) {
			t.Fatalf("after %d commands: %v", k, err)
		}
	}

	// The directory is from a later time than the mailbox.
	testkit.NoError(t, commit.ChangeAccountRecord(ctx, s.Commit, a.ID(), recordName, func(h *header) error { h.Tagged = 1 << 30; return nil }))
	if _, err := load(); !errors.Is(err, mailstore.ErrImporting) {
		t.Errorf("a table of UIDs that are not assigned yet: %v", err)
	}
	_, err = FinishImport(ctx, s.Commit, a, Former{})
	check(nil, err)

	// Pages that are no longer needed are emptied.
	testkit.NoError(t, s.Commit.Remove(ctx, a, inbox.ID, mailstore.UIDSet{{First: 2, Last: count}}))
	_, err = FinishImport(ctx, s.Commit, a, Former{})
	if p, _, readErr := lookup.ReadAccountRecord[page](a, pageName(2)); err != nil || readErr != nil || p.UIDLs != nil {
		t.Errorf("%d UIDLs remain: %v, %v", len(p.UIDLs), err, readErr)
	}
}
