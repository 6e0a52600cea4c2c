package litter_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provider/provision/litter"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// user has an account with an undelete time. Each of its messages has a name, kept as a keyword.
type user struct {
	*testing.T
	stack   *storetest.Stack
	account *lookup.Account
}

func newUser(t *testing.T) user {
	stack := storetest.New(t)
	u := user{t, stack, stack.Account("anna@example.org", "pw")}
	testkit.NoError(t, stack.Commit.SetUndeleteTime(t.Context(), u.account, new(300*24*time.Hour)))
	return u
}

func (u user) findMailbox(name string) mailstore.MailboxID {
	u.Helper()
	box, err := u.account.Mailbox(name)
	testkit.NoError(u, err)
	return box.ID
}

// compose returns a message. An empty id gives no Message-ID.
func compose(id, subject, body string) string {
	text := fmt.Sprintf("To: bo@example.org\r\nSubject: %s\r\n\r\n%s\r\n", subject, body)
	if id == "" {
		return text
	}
	return "Message-ID: <" + id + "@example.org>\r\n" + text
}

func (u user) upload(box, name, text string, flags mailstore.Flags) {
	u.Helper()
	m, err := ingest.Message([]byte(text))
	testkit.NoError(u, err)
	placed := commit.AppendMessage{Message: m, Placement: commit.Placement{Flags: flags, Keywords: []string{name}}}
	_, err = u.stack.Commit.Append(u.Context(), u.account, u.findMailbox(box), []commit.AppendMessage{placed}, 0)
	testkit.NoError(u, err)
	u.stack.Advance(time.Second)
}

// list returns the names and UIDs of a mailbox's messages.
func (u user) list(box string) (names []string, uids []mailstore.UID) {
	view := u.account.Read()
	defer view.Close()
	everything := mailstore.UIDSet{{First: 1, Last: math.MaxUint32}}
	testkit.NoError(u, view.Messages(u.findMailbox(box), everything, func(m *mailstore.Message) error {
		names = append(names, m.Keywords[0])
		uids = append(uids, m.UID)
		return nil
	}))
	return names, uids
}

func (u user) findUIDs(box string, wanted ...string) (set mailstore.UIDSet) {
	names, uids := u.list(box)
	for i, name := range names {
		if slices.Contains(wanted, name) {
			set = set.Add(uids[i])
		}
	}
	return set
}

func (u user) expunge(box string, names ...string) {
	u.Helper()
	testkit.NoError(u, u.stack.Commit.Remove(u.Context(), u.account, u.findMailbox(box), u.findUIDs(box, names...)))
}

func (u user) moveToTrash(box, name string) {
	u.Helper()
	from, to := u.findMailbox(box), u.findMailbox("Trash")
	_, err := u.stack.Commit.Copy(u.Context(), u.account, from, u.findUIDs(box, name), to, true)
	testkit.NoError(u, err)
}

// saveVersions saves the drafts v1 to v3, and passes each former one to remove.
func (u user) saveVersions(makeID func(n int) string, remove func(name string)) {
	for n := 1; n <= 3; n++ {
		u.upload("Drafts", fmt.Sprint("v", n), compose(makeID(n), "plan", fmt.Sprint(n)), mailstore.FlagDraft)
		if n > 1 {
			remove(fmt.Sprint("v", n-1))
		}
	}
}

func (u user) expungeDraft(name string) { u.expunge("Drafts", name) }

// undelete brings back a mailbox or all, and checks the count of litter and all mail of the account.
func (u user) undelete(mailbox string, wantLitter int, want string) {
	u.Helper()
	selected, err := u.stack.Commit.SelectDeletions(u.Context(), u.account, 0, mailbox)
	testkit.NoError(u, err)
	removed, err := litter.Remove(u.Context(), u.account, selected)
	testkit.NoError(u, err)
	_, err = u.stack.Commit.Undelete(u.Context(), u.account, selected)
	testkit.NoError(u, err)
	var all []string
	for _, box := range []string{"INBOX", "Archive", "Drafts", "Sent", "Trash"} {
		names, _ := u.list(box)
		for _, name := range names {
			all = append(all, box+"/"+name)
		}
	}
	if got := strings.Join(all, " "); got != want || removed != wantLitter {
		u.Fatalf("got %q and %d left out, want %q and %d", got, removed, want, wantLitter)
	}
}

