package migrate_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/frontend/admin/importsink"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/maildir"
	"altmail.se/altmail/frontend/migrate/mbox"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const address = "anna@example.se"

var (
	plain  = migrate.Options{}
	follow = migrate.Options{Follow: true}
	forced = migrate.Options{Follow: true, AcceptRisk: []string{migrate.RiskRemove}}
	check  = migrate.Options{Check: true}
)

// rig is a real store behind the admin API, and a directory for the source.
type rig struct {
	*testing.T
	store *storetest.Stack
	anna  *lookup.Account
	sink  importsink.Account
	dir   string
	open  func() (migrate.Source, error) // the default is dir as a Maildir
	wrap  func(migrate.Sink) migrate.Sink
}

func newRig(t *testing.T) *rig {
	s := storetest.New(t)
	r := &rig{T: t, store: s, anna: s.Account(address, "password one"), dir: t.TempDir()}
	r.open = func() (migrate.Source, error) { return maildir.Open(t.Context(), r.dir) }
	r.wrap = func(s migrate.Sink) migrate.Sink { return s }
	run, err := os.MkdirTemp("", "s") // short enough for a socket
	testkit.NoError(t, err)
	l, err := admin.Listen(run + "/s")
	testkit.NoError(t, err)
	srv := &http.Server{ConnContext: admin.ConnContext, Handler: admin.New(admin.Config{
		Lookup: s.Lookup, Commit: s.Commit, Log: slog.New(slog.DiscardHandler),
		Provision: provision.New(provisiontest.NewConfig(s)),
		Audit:     s.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: s.Ring}),
	}).API()}
	done := make(chan error)
	go func() { done <- srv.Serve(l) }()
	tr := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", run+"/s") }}
	t.Cleanup(func() {
		tr.CloseIdleConnections()
		testkit.NoError(t, srv.Close())
		<-done
		testkit.NoError(t, os.RemoveAll(run))
	})
	r.sink = importsink.Account{Admin: adminpbconnect.NewAdminClient(&http.Client{Transport: tr}, "http://altmail"), Address: address}
	return r
}

func (r *rig) useMbox() {
	r.open = func() (migrate.Source, error) { return mbox.Open(r.Context(), r.dir, "") }
}

func mail(subject string) string { return "Subject: " + subject + "\r\n\r\n" }

// write creates files from pairs of path and content.
func (r *rig) write(pairs ...string) {
	for p := range slices.Chunk(pairs, 2) {
		path := filepath.Join(r.dir, p[0])
		testkit.NoError(r, os.MkdirAll(filepath.Dir(path), 0o700))
		testkit.NoError(r, os.WriteFile(path, []byte(p[1]), 0o600))
		testkit.NoError(r, os.Chtimes(path, time.Time{}, time.Unix(1_700_000_000, 0)))
	}
}

func (r *rig) remove(paths ...string) {
	for _, p := range paths {
		testkit.NoError(r, os.RemoveAll(filepath.Join(r.dir, p)))
	}
}

func (r *rig) try(o migrate.Options) (*migrate.Report, error) {
	r.Helper()
	src, err := r.open()
	testkit.NoError(r, err)
	defer src.Close()
	r.sink.Source, o.Patience = src.ID(), time.Minute
	return migrate.Run(r.Context(), src, r.wrap(&r.sink), o)
}

// run imports. Each text must occur in a finding, and each finding other than a note
// must contain one of the texts.
func (r *rig) run(o migrate.Options, texts ...string) *migrate.Report {
	r.Helper()
	report, err := r.try(o)
	testkit.NoError(r, err)
	for _, text := range texts {
		if !strings.Contains(fmt.Sprint(report.Findings), text) {
			r.Errorf("%q is not reported: %q", text, report.Findings)
		}
	}
	for _, f := range report.Findings {
		if f.Kind != migrate.Note && !slices.ContainsFunc(texts, func(s string) bool { return strings.Contains(f.String(), s) }) {
			r.Errorf("unexpected: %s", f)
		}
	}
	return report
}

