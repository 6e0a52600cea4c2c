package export

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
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
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// exportFixture is an account with something in each file of an export. All of its content has the
// word "secret".
type exportFixture struct {
	t       *testing.T
	service *Exporter
	account *lookup.Account
}

func newExportFixture(t *testing.T) *exportFixture {
	st := storetest.NewWith(t, storetest.Options{TraceFor: func() time.Duration { return time.Hour }})
	log := st.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: st.Ring})
	rules := provision.New(provision.Config{Lookup: st.Lookup, Commit: st.Commit, Audit: log})
	s := New(rules, access.New(rules, nil), nil)
	ctx, anna := t.Context(), st.Account("anna@example.org", "pw")
	f := &exportFixture{t: t, service: s, account: anna}

	testkit.NoError(t, s.Mailboxes.SetUndeleteTime(ctx, anna, new(time.Hour)))
	kept := f.fillMailbox("Kept")
	f.fillMailbox("Gone")
	testkit.NoError(t, st.Commit.Delete(ctx, anna, "Gone"))
	testkit.NoError(t, st.Commit.PutScript(ctx, anna, "rules", []byte("keep; # secret script")))
	for _, box := range []mailstore.MailboxID{0, kept} {
		comment := commit.MetadataChange{Name: "/private/comment", Value: []byte("secret annotation")}
		_, err := st.Commit.SetMetadata(ctx, anna, box, []commit.MetadataChange{comment})
		testkit.NoError(t, err)
	}
	_, err := s.Addresses.SetAlias(ctx, anna.Address(), new("secret note"), nil)
	testkit.NoError(t, err)
	testkit.NoError(t, log.Write(ctx, audit.Event{Verb: "account passwd", Account: anna.ID()}))

	out := &commit.Outgoing{Account: anna.ID()}
	out.Envelope.To = []mailstore.Addressee{{Address: "friend@example.net"}}
	_, _, err = st.Commit.Send(ctx, commit.NewOp(), &commit.Message{Raw: []byte("Subject: secret\r\n\r\n")}, out, nil)
	testkit.NoError(t, errors.Join(err, out.Err))
	refusal := commit.Traced{Account: anna.ID(), Ring: mailstore.RingRefused, TraceEvent: mailstore.TraceEvent{
		Time:    st.Now().UnixMilli(),
		Outcome: mailstore.TraceRefused,
		To:      []string{anna.Address()},
		Detail:  "secret reason",
	}}
	testkit.NoError(t, st.Commit.AddTrace(ctx, commit.NewOp(), []commit.Traced{refusal}))
	return f
}

// fillMailbox creates a mailbox with the messages 1 to 4. They arrived in the seconds around both
// ends of 2020-03-02 (UTC), written in zones where it was another day.
func (f *exportFixture) fillMailbox(name string) mailstore.MailboxID {
	box, err := f.service.Commit.Create(f.t.Context(), f.account, name, 0)
	testkit.NoError(f.t, err)
	for i, text := range []string{
		"2020-03-02T01:59:59+02:00", "2020-03-01T19:00:00-05:00", "2020-03-03T01:59:59+02:00", "2020-03-02T19:00:00-05:00",
	} {
		date, err := time.Parse(time.RFC3339, text)
		testkit.NoError(f.t, err)
		m, err := ingest.Message(fmt.Appendf(nil, "received: by a\r\nReceived: by b\r\nFrom: sender%d@example.net\r\n"+
			"Subject: secret\r\n subject\r\nTo: a@example.org,\r\n b@example.org\r\nThread-Topic: secret\r\n\r\n"+
			"Cc: secret body\r\n", i+1))
		testkit.NoError(f.t, err)
		placement := commit.Placement{Flags: mailstore.FlagSeen, InternalDate: date}
		_, err = f.service.Commit.Append(f.t.Context(), f.account, box,
			[]commit.AppendMessage{{Message: m, Placement: placement}}, 0)
		testkit.NoError(f.t, err)
	}
	return box
}

// exportFiles returns the files of an export by name.
func (f *exportFixture) exportFiles(since, until string, metadataOnly bool) map[string]*strings.Builder {
	limit, err := ParseLimit(since, until, metadataOnly)
	testkit.NoError(f.t, err)
	files := map[string]*strings.Builder{}
	inv, err := TakeInventory(f.account, limit)
	testkit.NoError(f.t, err)
	_, err = f.service.WriteData(f.t.Context(), inv, func(name string) (io.Writer, error) {
		files[name] = &strings.Builder{}
		return files[name], nil
	})
	testkit.NoError(f.t, err)
	return files
}

func TestExportLimitedToDays(t *testing.T) {
	f := newExportFixture(t)
	all, day := f.exportFiles("", "", false), f.exportFiles("2020-03-02", "2020-03-02", false)
	later := f.exportFiles("2020-03-03", "", false)
	for _, c := range []struct {
		file, text     string
		inDay, inLater bool
	}{
		{"deleted/Gone.mbox", "sender1@", false, false},
		{"deleted/Gone.mbox", "sender2@", true, false},
		{"deleted/Gone.mbox", "sender3@", true, false},
		{"deleted/Gone.mbox", "sender4@", false, true},
		{"outgoing.json", "friend@", false, true},
		{"trace.json", "friend@", false, true},
		{"trace.json", "secret reason", false, true},
		{"audit.json", "account passwd", false, true},
		{"account.json", "used_bytes", false, false},
		{"account.json", "used_messages", false, false},
		{"account.json", "recipients_today", false, false},
		{"deleted.json", `"messages"`, false, false},
		{"mailboxes.json", `"messages"`, false, false},
		{"mailboxes.json", "secret annotation", false, false},
		{"account.json", "secret annotation", false, false},
		{"addresses.json", "secret note", false, false},
		{"scripts.json", "secret script", false, false},
	} {
		hasText := func(files map[string]*strings.Builder) bool {
			return files[c.file] != nil && strings.Contains(files[c.file].String(), c.text)
		}
		if !hasText(all) || hasText(day) != c.inDay || hasText(later) != c.inLater {
			t.Errorf("%s has %q: %t without a limit, %t for the day, %t for later days",
				c.file, c.text, hasText(all), hasText(day), hasText(later))
		}
	}
}