var idSchemes = map[string]func(int) string{
	"one id":  func(int) string { return "draft" },
	"new ids": func(n int) string { return fmt.Sprint("draft", n) },
	"no id":   func(int) string { return "" },
}

func TestDrafts(t *testing.T) {
	stories := map[string]func(u user, makeID func(int) string){
		"replaced, then lost": func(u user, makeID func(int) string) {
			u.saveVersions(makeID, u.expungeDraft)
			u.undelete("Drafts", 2, "Drafts/v3")
			u.expungeDraft("v3")
			u.undelete("", 2, "Drafts/v3")
			u.undelete("", 2, "Drafts/v3")
		},
		"expunged before the next is saved": func(u user, makeID func(int) string) {
			u.upload("Drafts", "v1", compose(makeID(1), "plan", "1"), 0)
			u.expungeDraft("v1")
			u.upload("Drafts", "v2", compose(makeID(2), "plan", "2"), 0)
			u.undelete("", 1, "Drafts/v2")
		},
		"by way of Trash": func(u user, makeID func(int) string) {
			u.saveVersions(makeID, func(name string) { u.moveToTrash("Drafts", name) })
			u.stack.Advance(time.Hour)
			u.moveToTrash("Drafts", "v3")
			u.expunge("Trash", "v1", "v2", "v3")
			u.undelete("", 2, "Trash/v3")
		},
		"sent": func(u user, makeID func(int) string) {
			u.saveVersions(makeID, u.expungeDraft)
			u.upload("Sent", "sent", compose(makeID(4), "plan", "4"), 0)
			u.expungeDraft("v3")
			u.undelete("", 3, "Sent/sent")
		},
		"folder deleted": func(u user, makeID func(int) string) {
			u.saveVersions(makeID, u.expungeDraft)
			testkit.NoError(t, u.stack.Commit.Delete(u.Context(), u.account, "Drafts"))
			u.undelete("Drafts", 2, "Drafts/v3")
		},
		"the later version discarded first": func(u user, makeID func(int) string) {
			u.saveVersions(makeID, func(string) {})
			u.expungeDraft("v3")
			u.expungeDraft("v2")
			u.undelete("", 0, "Drafts/v1 Drafts/v3 Drafts/v2")
		},
		"received mail with its id": func(u user, makeID func(int) string) {
			u.upload("Drafts", "v1", compose(makeID(1), "plan", "1"), mailstore.FlagDraft)
			u.upload("INBOX", "forged", compose(makeID(1), "plan", "2"), 0)
			u.expungeDraft("v1")
			u.undelete("", 0, "INBOX/forged Drafts/v1")
		},
	}
	for scheme, makeID := range idSchemes {
		for name, play := range stories {
			t.Run(scheme+"/"+name, func(t *testing.T) { play(newUser(t), makeID) })
		}
	}
}

func TestOtherDraftReplacesNothing(t *testing.T) {
	u := newUser(t)
	u.upload("Drafts", "monday", compose("1", "report", "1"), mailstore.FlagDraft)
	u.upload("Drafts", "tuesday", compose("2", "report", "2"), mailstore.FlagDraft)
	u.stack.Advance(time.Hour)
	u.upload("Drafts", "subject", compose("3", "party", "3"), mailstore.FlagDraft)
	u.upload("Drafts", "to", strings.Replace(compose("4", "report", "4"), "bo@", "cleo@", 1), mailstore.FlagDraft)
	u.expungeDraft("monday")
	u.undelete("", 0, "Drafts/tuesday Drafts/subject Drafts/to Drafts/monday")
}

func TestUnrelatedDraftSavedAtTheSameTime(t *testing.T) {
	for name, headers := range map[string][2]string{
		"no subject or recipient": {"From: anna@example.org", "From: anna@example.org"},
		"other Cc":                {"Subject: party\r\nCc: bo@example.org", "Subject: party\r\nCc: cleo@example.org"},
		"other Bcc":               {"Subject: party\r\nBcc: bo@example.org", "Subject: party\r\nBcc: cleo@example.org"},
	} {
		t.Run(name, func(t *testing.T) {
			u := newUser(t)
			u.upload("Drafts", "lost", headers[0]+"\r\n\r\none\r\n", mailstore.FlagDraft)
			u.upload("Drafts", "other", headers[1]+"\r\n\r\ntwo\r\n", mailstore.FlagDraft)
			u.expungeDraft("lost")
			u.undelete("", 0, "Drafts/other Drafts/lost")
		})
	}
}