// deliver adds a message to INBOX as SMTP does, and save as APPEND does.
func (r *rig) deliver(subject string) {
	m, err := ingest.Message([]byte(mail(subject)))
	testkit.NoError(r, err)
	testkit.NoError(r, r.store.Commit.Deliver(r.Context(), commit.NewOp(), &m, []commit.Recipient{{Account: r.anna.ID(), Prefix: []byte("Return-Path: <>\r\n")}})[0])
}

func (r *rig) save(subject string) {
	m, err := ingest.Message([]byte(mail(subject)))
	testkit.NoError(r, err)
	_, err = r.store.Commit.Append(r.Context(), r.anna, r.mailbox("INBOX").ID, []commit.AppendMessage{{Message: m}}, 0)
	testkit.NoError(r, err)
}

func (r *rig) mailbox(name string) mailstore.Mailbox {
	r.Helper()
	box, err := r.anna.Mailbox(name)
	testkit.NoError(r, err)
	return box
}

type stored struct {
	mailstore.Message
	box          mailstore.Mailbox
	raw, subject string
}

// contents reads the account without the importer's help.
func (r *rig) contents() (out []stored) {
	v := r.anna.Read()
	defer v.Close()
	boxes, _, err := v.Mailboxes()
	testkit.NoError(r, err)
	for _, box := range boxes {
		testkit.NoError(r, v.Messages(box.ID, []mailstore.Range{{First: 1, Last: 1<<32 - 1}}, func(m *mailstore.Message) error {
			c, err := v.Content(m.Content)
			testkit.NoError(r, err)
			body, err := v.OpenBody(r.Context(), c)
			testkit.NoError(r, err)
			defer body.Close()
			raw, err := body.AppendRange(nil, 0, body.Size())
			_, subject, _ := strings.Cut(string(raw), "Subject: ")
			subject, _, _ = strings.Cut(subject, "\r")
			out = append(out, stored{*m, box, string(raw), subject})
			return err
		}))
	}
	return out
}

// want compares the account with a list of "mailbox:UID=subject+flag+keyword".
func (r *rig) want(want string) {
	r.Helper()
	var got []string
	for _, m := range r.contents() {
		s := fmt.Sprintf("%s:%d=%s", m.box.Name, m.UID, m.subject)
		for i, f := range []mailstore.Flags{mailstore.FlagSeen, mailstore.FlagAnswered, mailstore.FlagFlagged} {
			if m.Flags&f != 0 {
				s += "+" + "SAF"[i:i+1]
			}
		}
		got = append(got, strings.Join(append([]string{s}, slices.Sorted(slices.Values(m.Keywords))...), "+"))
	}
	if got := strings.Join(got, " "); got != want {
		r.Errorf("account:\n got %s\nwant %s", got, want)
	}
}

func (r *rig) wantSubscribed(want ...string) {
	r.Helper()
	got, err := r.anna.Subscriptions()
	if slices.Sort(got); err != nil || !slices.Equal(got, want) {
		r.Errorf("subscriptions: %q, %v", got, err)
	}
}

// hooked lets a test interfere with Append.
type hooked struct {
	migrate.Sink
	hook func(msgs []*migrate.Message, store func([]*migrate.Message) error) error
}

func (h hooked) Append(ctx context.Context, mailbox string, kept bool, msgs []*migrate.Message) (dropped int, err error) {
	err = h.hook(msgs, func(msgs []*migrate.Message) (err error) {
		dropped, err = h.Sink.Append(ctx, mailbox, kept, msgs)
		return err
	})
	return dropped, err
}

func (r *rig) onAppend(hook func(msgs []*migrate.Message, store func([]*migrate.Message) error) error) {
	r.wrap = func(s migrate.Sink) migrate.Sink { return hooked{s, hook} }
}
