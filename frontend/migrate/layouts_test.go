package migrate_test

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/maildir"
	"altmail.se/altmail/frontend/migrate/mbox"
	"altmail.se/altmail/frontend/migrate/spool"
)

const fromLine = "From x Mon Dec  1 10:00:00 2025\n"

func (r *rig) sample(name string) string {
	b, err := os.ReadFile("testdata/" + name)
	testkit.NoError(r, err)
	return string(b)
}

func (r *rig) useSpool() {
	r.open = func() (migrate.Source, error) { return spool.Open(r.Context(), r.dir) }
}

func TestCompressed(t *testing.T) {
	r := newRig(t)
	text := []byte("Subject: packed\n\n")
	for i := range 5000 {
		text = fmt.Appendf(text, "line %d of the text\n", i%7)
	}
	for _, kind := range []string{"gz", "bz2", "zstd", "lz4"} {
		b := r.sample("packed/" + kind)
		r.write(fmt.Sprint("cur/", kind, ",S=", len(text)), b, "cur/x-cut"+kind, b[:len(b)-5], "cur/x-size"+kind+",S=7", b)
	}
	r.write("cur/x-crypt", "CRYPTED\x03\x07\x02", "cur/x-short,S=99", mail("a"), "cur/x-empty", "")
	if report := r.run(plain, "new-uids", "missing: INBOX: cur/x-", "encrypted"); report.Stored != 4 || report.Skipped != 11 {
		t.Errorf("%+v", report)
	}
	for _, m := range r.contents() {
		if m.raw != string(migrate.Wire(text)) {
			t.Errorf("UID %d differs", m.UID)
		}
	}
}

func TestNestedLayout(t *testing.T) {
	r := newRig(t)
	r.write("INBOX/cur/1", mail("a"), "Old/v1.2/cur/1", mail("b"), "R&AOQ-k/new/1", mail("c"), "INBOX/tmp/1", mail("unfinished"))
	r.run(plain, "new-uids")
	r.want("INBOX:1=a Old/v1.2:1=b Räk:1=c")
}

func TestOddFolders(t *testing.T) {
	r := newRig(t)
	r.write("cur/1", mail("a"), ".INBOX/cur/1", mail("b"), ".Inbox/cur/1", mail("c"), ".INBOX.INBOX/cur/1", mail("d"),
		".x..y\x01/cur/1", mail("e"), ".z/cur/1", mail("f"), ".z/new/1", mail("same name"),
		".z/dovecot-uidlist", "damaged", ".z/dovecot-keywords", "25 last\n")
	r.run(plain, "new-uids", `from "Inbox"`, "dovecot-uidlist: damaged", "26 keywords")
	r.run(follow)
	r.want("INBOX:1=a INBOX/INBOX:1=d INBOX (2):1=b INBOX (3):1=c x/_/y_:1=e z:1=f z:2=same name")
}

// The files have the form that Courier 5.0 writes.
func TestCourierMaildir(t *testing.T) {
	r := newRig(t)
	r.write("cur/1.a:2,S", mail("a"), "cur/2.b:2,", mail("b"), "cur/3.c:2,", mail("c"), "courierimapuiddb", "1 798166439 9\n4 1.a\n6 2.b\n8 3.c\n",
		"courierimapkeywords/:list", "bar\nfoo\n\n1.a:0 1\n2.b:0\n", "courierimapkeywords/.5993889.2.b", "bar\n", "courierimapkeywords/2.b", "bar\nbaz\n",
		"courierimapkeywords/.9.3.c", "old\n", "courierimapkeywords/.10.3.c", "new\n", "courierimapsubscribed", "INBOX\nINBOX.Räk\n")
	r.run(plain)
	r.want("INBOX:4=a+S+bar+foo INBOX:6=b+bar+baz INBOX:8=c+new")
	r.wantSubscribed("INBOX", "Räk")
}

func TestCPanelMaildir(t *testing.T) {
	r := abc(t)
	r.write("example.org/bo/cur/1", mail("for bo"))
	testkit.NoError(t, os.Symlink("example.org/bo", r.dir+"/.bo@example_org"))
	r.run(plain, "another cPanel account")
	r.want("INBOX:1=a INBOX:2=b INBOX:3=c")
}

