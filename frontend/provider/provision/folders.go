package provision

import (
	"context"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Mailboxes holds the rules for Trash and Junk, deleted mail and a user's preferences.
type Mailboxes struct {
	Lookup *lookup.Reader
	Commit *commit.Writer

	Settings  *Settings
	Directory *Directory
}

// Folders describes what happens to the mail in an account's Trash and Junk.
type Folders struct {
	Trash, Junk FolderExpiry
	// JunkInInbox means that junk is delivered to INBOX.
	JunkInInbox bool
	// TrainingOff means that the junk filter learns nothing from the account's mail.
	TrainingOff bool
}

// FolderExpiry holds the time after which a message is expunged from a folder. 0 means never.
type FolderExpiry struct {
	After  time.Duration // the time in force
	InPlan time.Duration
	IsOwn  bool // the account has a time of its own
}

// FoldersChange holds new settings for Trash and Junk. A nil field changes nothing.
type FoldersChange struct {
	Trash, Junk *ExpiryChoice
	JunkInInbox *bool
	TrainingOff *bool
}

// ExpiryChoice is the plan's time, or else After.
type ExpiryChoice struct {
	FollowPlan bool
	After      time.Duration
}

// DescribeFolders returns an account's settings for Trash and Junk, as this node knows them.
func (s *Mailboxes) DescribeFolders(a *lookup.Account) (Folders, error) {
	allowed, err := a.ReadAllowance()
	if err != nil {
		return Folders{}, err
	}
	settings, err := a.ReadFolderSettings()
	if err != nil {
		return Folders{}, err
	}
	training, err := a.ReadTraining()
	if err != nil {
		return Folders{}, err
	}
	describeExpiry := func(own lookup.Expiry, inPlan time.Duration) FolderExpiry {
		if own.After == nil {
			return FolderExpiry{After: inPlan, InPlan: inPlan}
		}
		return FolderExpiry{After: *own.After, InPlan: inPlan, IsOwn: true}
	}
	return Folders{
		Trash:       describeExpiry(settings.Trash, allowed.ExpireTrash),
		Junk:        describeExpiry(settings.Junk, allowed.ExpireJunk),
		JunkInInbox: settings.JunkInInbox,
		TrainingOff: training.Off,
	}, nil
}

// SetFolders changes an account's settings for Trash and Junk, for the operator. A new or shorter
// time is mailed to the user, and counts from that mail.
func (s *Mailboxes) SetFolders(ctx context.Context, id mailstore.AccountID, ch FoldersChange) error {
	return s.changeFolders(ctx, id, ch, nil)
}

// SetOwnFolders is SetFolders for the account's user. It causes no mail, because no sending limit
// would stop that from being forwarded. A time that the user chooses applies at once, also to the
// messages that are in the folder already. The plan's time counts from now.
func (s *Mailboxes) SetOwnFolders(ctx context.Context, id mailstore.AccountID, ch FoldersChange) error {
	a, _, err := s.Directory.openOwn(ctx, id)
	if err != nil {
		return err
	}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return err
	}
	return s.changeFolders(ctx, id, ch, &allowed.Plan)
}

// changeFolders commits a change. usersPlan is the account's plan if its user makes the change, and
// otherwise nil.
func (s *Mailboxes) changeFolders(
	ctx context.Context, id mailstore.AccountID, ch FoldersChange, usersPlan *lookup.Plan,
) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := commit.ChangeAccountRecord(ctx, s.Commit, id, lookup.RecordFolders, func(f *lookup.FolderSettings) error {
		if ch.JunkInInbox != nil {
			f.JunkInInbox = *ch.JunkInInbox
		}
		err := s.applyExpiryChoice(f, trashFolder, ch.Trash, usersPlan)
		if err != nil {
			return err
		}
		return s.applyExpiryChoice(f, junkFolder, ch.Junk, usersPlan)
	})
	if err != nil || ch.TrainingOff == nil {
		return err
	}
	return commit.ChangeAccountRecord(ctx, s.Commit, id, lookup.RecordTraining, func(t *lookup.Training) error {
		t.Off = *ch.TrainingOff
		return nil
	})
}

// applyExpiryChoice records the choice for a folder, unless it is nil or the present one.
func (s *Mailboxes) applyExpiryChoice(
	settings *lookup.FolderSettings, folder ExpiringFolder, choice *ExpiryChoice, usersPlan *lookup.Plan,
) error {
	e := folder.FindExpiry(settings)
	if choice == nil || choice.isInForce(*e) {
		return nil
	}
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return err
	}
	byUser := usersPlan != nil
	if choice.FollowPlan {
		e.After = nil
		if byUser {
			known := folder.FindInPlan(*usersPlan)
			*e = lookup.Expiry{Known: known, Since: now.WaitStart, Incarnation: now.Incarnation, Notices: e.Notices}
		}
		return nil
	}
	err = checkExpiry(choice.After)
	if err != nil {
		return err
	}
	e.After = new(choice.After)
	if byUser || choice.After == 0 {
		*e = lookup.Expiry{After: e.After, Known: choice.After, Incarnation: now.Incarnation, Notices: e.Notices}
	}
	return nil
}

// isInForce reports whether a folder has the chosen setting already.
func (c ExpiryChoice) isInForce(e lookup.Expiry) bool {
	if c.FollowPlan {
		return e.After == nil
	}
	return e.After != nil && *e.After == c.After
}

// ExpiringFolder is a kind of mailbox whose messages can expire.
type ExpiringFolder struct {
	Use  mailstore.SpecialUse
	Name string
}

// FindExpiry returns the folder's part of an account's settings.
func (f ExpiringFolder) FindExpiry(settings *lookup.FolderSettings) *lookup.Expiry {
	if f.Use == mailstore.UseJunk {
		return &settings.Junk
	}
	return &settings.Trash
}

// FindInPlan returns the time after which a plan lets the folder's messages expire.
func (f ExpiringFolder) FindInPlan(p lookup.Plan) time.Duration {
	if f.Use == mailstore.UseJunk {
		return p.ExpireJunk
	}
	return p.ExpireTrash
}

var (
	trashFolder = ExpiringFolder{Use: mailstore.UseTrash, Name: "Trash"}
	junkFolder  = ExpiringFolder{Use: mailstore.UseJunk, Name: "Junk"}
	// ExpiringFolders lists Trash and Junk.
	ExpiringFolders = []ExpiringFolder{trashFolder, junkFolder}
)
