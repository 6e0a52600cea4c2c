package migrate_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
)

const cutOff = "\x1f\x8b\x08" // the beginning of a gzip file

var errAway = connect.NewError(connect.CodeUnavailable, errors.New("the answer was lost"))

// abc returns a rig whose Maildir has three messages.
func abc(t *testing.T) *rig {
	r := newRig(t)
	r.write("dovecot-uidlist", "3 V5 N4\n1 :a\n2 :b\n3 :c\n", "cur/a", mail("a"), "cur/b", mail("b"), "cur/c", mail("c"))
	return r
}

func TestLeftOutIsTriedAgain(t *testing.T) {
	r := abc(t)
	r.write("cur/b", cutOff)
	for range 2 {
		if report := r.run(plain, "missing: INBOX: cur/b"); report.Skipped != 1 || report.Complete != 0 {
			t.Errorf("%+v", report)
		}
	}
	r.write("cur/b", mail("b"))
	r.run(plain, "new-uids")
	// The source's next UID does not collide with the one that b got.
	r.write("new/d", mail("d"))
	r.run(follow, "new-uids")
	r.run(follow)
	r.want("INBOX:1=a INBOX:3=c INBOX:100004=b INBOX:100005=d")
	// Even if it does, b survives.
	r.write("dovecot-uidlist", "3 V5 N4\n1 :a\n2 :b\n3 :c\n100004 :e\n100005 :d\n", "cur/e", mail("e"))
	r.run(forced, "new-uids")
	r.want("INBOX:1=a INBOX:3=c INBOX:100005=d INBOX:200006=e INBOX:200007=b")
}

func TestFollowEmptySource(t *testing.T) {
	r := abc(t)
	r.run(plain)
	r.remove("cur")
	r.run(forced, "no directory cur")
	r.write("cur/.keep", "")
	r.run(follow, "--accept-risk=mass-removal", "UID 1:3")
	r.want("INBOX:1=a INBOX:2=b INBOX:3=c")
	r.run(forced)
	r.want("")
	r.write("cur/b", mail("b"))
	r.run(follow, "new-uids")
	r.want("INBOX:100004=b")
}

func TestFollowKeepsOnlyCopy(t *testing.T) {
	r := abc(t)
	r.run(plain)
	r.remove("cur/b")
	r.write(".Work/cur/b", cutOff)
	r.run(forced, "missing: Work", "--accept-risk=incomplete-source")
	r.want("INBOX:1=a INBOX:2=b INBOX:3=c")
	r.write(".Work/cur/b", mail("b"))
	r.run(follow, "new-uids")
	r.want("INBOX:1=a INBOX:3=c Work:1=b")
}

func TestFollowKeepsLocalMail(t *testing.T) {
	r := abc(t)
	r.run(plain)
	r.deliver("delivered")
	r.save("saved")
	r.write("dovecot-uidlist", "3 V5 N7\n4 :d\n6 :e\n", "cur/d", mail("d"), "cur/e", mail("e"))
	r.remove("cur/a", "cur/b", "cur/c")
	r.run(forced, "new-uids")
	r.want("INBOX:5=saved INBOX:6=e INBOX:100007=d INBOX:100008=delivered")
	// The node protects them even from a faulty importer.
	_, err := r.sink.Update(t.Context(), "INBOX", 5, migrate.Update{Remove: []uint32{5, 6, 100008}})
	testkit.NoError(t, err)
	r.want("INBOX:5=saved INBOX:100007=d INBOX:100008=delivered")
}

func TestDeliveryDuringImport(t *testing.T) {
	r := abc(t)
	r.onAppend(func(msgs []*migrate.Message, store func([]*migrate.Message) error) error {
		if msgs[0].UID == 1 {
			r.deliver("x")
		}
		return store(msgs)
	})
	r.run(plain, "new-uids")
	r.want("INBOX:2=b INBOX:3=c INBOX:100004=a INBOX:100005=x")
}

// A message without an origin, such as one that the user has copied, is matched by its content.
func TestMessagesWithoutOrigin(t *testing.T) {
	r := abc(t)
	r.onAppend(func(msgs []*migrate.Message, store func([]*migrate.Message) error) error {
		for _, m := range msgs {
			m.Origin = 0
		}
		return store(msgs)
	})
	r.run(plain)
	r.remove("cur/a")
	r.write("cur/a:2,S", mail("a"))
	r.run(follow)
	r.want("INBOX:1=a+S INBOX:2=b INBOX:3=c")
}

