package userpage

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
)

func TestFolders(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	b.get("folders").want(200, `value="plan" selected>default (never)`)

	b.post("folders", "trash", "604800", "junk", "plan", "inbox", "on", "password", password).
		want(200, "selected>after 7 days").want(200, `name="inbox" checked`)
	want := provision.Folders{Trash: provision.FolderExpiry{After: 7 * 24 * time.Hour, IsOwn: true}, JunkInInbox: true}
	b.post("folders", "trash", "soon", "junk", "plan", "password", password).want(422, "hoose a time")
	b.post("folders", "trash", "4000000000", "junk", "plan", "password", password).want(422, "at most 3650 days")
	b.post("folders", "trash", "1", "junk", "1") // without the password
	if got := testkit.Must(s.rules.Mailboxes.DescribeFolders(s.open(anna))); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}

	// A time that the page does not offer survives a change of something else.
	odd := provision.FoldersChange{Junk: &provision.ExpiryChoice{After: 3 * 24 * time.Hour}}
	testkit.NoError(t, s.rules.Mailboxes.SetFolders(t.Context(), s.open(anna).ID(), odd))
	b.get("folders").want(200, `value="259200" selected>after 3 days`)
}

func TestOptOutOfTraining(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	b.post("folders", "trash", "plan", "junk", "plan", "no-training", "on", "password", password).
		want(200, `name="no-training" checked`)
	testkit.NoError(t, s.rules.Mailboxes.SetFolders(t.Context(), s.open(anna).ID(), provision.FoldersChange{JunkInInbox: new(true)}))
	if testkit.Must(s.open(anna).MayTrainFilter()) {
		t.Error("the account teaches after its user has opted out")
	}
	b.post("folders", "trash", "plan", "junk", "plan", "password", password).want(200, `name="no-training">`)
	if !testkit.Must(s.open(anna).MayTrainFilter()) {
		t.Error("the account does not teach after its user has opted in")
	}
}
