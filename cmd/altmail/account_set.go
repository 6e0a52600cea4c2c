package main

import (
	"fmt"
	"slices"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type accountSetCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account."`
	termsFlags
	Step   string `help:"Put the account into a step of non-payment now, and notify its user: reminder, read-only, deferred, closed; or none." placeholder:"STEP"`
	Renews *bool  `help:"Say whether a subscription pays by itself, so that the user is reminded only when it is late. Stripe's events set this too." negatable:""`

	Quota         *config.Size `help:"Storage limit, such as 500MB or 2GiB; 0 is no limit." placeholder:"SIZE"`
	QuotaMessages *uint64      `help:"Messages the account may hold; 0 is no limit." placeholder:"N"`

	TimeZone string    `help:"Time zone of the user's page, notices and vacation days, such as Europe/Stockholm; or default." placeholder:"ZONE"`
	Mask     *[]string `help:"IMAP capabilities to hide from the next login on; or none. A leading + turns an optional one on: +UIDONLY (breaks some clients), +MESSAGELIMIT=N (at most N messages per command)." placeholder:"LIST"`

	ExpireTrash *expiryTime `help:"Expunge messages after this long in Trash, such as 30d; 0 is never, and plan returns to the plan's time." placeholder:"DURATION"`
	ExpireJunk  *expiryTime `help:"Expunge messages after this long in Junk, such as 30d; 0 is never, and plan returns to the plan's time." placeholder:"DURATION"`
	JunkInInbox *bool       `help:"Deliver junk to INBOX, the only folder that POP3 shows, or again to Junk." negatable:""`
	Training    *bool       `help:"Let the spam filter learn from the account's mail, or not. The user can change this on the page." negatable:""`
	Undelete    *expiryTime `help:"Keep deleted mail recoverable for this long, such as 3d; 0 is off, and plan returns to the plan's time. Older deleted mail is dropped." placeholder:"DURATION"`
}

// Help is shown below the summary.
func (c *accountSetCmd) Help() string {
	return "One command changes one of these: the plan and payment, the quota, the time zone, the mask, " +
		"the rules for Trash and Junk, or the undelete time."
}

// accountChange is what one call of the admin API can set.
type accountChange struct {
	name    string
	isGiven bool
	apply   func(*env, adminClient) (*adminpb.Account, error)
}

// listChanges returns the changes that the flags ask for.
func (c *accountSetCmd) listChanges() []accountChange {
	all := []accountChange{
		{"the plan and payment", c.termsFlags != (termsFlags{}) || c.Step != "" || c.Renews != nil, c.setTerms},
		{"the quota", c.Quota != nil || c.QuotaMessages != nil, c.setQuota},
		{"the time zone", c.TimeZone != "", c.setTimeZone},
		{"the mask", c.Mask != nil, c.setMask},
		{"the rules for Trash and Junk", c.ExpireTrash != nil || c.ExpireJunk != nil || c.JunkInInbox != nil || c.Training != nil, c.setFolders},
		{"the undelete time", c.Undelete != nil, c.setUndeleteTime},
	}
	return slices.DeleteFunc(all, func(change accountChange) bool { return !change.isGiven })
}

func (c *accountSetCmd) checkUsage() error {
	changes := c.listChanges()
	if len(changes) == 0 {
		return exit.Errorf(exit.Usage, "give at least one flag, such as --plan or --quota; see altmail account set --help")
	}
	// A command does all that it was asked, or fails (H26). A second call could fail after the first
	// has taken effect.
	if len(changes) > 1 {
		return exit.Errorf(exit.Usage, "nothing was changed: set %s in one command, and %s in another",
			changes[0].name, changes[1].name)
	}
	if c.Mask == nil {
		return nil
	}
	if mask := *c.Mask; len(mask) == 0 || (len(mask) > 1 && slices.Contains(mask, "none")) {
		return exit.Errorf(exit.Usage, "--mask needs capabilities such as QRESYNC,MOVE, or the word none alone")
	}
	return nil
}

