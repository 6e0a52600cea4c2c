package offload_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/storetest"
)

// sweepHours is enough for a sweep to begin and to delete its garbage.
const sweepHours = 7*24/3 + 3

// fixture is one account in a stack with a bucket.
type fixture struct {
	*testing.T
	*storetest.Stack
	store   *offloadtest.Store
	account *lookup.Account
	mail    *state.Mail
}

type message struct {
	uid     mailstore.UID
	raw     []byte
	content mailstore.ContentID
	body    cluster.BodyID
}

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	f := &fixture{T: t, Stack: storetest.New(t)}
	f.account = f.Account("anna@example.org", "pw")
	f.mail, _ = f.MailState(f.account.Group())
	f.store = f.AttachBucket()
	return f
}

func newMessage(size int) commit.Message {
	const head = "Subject: test\r\n\r\n"
	raw := append([]byte(head), make([]byte, size)...)
	rand.Read(raw[len(head):])
	return commit.Message{Raw: raw, HeaderLen: len(head), Summary: []byte("summary")}
}

// add appends a message that does not compress.
func (f *fixture) add(size int) message {
	f.Helper()
	return f.addMessage(newMessage(size))
}

func (f *fixture) addMessage(msg commit.Message) (m message) {
	f.Helper()
	res, err := f.Commit.Append(f.Context(), f.account, state.Inbox, []commit.AppendMessage{{Message: msg}}, 0)
	testkit.NoError(f, err)
	m.uid, m.raw = res.UIDs[0], msg.Raw
	v := f.account.Read()
	defer v.Close()
	testkit.NoError(f, v.Messages(state.Inbox, []mailstore.Range{{First: m.uid, Last: m.uid}}, func(row *mailstore.Message) error {
		m.content = row.Content
		return nil
	}))
	r := f.mail.Read()
	testkit.NoError(f, errors.Join(r.ContentBodiesAfter(state.ContentKey{}, func(key state.ContentKey, ref cluster.BodyRef) (bool, error) {
		if key.ID == m.content {
			m.body = ref.ID
		}
		return true, nil
	}), r.Close()))
	return m
}

func (f *fixture) remove(m message) {
	f.Helper()
	testkit.NoError(f, f.Commit.Remove(f.Context(), f.account, state.Inbox, []mailstore.Range{{First: m.uid, Last: m.uid}}))
}

func (f *fixture) findContent(m message) *lookup.Content {
	f.Helper()
	v := f.account.Read()
	defer v.Close()
	c, err := v.Content(m.content)
	testkit.NoError(f, err)
	return c
}

// read returns the error of reading a message. Wrong bytes fail the test.
func (f *fixture) read(m message) error {
	f.Helper()
	b, err := f.account.OpenBody(f.Context(), f.findContent(m))
	if err != nil {
		return err
	}
	var got bytes.Buffer
	if err = errors.Join(b.WriteRange(&got, 0, b.Size()), b.Close()); err == nil && !bytes.Equal(got.Bytes(), m.raw) {
		f.Fatalf("message %d has other bytes", m.uid)
	}
	return err
}

func (f *fixture) findBody(m message) state.Body {
	f.Helper()
	b, _, err := f.mail.Body(m.body)
	testkit.NoError(f, err)
	return b
}

// want checks where messages are, and that they can be read.
func (f *fixture) want(offloaded bool, messages ...message) {
	f.Helper()
	for _, m := range messages {
		if here, b := f.Bodies.Has(f.account.Group(), m.body), f.findBody(m); here == offloaded || (b.Suffix != 0) != offloaded {
			f.Fatalf("message %d: on the node %v, suffix %x; want offloaded %v", m.uid, here, b.Suffix, offloaded)
		}
		testkit.NoError(f, f.read(m))
	}
}

func (f *fixture) wantObjects(n int) {
	f.Helper()
	if keys := f.store.ListBodies(); len(keys) != n {
		f.Fatalf("%d objects, want %d: %.3q", len(keys), n, keys)
	}
}

// wantWarning checks that a warning contains text, or that there is none.
func (f *fixture) wantWarning(text string) {
	f.Helper()
	got := strings.Join(f.status().Warnings, "\n")
	if !strings.Contains(got, text) || text == "" && got != "" {
		f.Fatalf("warnings %q, want %q", got, text)
	}
}

func (f *fixture) status() offload.Status {
	f.Helper()
	s, err := f.Offload.Status(f.Context())
	testkit.NoError(f, err)
	return s
}

func (f *fixture) groupStatus() offload.GroupStatus { return f.status().Groups[f.account.Group()-1] }

func (f *fixture) settings() offload.Settings {
	f.Helper()
	s, err := lookup.ReadRecord[offload.Settings](f.Lookup, offload.SettingsRecord)
	testkit.NoError(f, err)
	return s
}

// findKey returns the key of a message's object, or of another one for its body.
func (f *fixture) findKey(m message, suffix uint64) string {
	if suffix == 0 {
		suffix = f.findBody(m).Suffix
	}
	return f.status().Prefix + "/" + f.account.Group().String() + "/" + offload.Object{Body: m.body, Suffix: suffix}.String()
}

// replaceManager starts offloading again without its memory, like a new leader.
func (f *fixture) replaceManager(change func(*offload.Config)) {
	cfg := f.OffloadConfig()
	change(&cfg)
	f.Offload = offload.New(cfg)
	f.Offload.Connect(f.Lookup, f.Commit)
}
