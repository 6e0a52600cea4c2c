package migrate_test

import (
	"testing"

	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/mailstore/commit"
)

func TestAppPasswordBeforeImportKeepsUIDs(t *testing.T) {
	r := newRig(t)
	s := r.store
	rules := access.New(provision.New(provisiontest.NewConfig(s)), nil)
	s.Commit.OnGrant = rules.AnnounceGrants
	s.Commit.OnMail = rules.ReleaseNotice
	s.Commit.ReportGrants(t.Context(), r.anna.ID(), nil, commit.Grant{Kind: commit.GrantApp, Object: "phone", To: "imap"})

	r.write("cur/a:2,", mail("a"), "cur/b:2,", mail("b"), "dovecot-uidlist", "3 V77 N9\n1 :a\n5 :b\n")
	r.run(plain)
	r.want("INBOX:1=a INBOX:5=b")
	r.write("cur/c:2,", mail("c"), "dovecot-uidlist", "3 V77 N10\n1 :a\n5 :b\n9 :c\n")
	r.run(plain)
	r.want("INBOX:1=a INBOX:5=b INBOX:9=c")
	if validity := r.mailbox("INBOX").UIDValidity; validity != 77 {
		t.Errorf("UIDVALIDITY is %d", validity)
	}
	r.run(check)
}