func (c *accountSetCmd) Run(e *env, a adminClient) error {
	account, err := c.listChanges()[0].apply(e, a)
	return c.printChanged(e, account, err)
}

func (c *accountSetCmd) setTerms(e *env, a adminClient) (*adminpb.Account, error) {
	return a.SetTerms(e.ctx, &adminpb.SetTermsRequest{
		Address:   c.Address,
		Plan:      c.Plan,
		PaidUntil: c.PaidUntil,
		Customer:  c.Customer,
		Step:      c.Step,
		Renews:    c.Renews,
	})
}

func (c *accountSetCmd) setQuota(e *env, a adminClient) (*adminpb.Account, error) {
	account, err := a.SetQuota(e.ctx, &adminpb.SetQuotaRequest{
		Address:       c.Address,
		QuotaBytes:    countQuotaBytes(c.Quota),
		QuotaMessages: c.QuotaMessages,
	})
	if err != nil {
		return nil, err
	}
	warnOfTinyQuota(e, account.QuotaBytes)
	return account, nil
}

func (c *accountSetCmd) setTimeZone(e *env, a adminClient) (*adminpb.Account, error) {
	return a.SetTimeZone(e.ctx, &adminpb.SetTimeZoneRequest{Address: c.Address, TimeZone: c.TimeZone})
}

func (c *accountSetCmd) setMask(e *env, a adminClient) (*adminpb.Account, error) {
	r := &adminpb.SetMaskRequest{Address: c.Address}
	if !slices.Contains(*c.Mask, "none") {
		r.Capabilities = *c.Mask
	}
	return a.SetMask(e.ctx, r)
}

func (c *accountSetCmd) setFolders(e *env, a adminClient) (*adminpb.Account, error) {
	r := &adminpb.SetFoldersRequest{
		Address:     c.Address,
		Trash:       c.ExpireTrash.encodeExpiry(),
		Junk:        c.ExpireJunk.encodeExpiry(),
		JunkInInbox: c.JunkInInbox,
	}
	if c.Training != nil {
		r.TrainingOff = new(!*c.Training)
	}
	return a.SetFolders(e.ctx, r)
}

func (c *accountSetCmd) setUndeleteTime(e *env, a adminClient) (*adminpb.Account, error) {
	r := &adminpb.SetUndeleteTimeRequest{Address: c.Address}
	if !c.Undelete.fromPlan {
		r.KeepSeconds = new(c.Undelete.after.CountSeconds())
	}
	return a.SetUndeleteTime(e.ctx, r)
}

// expiryTime is a duration, or the word plan.
type expiryTime struct {
	after    config.Duration
	fromPlan bool
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *expiryTime) UnmarshalText(b []byte) error {
	t.fromPlan = string(b) == "plan"
	if t.fromPlan {
		return nil
	}
	err := t.after.UnmarshalText(b)
	if err != nil {
		return fmt.Errorf("%w, or the word plan", err)
	}
	return nil
}

// encodeExpiry returns nil for a flag that was not given.
func (t *expiryTime) encodeExpiry() *adminpb.Expiry {
	if t == nil {
		return nil
	}
	return &adminpb.Expiry{Seconds: t.after.CountSeconds(), FromPlan: t.fromPlan}
}

// listFolderSettings returns the rows of account show for the rules of Trash and Junk that are on.
func listFolderSettings(f *adminpb.Folders) (rows [][]string) {
	if f.GetTrash().GetSeconds() > 0 {
		rows = append(rows, []string{"expiry in Trash", formatExpiry(f.Trash)})
	}
	if f.GetJunk().GetSeconds() > 0 {
		rows = append(rows, []string{"expiry in Junk", formatExpiry(f.Junk)})
	}
	if f.GetJunkInInbox() {
		rows = append(rows, []string{"junk is delivered to", "INBOX"})
	}
	if f.GetTrainingOff() {
		rows = append(rows, []string{"trains the spam filter", "no"})
	}
	return rows
}

func formatExpiry(e *adminpb.Expiry) string {
	if e.FromPlan {
		return formatKeepTime(e.Seconds) + ", from the plan"
	}
	return formatKeepTime(e.Seconds)
}