// An empty file would show that the user had a mailbox of that name, or deleted mail on other days.
func TestExportHasNoFileForMailOfOtherDays(t *testing.T) {
	for name := range newExportFixture(t).exportFiles("2021-01-01", "", false) {
		if strings.Contains(name, "Gone") {
			t.Errorf("the export has %s", name)
		}
	}
}

// hostileHeaders have content in the fields that an export of metadata shows.
var hostileHeaders = []struct{ name, raw, want string }{
	{
		"line ends of classic Mac OS",
		"From: a@example.net\rSubject: secret\r\rwrite to secret@example.net\r",
		"map[From:[a@example.net]]",
	},
	{
		"line ends that were converted twice",
		"From: a@example.net\r\r\nTo: b@example.net,\r\r\n c@example.net\r\r\n\r\r\nReceived: secret\r\r\n",
		"map[From:[a@example.net] To:[b@example.net, c@example.net]]",
	},
	{
		"a space on the line before an indented body",
		"Received: by a\r\n\tfor b\r\n \r\n  secret\r\n",
		"map[Received:[by a\tfor b]]",
	},
	{
		"a subject among the references (RFC 5322 section 4.5.4)",
		"In-Reply-To: Your message \"secret\" <1@x>\r\nReferences: <0@x> (secret) <1@x>\r\n\r\n",
		"map[In-Reply-To:[<1@x>] References:[<0@x> <1@x>]]",
	},
	{
		"titles as names",
		"From: \"Bo shared secret.pdf\" <a@example.net>\r\nCc: secret: b@example.net (secret);\r\n" +
			"Reply-To: secret text\r\nReturn-Path: <>\r\n\r\n",
		"map[Cc:[b@example.net] From:[a@example.net] Reply-To:[] Return-Path:[]]",
	},
}

func TestMetadataOfHostileHeaders(t *testing.T) {
	f := newExportFixture(t)
	box, err := f.service.Commit.Create(t.Context(), f.account, "Hostile", 0)
	testkit.NoError(t, err)
	for i, c := range hostileHeaders {
		m, err := ingest.Message([]byte(c.raw))
		testkit.NoError(t, err)
		date := time.Date(2019, 1, 1+i, 0, 0, 0, 0, time.UTC)
		_, err = f.service.Commit.Append(t.Context(), f.account, box,
			[]commit.AppendMessage{{Message: m, Placement: commit.Placement{InternalDate: date}}}, 0)
		testkit.NoError(t, err)

		day := date.Format(time.DateOnly)
		var got []struct{ Header map[string][]string }
		testkit.NoError(t, json.Unmarshal([]byte(f.exportFiles(day, day, true)[metadataFile].String()), &got))
		if len(got) != 1 || fmt.Sprint(got[0].Header) != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// FuzzMetadata checks that no header brings the body into an export, whatever its line ends are.
func FuzzMetadata(f *testing.F) {
	for i, c := range hostileHeaders {
		f.Add(c.raw, uint8(i))
	}
	f.Fuzz(func(t *testing.T, header string, choice uint8) {
		lineEnds := []string{"\r\n", "\n", "\r", "\r\r\n"}
		end := lineEnds[int(choice)%len(lineEnds)]
		want := extractMetadata([]byte(header + "x" + end + end))
		got := extractMetadata([]byte(header + "x" + end + end + " body" + end + "Received: body" + end))
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%q with a body, %q without", got, want)
		}
	})
}

func TestExportOfMetadata(t *testing.T) {
	f := newExportFixture(t)
	files := f.exportFiles("2020-03-03", "", true)
	for name, text := range files {
		if strings.Contains(text.String(), "secret") || !json.Valid([]byte(text.String())) {
			t.Errorf("%s has content, or is no JSON: %s", name, text)
		}
	}
	if outgoing := files["outgoing.json"].String(); strings.Contains(outgoing, `"reply"`) {
		t.Errorf("outgoing.json has replies: %s", outgoing)
	}

	type described struct {
		Mailbox, Date string
		Deleted       bool
		UID           int
		Flags         []string
		Header        map[string][]string
	}
	var got []described
	testkit.NoError(t, json.Unmarshal([]byte(files[metadataFile].String()), &got))
	header := map[string][]string{
		"Received": {"by a", "by b"},
		"From":     {"sender4@example.net"},
		"To":       {"a@example.org, b@example.org"},
	}
	want := []described{
		{"Kept", "2020-03-03T00:00:00Z", false, 4, []string{`\Seen`}, header},
		{"Gone", "2020-03-03T00:00:00Z", true, 4, []string{`\Seen`}, header},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("messages.json has %+v, want %+v", got, want)
	}
}