func TestUnseenOrder(t *testing.T) {
	r := newRig(t)
	r.write("dovecot-uidlist", "3 V5 N1\n", "new/99.M5P1.h", mail("a"), "new/100.M98765P9.h", mail("b"), "new/100.M123456P8.h", mail("c"))
	r.run(plain)
	r.want("INBOX:1=a INBOX:2=b INBOX:3=c")
	// If the server decides otherwise, the wrong UIDs are withdrawn.
	r.write("dovecot-uidlist", "3 V5 N4\n1 :99.M5P1.h\n2 :100.M123456P8.h\n3 :100.M98765P9.h\n")
	r.run(check, "different: INBOX: UID 2:3")
	r.run(plain, "new-uids")
	r.want("INBOX:1=a INBOX:100004=b INBOX:100005=c")
}

func TestCheck(t *testing.T) {
	r := abc(t)
	r.run(check, "not in the account")
	r.want("")
	r.run(plain)
	r.deliver("x")
	if got := r.run(check).Mailboxes; !slices.Equal(got, []migrate.Tally{{Name: "INBOX", Source: 3, Here: 3, Bytes: 42, OnlyHere: 1}}) {
		t.Errorf("%+v", got)
	}
	r.remove("cur/b", "cur/c")
	r.write("cur/a", mail("A"), "cur/b:2,S", mail("b"), ".New/cur/d", mail("d"))
	r.run(migrate.Options{Check: true, Follow: true}, "cur/a: the content differs", "cur/b:2,S: the flags differ", "extra: INBOX: UID 3", "missing: New")
	r.want("INBOX:1=a INBOX:2=b INBOX:3=c INBOX:4=x")
}

func TestLockedAccount(t *testing.T) {
	r := abc(t)
	r.run(plain)
	_, _, err := r.store.Commit.LockAccount(t.Context(), r.anna.ID(), []byte("password one"))
	testkit.NoError(t, err)
	r.remove("cur/a")
	r.write("new/d", mail("d"))
	if report := r.run(follow); report.Stored != 1 || report.Removed != 1 {
		t.Errorf("%+v", report)
	}
	r.run(check, "locked")
}

func TestPatterns(t *testing.T) {
	r := abc(t)
	r.write(".[A].x/cur/1", mail("x"), ".[A].y.z/cur/1", mail("z"), ".A/cur/1", mail("other"))
	r.run(migrate.Options{Include: []string{"[A]", "Typo"}, Exclude: []string{"*/y"}}, "new-uids", "missing: Typo")
	r.want("[A]/x:1=x")
	r.run(migrate.Options{Include: []string{"IN?OX"}, Follow: true, AcceptRisk: forced.AcceptRisk})
	r.want("INBOX:1=a INBOX:2=b INBOX:3=c [A]/x:1=x")
}

// One mailbox spans several batches and pages. The node is away once, rejects one
// message, and runs out of keywords.
func TestLargeMailbox(t *testing.T) {
	r := newRig(t)
	box := &folder{name: "INBOX", validity: 5}
	for i := range 1010 {
		box.add(fmt.Sprint(i), fmt.Sprint("k", i))
	}
	r.serve(&server{folders: []*folder{box}})
	calls := 0
	r.onAppend(func(msgs []*migrate.Message, store func([]*migrate.Message) error) error {
		if calls++; calls == 2 {
			return errors.Join(store(msgs), errAway)
		}
		if slices.ContainsFunc(msgs, func(m *migrate.Message) bool { return string(m.Raw) == mail("1004") }) {
			return migrate.ErrRejected
		}
		return store(msgs)
	})
	for range 2 {
		r.run(follow, "missing: INBOX: UID 1005", "keywords were left out")
	}
	if m := r.mailbox("INBOX"); m.Exists != 1009 || m.UIDNext != 1011 || m.HighestModSeq < 1<<40 {
		t.Errorf("%+v", m)
	}
}

func TestWholeContentIdentifies(t *testing.T) {
	r := newRig(t)
	long := "a\r\n\r\n" + strings.Repeat("same\r\n", 20_000)
	s := &server{folders: []*folder{(&folder{name: "INBOX", validity: 5}).add(long+"1", "")}}
	r.serve(s)
	r.run(plain)
	s.folders[0] = (&folder{name: "INBOX", validity: 6}).add(long+"2", "two").add(long+"1", "one")
	r.run(follow, "new-uids")
	r.want("INBOX:1=a+one INBOX:2=a+two")
}

// The operator begins with a copy of the Maildir and finishes over IMAP.
func TestSecondSource(t *testing.T) {
	r := abc(t)
	r.run(plain)
	inbox := box("INBOX", "", 5, "a", "b", "c", "gone", "d")
	inbox.letters = slices.Delete(inbox.letters, 2, 4)
	r.serve(&server{folders: []*folder{inbox}})
	r.sink.AcceptRisk = []string{"mix-mail"}
	r.run(forced, "new-uids")
	r.want("INBOX:1=a INBOX:2=b INBOX:3=c INBOX:100006=d")
}
