package export

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// hookedWriter calls a function before each write.
type hookedWriter func()

func (hook hookedWriter) Write(p []byte) (int, error) { hook(); return len(p), nil }

func TestWriteArchive(t *testing.T) {
	st, ctx := storetest.New(t), t.Context()
	rules := provision.New(provision.Config{Lookup: st.Lookup, Commit: st.Commit, Audit: st.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: st.Ring})})
	s := New(rules, access.New(rules, nil), nil)
	anna, bo := st.Account("anna@example.org", "pw"), st.Account("bo@example.org", "pw")
	fill := func(name string, n int, text string) mailstore.MailboxID {
		box, err := st.Commit.Create(ctx, anna, name, 0)
		testkit.NoError(t, err)
		for i := 0; i < n; {
			var msgs []commit.AppendMessage
			for ; i < n && len(msgs) < 200; i++ {
				m, err := ingest.Message(fmt.Appendf(nil, "Subject: number %d\r\n\r\n%s", i+1, text))
				testkit.NoError(t, err)
				msgs = append(msgs, commit.AppendMessage{Message: m, Placement: commit.Placement{Flags: mailstore.FlagFlagged, Keywords: []string{"$Work"}}})
			}
			_, err = st.Commit.Append(ctx, anna, box, msgs, 0)
			testkit.NoError(t, err)
		}
		return box
	}
	quotes := strings.Repeat(">", 100_000)
	shared := fill("Skräp post", 1, "From here\r\n"+quotes+"From there\r\n"+strings.Repeat("x", 64<<10)+"From within")
	fill(`../..\up`, 1, "outside")
	testkit.NoError(t, s.Mailboxes.SetUndeleteTime(ctx, anna, new(time.Hour)))
	fill("Gone", 501, "deleted")
	testkit.NoError(t, st.Commit.Delete(ctx, anna, "Gone"))
	st.Commit.NewDriver().Step(ctx) // hides some of its messages
	testkit.NoError(t, st.Commit.SetACL(ctx, anna, shared, bo.ID(), commit.Set, mailstore.RightLookup))
	testkit.NoError(t, st.Commit.PutScript(ctx, anna, "../rules", []byte("keep;")))
	testkit.NoError(t, st.Commit.SetForward(ctx, "anna@example.org", []string{"anna@example.net"}))
	testkit.NoError(t, s.Audit.Write(ctx, audit.Event{Who: audit.Who{User: "operator-name"}, Verb: "account passwd", Account: anna.ID()}))
	testkit.NoError(t, s.Audit.Write(ctx, audit.Event{Verb: "former owner", Account: bo.ID(), Object: "anna@example.org"}))
	for id, to := range map[mailstore.AccountID]string{anna.ID(): "friend@example.net", bo.ID(): "stranger@example.net"} {
		out := &commit.Outgoing{Account: id, Envelope: mailstore.Envelope{To: []mailstore.Addressee{{Address: to}}}}
		_, _, err := st.Commit.Send(ctx, commit.NewOp(), &commit.Message{Raw: []byte("Subject: x\r\n\r\n")}, out, nil)
		testkit.NoError(t, errors.Join(err, out.Err))
	}

	var archive bytes.Buffer
	testkit.NoError(t, s.WriteArchive(ctx, anna, &archive))
	z, err := zip.NewReader(bytes.NewReader(archive.Bytes()), int64(archive.Len()))
	testkit.NoError(t, err)
	files := map[string]string{}
	for _, f := range z.File {
		b, err := fs.ReadFile(z, f.Name)
		testkit.NoError(t, err)
		if files[f.Name] = string(b); strings.HasSuffix(f.Name, ".json") && !json.Valid(b) {
			t.Errorf("%s is no JSON: %s", f.Name, b)
		}
		for _, foreign := range []string{"operator-name", "former owner", "stranger"} {
			if bytes.Contains(b, []byte(foreign)) {
				t.Errorf("%s reveals %q", f.Name, foreign)
			}
		}
	}
	for _, want := range [][2]string{
		{"mail/Skräp post.mbox", "X-Status: F\nX-Keywords: $Work\nSubject: number 1\n\n>From here\n>" + quotes + "From there\n"},
		{"mail/Skräp post.mbox", "xFrom within\n\n"}, {"mail/%2E%2E/%2E.%5Cup.mbox", "outside"},
		{"sieve/..%2Frules.sieve", "keep;"}, {"scripts.json", "keep;"}, {"deleted.json", `"messages": 501`},
		{"account.json", `"undelete_seconds": 3600`}, {"addresses.json", "anna@example.net"}, {"mailboxes.json", `\\Trash`},
		{"shares.json", "bo@example.org"}, {"outgoing.json", "friend@example.net"}, {"audit.json", "account passwd"},
	} {
		if !strings.Contains(files[want[0]], want[1]) {
			t.Errorf("%s lacks %.80q", want[0], want[1])
		}
	}
	if n := strings.Count(files["deleted/Gone.mbox"], "From MAILER-DAEMON "); n != 501 {
		t.Errorf("%d deleted messages", n)
	}

	running, cancel := context.WithCancel(ctx)
	defer cancel()
	var second error
	if err := s.WriteArchive(running, anna, hookedWriter(func() { second = s.WriteArchive(ctx, anna, io.Discard); cancel() })); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled download: %v", err)
	}
	if !errors.Is(second, mailstore.ErrLimit) {
		t.Errorf("a second download: %v", second)
	}

	_, _, err = st.Commit.LockAccount(ctx, anna.ID(), []byte("pw"))
	testkit.NoError(t, err)
	anna = st.Open(anna.ID())
	if err := s.WriteArchive(ctx, anna, io.Discard); !errors.Is(err, mailstore.ErrLocked) {
		t.Errorf("without the lock key: %v", err)
	}
	login, err := st.Lookup.Credentials(anna)
	testkit.NoError(t, err)
	key, err := login.LockKey([]byte("pw"))
	testkit.NoError(t, err)
	anna, err = anna.With(key)
	testkit.NoError(t, err)
	testkit.NoError(t, s.WriteArchive(ctx, anna, io.Discard))
}
