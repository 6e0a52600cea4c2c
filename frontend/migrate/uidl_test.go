package migrate_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/pop3/uidl"
	"altmail.se/altmail/mailstore"
)

var (
	keep      = migrate.Options{KeepUIDLs: true, Follow: true}
	taggedAny = regexp.MustCompile(`^[0-9a-f]{16}\.[A-Z2-7]{6}$`)
)

// listUIDLs returns "subject=UIDL" for INBOX, with "new" for a UIDL that no other server gave.
func (r *rig) listUIDLs() (string, error) {
	table, err := uidl.Read(r.anna)
	testkit.NoError(r, err)
	err = table.Load(r.anna)
	var out []string
	for _, m := range r.contents() {
		if m.box.Name == "INBOX" {
			out = append(out, m.subject+"="+taggedAny.ReplaceAllString(table.Find(m.UID), "new"))
		}
	}
	return strings.Join(out, " "), err
}

func (r *rig) wantUIDLs(want string) {
	r.Helper()
	if got, err := r.listUIDLs(); got != want || err != nil {
		r.Errorf("UIDLs: %v\n got %s\nwant %s", err, got, want)
	}
}

func TestKeepUIDLs(t *testing.T) {
	r := newRig(t)
	const list = "3 V171 N9\n2 :a\n5 Pold-b :b\n7 W9 P :c,S=14\n"
	r.write("dovecot-uidlist", list, "cur/a:2,S", mail("a"), "cur/b", mail("b"), "new/c,S=14", mail("c"))
	r.run(keep)
	r.deliver("x")
	r.deliver("y")
	r.wantUIDLs("a=00000002000000ab b=old-b c=c,S=14 x=new y=new")

	// The old server gave UID 9 to a message that is gone, and UID 10 to one that needs a new UID.
	r.write("dovecot-uidlist", list+"10 :d\n", "cur/d", mail("d"))
	r.run(keep, "new-uids")
	r.wantUIDLs("a=00000002000000ab b=old-b c=c,S=14 x=new d=0000000a000000ab y=new")
}

func TestUIDLsWithoutTheirUIDs(t *testing.T) {
	r := newRig(t)
	r.deliver("x")
	r.sink.AcceptRisk = []string{"mix-mail"}
	r.write("dovecot-uidlist", "3 V171 N9\n1 :a\n2 Psame :b\n3 Psame :c\n", "cur/a", mail("a"), "cur/b", mail("b"), "cur/c", mail("c"))
	r.run(keep, "new-uids", "2 messages do not have their former UIDL")
	r.wantUIDLs(fmt.Sprintf("x=00000001%08x a=00000001000000ab b=new c=new", r.mailbox("INBOX").UIDValidity))
}

func TestUnfinishedImportRefusesPOP3(t *testing.T) {
	r := newRig(t)
	r.write("dovecot-uidlist", "3 V171 N9\n2 :a\n", "cur/a", mail("a"), ".Sent/cur/b", mail("b"))
	r.run(migrate.Options{KeepUIDLs: true, Include: []string{"Sent"}}, "new-uids")
	r.wantUIDLs("")
	broken := errors.New("broken")
	r.onAppend(func(msgs []*migrate.Message, store func([]*migrate.Message) error) error {
		return errors.Join(store(msgs), broken)
	})
	if _, err := r.try(keep); !errors.Is(err, broken) {
		t.Fatal(err)
	}
	if _, err := r.listUIDLs(); !errors.Is(err, mailstore.ErrImporting) {
		t.Errorf("POP3 would show INBOX: %v", err)
	}
	if _, err := r.try(migrate.Options{KeepUIDLs: true, Check: true}); !strings.Contains(fmt.Sprint(err), "--abandon") {
		t.Errorf("the check says: %v", err)
	}
	r.run(keep)
	r.wantUIDLs("a=00000002000000ab")
}

// withListing returns the options of an import whose POP3 server lists these "subject=UIDL" or
// "subject+body=UIDL".
func (r *rig) withListing(listing string) migrate.Options {
	o := keep
	for pair := range strings.FieldsSeq(listing) {
		text, uidl, _ := strings.Cut(pair, "=")
		subject, body, _ := strings.Cut(text, "+")
		sum, err := message.HashRelaxed(strings.NewReader(mail(subject) + body))
		testkit.NoError(r, err)
		o.POP3 = append(o.POP3, migrate.ListedUIDL{UIDL: uidl, Digest: sum})
	}
	return o
}