func TestCyrusSpool(t *testing.T) {
	r := newRig(t)
	r.useSpool()
	r.write("cyrus.index", r.sample("cyrus/cyrus.index"), "cyrus.header", r.sample("cyrus/cyrus.header"),
		"1.", mail("a"), "2.", mail("b"), "3.", mail("c"), "v1^2/7.", mail("d"))
	r.run(keep, "new-uids: v1.2", "flags and UIDs are not imported")
	r.wantUIDLs("a=1798167284.1 c=1798167284.3")
	r.want("INBOX:1=a+S+F+$bar+foo INBOX:3=c+A+$bar v1.2:1=d")
	if m := r.contents()[0]; m.box.UIDValidity != 1798167284 || m.InternalDate.Year() != 2024 {
		t.Errorf("%+v", m)
	}
}

func TestMH(t *testing.T) {
	r := newRig(t)
	r.useSpool()
	r.write("inbox/2", mail("a"), "inbox/10", mail("b"), "inbox/,3", mail("removed"), "old/2024/1", mail("c"),
		"inbox/.mh_sequences", "cur: 2\nunseen: 5-10\nflagged: 1\n 2\nwork: 10\n")
	r.run(plain)
	r.want("INBOX:1=a+S+F INBOX:2=b+work old/2024:1=c+S")
	r.write("inbox/2", mail("b"), "inbox/10", mail("d"), "inbox/.mh_sequences", "")
	r.run(follow)
	r.want("INBOX:2=b+S INBOX:3=d+S old/2024:1=c+S")
}

func TestMboxDirectory(t *testing.T) {
	r := newRig(t)
	r.useMbox()
	r.write("Inbox", fromLine+mail("a"), "Inbox.msf", "// index", "Inbox.sbd/Work", fromLine+mail("b"), "Apple.mbox/mbox", fromLine+mail("c"),
		"Broken", "garbage", "dovecot", fromLine+"X-IMAPbase: 55 9\nX-UID: 7\n"+mail("d"))
	r.run(plain, "missing: Broken")
	r.want("INBOX:1=a INBOX/Work:1=b Apple:1=c dovecot:7=d")
}

func TestLinksAndSpecialFiles(t *testing.T) {
	for kind, use := range map[string]func(*rig){"Maildir": func(*rig) {}, "mbox": (*rig).useMbox, "MH": (*rig).useSpool} {
		t.Run(kind, func(t *testing.T) {
			r := newRig(t)
			use(r)
			r.write("bo/cur/1", fromLine+mail("secret"), "anna/cur/1", fromLine+mail("own"), "anna/.Sub/tmp/.keep", "")
			bo := r.dir + "/bo"
			r.dir += "/anna"
			for link, target := range map[string]string{"cur/2": bo + "/cur/1", "cur/3": "../../bo/cur/1", "Bo": bo, ".Sub/cur": bo + "/cur", "loop": "."} {
				testkit.NoError(t, os.Symlink(target, r.dir+"/"+link))
			}
			testkit.NoError(t, syscall.Mkfifo(r.dir+"/cur/4", 0o600))
			r.run(plain, "", "cur/2", "cur/3", "cur/4", "missing: Bo")
			if got := r.contents(); len(got) != 1 || got[0].subject != "own" {
				t.Errorf("%+v", got)
			}
			r.dir += "/Bo"
			if os.Geteuid() == 0 && os.Lchown(r.dir, 1, 1) == nil {
				if _, err := r.open(); err == nil {
					t.Error("followed a user's link to another user's directory")
				}
			}
		})
	}
}

func TestExportLongNames(t *testing.T) {
	long := strings.Repeat("ö.", 80)
	names := []string{"INBOX", long + "1", long + "2", strings.Repeat(long+"/", 3) + "x", "a", "a.mbox/b"}
	for _, format := range []string{"maildir", "mbox"} {
		r := newRig(t)
		var w interface {
			Mailbox(migrate.Mailbox) error
			Message(*migrate.Message) (string, []string, error)
			Close([]string) error
			Fit(string) string
		}
		var err error
		if format == "mbox" {
			r.useMbox()
			w, err = mbox.Create(r.dir)
		} else {
			w, err = maildir.Create(r.dir)
		}
		testkit.NoError(t, err)
		for i, name := range names {
			testkit.NoError(t, w.Mailbox(migrate.Mailbox{Name: name, UIDValidity: uint32(i + 1)}))
			_, _, err := w.Message(&migrate.Message{UID: 1, Date: time.Unix(1e9, 0), Raw: []byte(mail("a"))})
			testkit.NoError(t, err)
		}
		testkit.NoError(t, w.Close(names))
		r.run(plain)
		for _, name := range names {
			if m := r.mailbox(w.Fit(name)); m.Exists != 1 {
				t.Errorf("%s: %+v", format, m)
			}
		}
	}
}
