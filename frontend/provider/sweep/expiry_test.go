package sweep

import (
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// passAndExpire moves the clock, lets expiry work, and checks the number of messages in a folder of Anna.
func (s *shop) passAndExpire(d time.Duration, folder string, left uint32) {
	s.Helper()
	s.pass(d)
	s.doChores(s.sweeper.ExpireFolders)
	if got := s.readFolder(folder).Exists; got != left {
		s.Fatalf("%s has %d messages, want %d", folder, got, left)
	}
}

// chooseExpiry sets the time of Anna's Trash, as she would.
func (s *shop) chooseExpiry(after time.Duration) {
	s.Helper()
	s.Is(s.Mailboxes.SetOwnFolders(s.ctx, s.Anna, provision.FoldersChange{Trash: &provision.ExpiryChoice{After: after}}), nil)
}

// setPlanExpiry gives Anna a plan with a time for Junk.
func (s *shop) setPlanExpiry(after time.Duration) {
	s.Helper()
	s.Is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(p *lookup.Plan) { p.ExpireJunk = after })), nil)
	s.SetTerms(anna, provision.TermsChange{Plan: "basic"})
}

func TestExpiryIsOffByDefault(t *testing.T) {
	s := newShop(t)
	s.setPlanExpiry(0)
	s.storeMail("Trash", 10)
	s.storeMail("Junk", 10)
	s.passAndExpire(1000*day, "Trash", 1)
	s.passAndExpire(0, "Junk", 1)
	s.expectNotices(0)
}

func TestExpiryCountsFromEntry(t *testing.T) {
	s := newShop(t)
	a := s.Store.Open(s.Anna)
	s.Is(s.Mailboxes.SetUndeleteTime(s.ctx, a, new(3*day)), nil)
	s.storeMail("Archive", 10)
	s.storeMail("Junk", 10)
	s.storeMail("Trash", 10)
	s.passAndExpire(100*day, "Trash", 1)
	first := []mailstore.Range{{First: 1, Last: 1}}
	s.Is(dropValue(s.Commit.Copy(s.ctx, a, s.readFolder("Archive").ID, first, s.readFolder("Trash").ID, true)), nil)

	s.chooseExpiry(30 * day)
	s.passAndExpire(0, "Trash", 1)
	s.passAndExpire(30*day-time.Minute, "Trash", 1)
	s.passAndExpire(2*time.Minute, "Trash", 0)
	s.passAndExpire(0, "Junk", 1)
	s.expectNotices(0)

	// Undelete gives the message its whole time again.
	s.Is(dropValue(s.Mailboxes.Undelete(s.ctx, a, provision.UndeleteRequest{Since: time.Hour})), nil)
	s.passAndExpire(29*day, "Trash", 1)
	s.passAndExpire(2*day, "Trash", 0)
}

func TestExpiryOfPlanIsAnnounced(t *testing.T) {
	s := newShop(t)
	s.setPlanExpiry(30 * day)
	s.passAndExpire(day, "Junk", 0)
	s.expectNotices(0)

	s.setPlanExpiry(0)
	s.storeMail("Junk", 10)
	s.passAndExpire(100*day, "Junk", 1)
	s.setPlanExpiry(30 * day)
	s.passAndExpire(0, "Junk", 1)
	s.expectNotices(1)

	// A longer time needs no mail, and a shorter one begins again.
	s.setPlanExpiry(40 * day)
	s.passAndExpire(35*day, "Junk", 1)
	s.expectNotices(1)
	s.setPlanExpiry(7 * day)
	s.passAndExpire(0, "Junk", 1)
	s.passAndExpire(6*day, "Junk", 1)
	s.passAndExpire(2*day, "Junk", 0)
	s.expectNotices(2)

	// The user's "never" replaces the plan's time.
	s.Is(s.Mailboxes.SetOwnFolders(s.ctx, s.Anna, provision.FoldersChange{Junk: &provision.ExpiryChoice{}}), nil)
	s.storeMail("Junk", 10)
	s.passAndExpire(100*day, "Junk", 1)
	s.Is(s.Mailboxes.SetOwnFolders(s.ctx, s.Anna, provision.FoldersChange{Junk: &provision.ExpiryChoice{FollowPlan: true}}), nil)
	s.passAndExpire(0, "Junk", 1)
	s.passAndExpire(8*day, "Junk", 0)
}

func TestPauseStopsExpiry(t *testing.T) {
	s := newShop(t)
	s.chooseExpiry(day)
	s.storeMail("Trash", 10)
	s.pass(2 * day)
	before, err := s.Settings.ReadSituation()
	s.Is(err, nil)
	profile, _ := s.Lookup.RecallProfile(s.Anna)
	s.Is(s.Closures.PauseErasure(s.ctx), nil)
	due, err := s.sweeper.expireAccount(s.ctx, before, nil, profile)
	if err != nil || !due.Equal(before.Time.Add(expiryRecheck)) {
		t.Fatalf("expiry was not tried: due at %v, error %v", due, err)
	}
	s.passAndExpire(10*day, "Trash", 1)
	s.Is(s.Closures.ResumeErasure(s.ctx), nil)
	s.passAndExpire(0, "Trash", 0)
}

