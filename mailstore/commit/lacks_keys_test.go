package commit_test

import (
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// An account that was opened before a lock has the keys of a directory that has missed the lock.
func TestLacksKeys(t *testing.T) {
	testkit.MarkSlow(t)
	const inbox = 1
	annotation := []commit.MetadataChange{{Name: "/private/comment", Value: []byte("a note")}}
	for what, change := range map[string]func(*locked, *lookup.Account) error{
		"a new script": func(l *locked, a *lookup.Account) error {
			return l.s.Commit.PutScript(l.t.Context(), a, "new", []byte("keep;"))
		},
		"a new version of a script": func(l *locked, a *lookup.Account) error {
			return l.s.Commit.PutScript(l.t.Context(), a, "old", []byte("stop;"))
		},
		"an annotation of the account": func(l *locked, a *lookup.Account) error {
			_, err := l.s.Commit.SetMetadata(l.t.Context(), a, 0, annotation)
			return err
		},
		"an annotation of a mailbox": func(l *locked, a *lookup.Account) error {
			_, err := l.s.Commit.SetMetadata(l.t.Context(), a, inbox, annotation)
			return err
		},
		"a share": func(l *locked, a *lookup.Account) error {
			bo := l.s.AddAccount("bo@example.org", "other secret")
			return l.s.Commit.SetACL(l.t.Context(), a, inbox, bo, commit.Set, mailstore.RightRead)
		},
	} {
		t.Run(what, func(t *testing.T) {
			lacksKeys := func(a *lookup.Account) bool {
				v := a.Read()
				defer v.Close()
				lacks, err := v.LacksKeys()
				testkit.NoError(t, err)
				return lacks
			}
			l := newLocked(t, 0)
			stale := l.s.Open(l.id)
			testkit.NoError(t, l.s.Commit.PutScript(t.Context(), stale, "old", []byte("keep;")))
			_, _, err := l.s.Commit.LockAccount(t.Context(), l.id, []byte("first secret"))
			testkit.NoError(t, err)
			_, err = l.s.Commit.UnlockAccount(t.Context(), l.id, []byte("first secret"))
			testkit.NoError(t, err)
			if lacksKeys(stale) {
				t.Fatal("keys are missing before anything was sealed with them")
			}
			current := l.s.Open(l.id)
			testkit.NoError(t, change(l, current))
			if !lacksKeys(stale) {
				t.Error("the missing key was not noticed")
			}
			if lacksKeys(current) {
				t.Error("the current keys are said to be incomplete")
			}
		})
	}
}