// A client never fetches a message that has got the UIDL of another.
func TestListedUIDLsOfEqualHeaders(t *testing.T) {
	const unlisted, unknown = "messages match none that the POP3 server lists", "lists 1 messages that are not here"
	for name, c := range map[string]struct {
		listing, want string
		findings      []string
	}{
		"another order":            {"same+3=c same+1=a same+2=b", "same=a same=b same=c only=new", []string{"1 " + unlisted}},
		"one came later":           {"same+1=a same+3=c only+4=d", "same=a same=new same=c only=d", []string{"1 " + unlisted}},
		"one went, and one came":   {"same+0=z same+1=a same+2=b", "same=a same=b same=new only=new", []string{"2 " + unlisted, unknown}},
		"the only one is replaced": {"only+0=z", "same=new same=new same=new only=new", []string{"4 " + unlisted, unknown}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.write("dovecot-uidlist", "3 V171 N5\n1 :1\n2 :2\n3 :3\n4 :4\n",
				"cur/1", mail("same")+"1", "cur/2", mail("same")+"2", "cur/3", mail("same")+"3", "cur/4", mail("only")+"4")
			r.run(r.withListing(c.listing), c.findings...)
			r.wantUIDLs(c.want)
		})
	}
}

func TestListedUIDLsOfSimilarBodies(t *testing.T) {
	r := newRig(t)
	r.write("dovecot-uidlist", "3 V171 N3\n1 :1\n2 :2\n", "cur/1", mail("same")+"a>b", "cur/2", mail("same")+"ab>")
	r.run(r.withListing("same+ab>=two same+a>b=one"))
	r.wantUIDLs("same=one same=two")
}

func TestListingWithoutInbox(t *testing.T) {
	r := newRig(t)
	r.write("cur/a", mail("a"), ".Sent/dovecot-uidlist", "3 V171 N2\n1 :b\n", ".Sent/cur/b", mail("b"))
	o := r.withListing("a=a")
	o.Include = []string{"Sent"}
	r.run(o, "missing: INBOX: the POP3 server lists 1 messages")
}

// Copies of one message keep their UIDLs from run to run.
func TestListedUIDLsOfEqualMessages(t *testing.T) {
	r := newRig(t)
	r.write("dovecot-uidlist", "3 V171 N2\n1 :a\n", "cur/a", mail("a"))
	r.run(r.withListing("a=a"))
	r.deliver("x")

	// The first of them needs a new UID, which puts it behind the others.
	r.write("dovecot-uidlist", "3 V171 N5\n1 :a\n2 :d1\n3 :d2\n4 :d3\n", "cur/d1", mail("same"), "cur/d2", mail("same"), "cur/d3", mail("same"))
	r.run(r.withListing("a=a same=one same=two same=three"), "new-uids")
	const want = "a=a same=two same=three same=one x=new"
	r.wantUIDLs(want)

	// One is gone at the source, and still here when the UIDLs are paired.
	testkit.NoError(t, os.Remove(filepath.Join(r.dir, "cur/d2")))
	o := r.withListing("a=a same=one same=three")
	o.Follow = false
	r.run(o, "no longer at the source")
	r.wantUIDLs(want)
}

func TestListedUIDLs(t *testing.T) {
	r := newRig(t)
	r.write("dovecot-uidlist", "3 V171 N9\n1 :a\n2 :b\n3 :c\n", "cur/a", "Subject: a\n\nbody\n", "cur/b", mail("same"), "cur/c", mail("same")+"body")
	listed := r.withListing("same=one same+body=two a+body=three")
	compare := migrate.Options{KeepUIDLs: true, Check: true, POP3: listed.POP3}
	r.run(keep)
	r.run(compare, "different: INBOX: UID 1:3 here: 3 messages do not have")
	r.wantUIDLs("a=00000001000000ab same=00000002000000ab same=00000003000000ab")
	r.run(listed)
	r.run(keep)
	r.wantUIDLs("a=three same=one same=two")
	if report := r.run(compare); report.UIDLs != 3 {
		t.Errorf("%d UIDLs are equal", report.UIDLs)
	}
	compare.POP3 = append(compare.POP3, r.withListing("b=four").POP3...)
	r.run(compare, "different: INBOX: the POP3 server lists 1 messages that are not here")
}

func TestUIDLWithoutUID(t *testing.T) {
	r := newRig(t)
	if _, err := r.sink.ImportUIDLs(t.Context(), "finish", map[uint32]string{0: "a"}, true); !strings.Contains(fmt.Sprint(err), "has no UID") {
		t.Errorf("got %v", err)
	}
}

func TestUIDLsOverIMAP(t *testing.T) {
	for capability, want := range map[string]string{"RIGHTS=kxten": "a=171.1", "RIGHTS=texk": "a=00000001000000ab"} {
		r := newRig(t)
		r.serve(&server{folders: []*folder{(&folder{name: "INBOX", validity: 171}).add("a", "")}, caps: capability, separator: "/"})
		r.run(keep)
		r.wantUIDLs(want)
	}
}