func TestReplaceCommand(t *testing.T) {
	u := newUser(t)
	u.upload("Drafts", "v1", compose("1", "one", "1"), mailstore.FlagDraft)
	m, err := ingest.Message([]byte(compose("2", "two", "2")))
	testkit.NoError(t, err)
	next := []commit.AppendMessage{{Message: m, Placement: commit.Placement{Keywords: []string{"v2"}}}}
	_, err = u.stack.Commit.Append(u.Context(), u.account, u.findMailbox("Drafts"), next, 1)
	testkit.NoError(t, err)
	u.undelete("Drafts", 1, "Drafts/v2")
}

func TestMovedByUpload(t *testing.T) {
	for scheme, makeID := range idSchemes {
		t.Run(scheme, func(t *testing.T) {
			u := newUser(t)
			for n, name := range []string{"a", "lost", "b"} {
				u.upload("INBOX", name, compose(makeID(n), "news", name), 0)
			}
			u.upload("Archive", "a", "X-TUID: 123\r\n"+compose(makeID(0), "news", "a"), 0)
			u.expunge("INBOX", "a", "lost", "b")
			u.upload("Archive", "b", strings.ReplaceAll(compose(makeID(2), "news", "b"), "\r", ""), 0)
			u.undelete("", 2, "INBOX/lost Archive/a Archive/b")

			u.expunge("Archive", "a")
			u.undelete("", 2, "INBOX/lost Archive/b Archive/a")
			u.expunge("Archive", "a")
			u.undelete("INBOX", 1, "INBOX/lost INBOX/a Archive/b")
			u.undelete("", 2, "INBOX/lost INBOX/a Archive/b")
		})
	}
}

func TestSharedMessageIDIsNoMove(t *testing.T) {
	original := compose("1", "news", "pay 100")
	for name, other := range map[string]string{
		"list copy":   "List-Id: <go.example.org>\r\n" + original,
		"received":    "Received: by example.org\r\n" + original,
		"forged body": compose("1", "news", "pay 900"),
	} {
		t.Run(name, func(t *testing.T) {
			u := newUser(t)
			u.upload("INBOX", "lost", original, 0)
			u.upload("Sent", "other", other, 0)
			u.expunge("INBOX", "lost")
			u.undelete("", 0, "INBOX/lost Sent/other")
		})
	}
}

func TestMailToOneself(t *testing.T) {
	u := newUser(t)
	text := compose("1", "note", "milk")
	const trace = "Received: by example.org\r\n"
	m, err := ingest.Message([]byte(text))
	testkit.NoError(t, err)
	to := commit.Recipient{Account: u.account.ID(), Prefix: []byte(trace)}
	to.Keywords = []string{"received"}
	testkit.NoError(t, u.stack.Commit.Deliver(u.Context(), commit.NewOp(), &m, []commit.Recipient{to})[0])
	u.upload("Sent", "sent", text, 0)
	u.expunge("INBOX", "received")
	u.undelete("", 0, "INBOX/received Sent/sent")

	u.upload("Archive", "moved", trace+text, 0)
	u.expunge("INBOX", "received")
	u.undelete("", 1, "Archive/moved Sent/sent")
}

func TestLockedAccount(t *testing.T) {
	u := newUser(t)
	u.saveVersions(idSchemes["one id"], u.expungeDraft)
	u.upload("INBOX", "a", compose("1", "news", "a"), 0)
	_, _, err := u.stack.Commit.LockAccount(u.Context(), u.account.ID(), []byte("pw"))
	testkit.NoError(t, err)
	u.account = u.stack.Open(u.account.ID())
	u.upload("Archive", "a", compose("1", "news", "a"), 0)
	u.expunge("INBOX", "a")
	u.expungeDraft("v3")
	u.undelete("", 3, "Archive/a Drafts/v3")
}

func TestCopyMarkedDeletedIsNoMove(t *testing.T) {
	u := newUser(t)
	u.upload("INBOX", "a", compose("1", "news", "a"), 0)
	u.upload("Archive", "a", compose("1", "news", "a"), mailstore.FlagDeleted)
	u.expunge("INBOX", "a")
	u.undelete("", 0, "INBOX/a Archive/a")
}