// A user who could not move a message away gets the whole time again.
func TestExpiryWaitsForTheUser(t *testing.T) {
	for name, c := range map[string]struct{ begin, end func(*shop) }{
		"read-only": {
			func(s *shop) { s.SetTerms(anna, provision.TermsChange{Step: "read-only"}) },
			func(s *shop) { s.SetTerms(anna, provision.TermsChange{Step: provision.None}) },
		},
		"closed": {
			func(s *shop) { s.CloseAccount(anna, false) },
			func(s *shop) { s.Is(s.Closures.ReopenAccount(s.ctx, anna, true), nil) },
		},
		"read-only during a pause": {
			func(s *shop) {
				s.Is(s.Closures.PauseErasure(s.ctx), nil)
				s.SetTerms(anna, provision.TermsChange{Step: "read-only"})
			},
			func(s *shop) {
				s.SetTerms(anna, provision.TermsChange{Step: provision.None})
				s.Is(s.Closures.ResumeErasure(s.ctx), nil)
			},
		},
		"restored": {
			func(s *shop) { s.Is(s.Closures.PauseErasure(s.ctx), nil) },
			func(s *shop) {
				s.Incarnation = "restored"
				s.Is(s.Closures.ResumeErasure(s.ctx), nil)
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.chooseExpiry(3 * day)
			s.storeMail("Trash", 10)
			c.begin(s)
			s.passAndExpire(4*day, "Trash", 1)
			c.end(s)
			s.passAndExpire(0, "Trash", 1)
			s.passAndExpire(2*day, "Trash", 1)
			s.passAndExpire(2*day, "Trash", 0)
		})
	}
}

func TestExpiryAfterRestrictionThatEndsJustInTime(t *testing.T) {
	s := newShop(t)
	s.chooseExpiry(3 * day)
	s.storeMail("Trash", 10)
	s.SetTerms(anna, provision.TermsChange{Step: "read-only"})
	s.passAndExpire(3*day-time.Minute, "Trash", 1)
	s.SetTerms(anna, provision.TermsChange{Step: provision.None})
	s.passAndExpire(time.Hour, "Trash", 1)
	s.passAndExpire(4*day, "Trash", 0)
}

// Nobody can move a message while the cluster is down. Expiry may run before the first sweep.
func TestExpiryWaitsAfterOutage(t *testing.T) {
	s := newShop(t)
	s.chooseExpiry(3 * day)
	s.storeMail("Trash", 10)
	s.passAndExpire(0, "Trash", 1)

	s.sweeper.heartbeat.Store(nil) // as in a new process
	s.Store.Advance(4 * day)
	s.doChores(s.sweeper.ExpireFolders)
	s.passAndExpire(2*day, "Trash", 1)
	s.passAndExpire(2*day, "Trash", 0)

	// An earlier outage does not delay a time that the user chooses.
	s.storeMail("Trash", 10)
	s.passAndExpire(2*day, "Trash", 1)
	s.chooseExpiry(day)
	s.passAndExpire(0, "Trash", 0)
}

// A renamed folder keeps its special use, which its user may not know.
func TestExpiryNoticeNamesTheFolder(t *testing.T) {
	s := newShop(t)
	s.redirectMail()
	s.storeMail("Junk", 10)
	s.Is(s.Commit.Rename(s.ctx, s.Store.Open(s.Anna), "Junk", "Offers"), nil)
	s.setPlanExpiry(36 * time.Hour)
	s.passAndExpire(0, "Offers", 1)
	relayed := s.readQueue()
	if len(relayed) != 1 || !strings.Contains(relayed[0], `in the folder "Offers" for 36 hours.`) {
		t.Errorf("the notices: %q", relayed)
	}
}

func TestExpiryOfManyMessages(t *testing.T) {
	s := newShop(t)
	s.chooseExpiry(day)
	s.storeMail("Trash", 10)
	trash := s.readFolder("Trash").ID
	for range 12 {
		all := []mailstore.Range{{First: 1, Last: 1 << 20}}
		s.Is(dropValue(s.Commit.Copy(s.ctx, s.Store.Open(s.Anna), trash, all, trash, false)), nil)
	}
	s.Store.Advance(2 * day)
	s.storeMail("Trash", 10)
	s.passAndExpire(0, "Trash", 1)
}

// The user may have turned expiry off after the backup was made.
func TestExpiryIsAnnouncedAfterRestore(t *testing.T) {
	s := newShop(t)
	s.chooseExpiry(3 * day)
	s.storeMail("Trash", 10)
	s.Incarnation = "restored"
	s.passAndExpire(day, "Trash", 1)
	s.expectNotices(1)
	s.passAndExpire(2*day+time.Hour, "Trash", 1)
	s.passAndExpire(day, "Trash", 0)
}

// The cluster's time ignores clock jumps (H21). While it lags, a message gets a save date that is
// too early.
func TestExpirySurvivesLaggingTime(t *testing.T) {
	s := newShop(t)
	s.chooseExpiry(3 * day)
	wall := s.Store.Now().Add(10 * day)
	s.Settings.WallClock = func() time.Time { return wall }
	s.storeMail("Trash", 10)
	s.doChores(s.sweeper.ExpireFolders)

	s.Store.Advance(10 * day) // the operator confirms the time
	s.Settings.WallClock = nil
	s.Is(s.Commit.AddDomain(s.ctx, "example.org"), nil)
	s.doChores(s.sweeper.ExpireFolders)
	if s.readFolder("Trash").Exists != 1 {
		t.Fatal("a message expired that was deleted a moment ago")
	}
}

// No sending limit stops a forwarded notice, so a user must not be able to cause one at will.
func TestOwnChoiceCausesNoNotice(t *testing.T) {
	s := newShop(t)
	s.setPlanExpiry(7 * day)
	s.storeMail("Junk", 10)
	s.passAndExpire(0, "Junk", 1)
	s.expectNotices(1)
	for _, choice := range []provision.ExpiryChoice{{}, {FollowPlan: true}, {After: 365 * day}, {FollowPlan: true}} {
		s.Is(s.Mailboxes.SetOwnFolders(s.ctx, s.Anna, provision.FoldersChange{Junk: &choice}), nil)
		s.passAndExpire(5*day, "Junk", 1)
		s.expectNotices(1)
	}
	s.passAndExpire(3*day, "Junk", 0)
}
