package userpage

import (
	"slices"
	"strconv"
	"time"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
)

// expiryDays are the times, in days, that the page offers for Trash and Junk. 0 is never.
var expiryDays = []int{0, 1, 7, 14, 30, 90, 365}

// followPlan is the form's value for the time of the plan. Other values are seconds.
const followPlan = "plan"

// expiryOption is one choice of a time.
type expiryOption struct {
	Value, Label string
	Chosen       bool
}

func describeExpiry(after time.Duration) string {
	if after == 0 {
		return "never"
	}
	return "after " + provision.DescribeDuration(after)
}

// listExpiryOptions returns the choices for a folder, among them its present time.
func listExpiryOptions(e provision.FolderExpiry) []expiryOption {
	var times []time.Duration
	for _, days := range expiryDays {
		times = append(times, time.Duration(days)*24*time.Hour)
	}
	if e.IsOwn && !slices.Contains(times, e.After) { // the operator may set other times
		times = append(times, e.After)
		slices.Sort(times)
	}
	options := []expiryOption{{Value: followPlan, Label: "default (" + describeExpiry(e.InPlan) + ")", Chosen: !e.IsOwn}}
	for _, after := range times {
		options = append(options, expiryOption{
			Value:  strconv.FormatInt(int64(after/time.Second), 10),
			Label:  describeExpiry(after),
			Chosen: e.IsOwn && after == e.After,
		})
	}
	return options
}

func loadFolders(q *request) (any, error) {
	folders, err := q.Provision.Mailboxes.DescribeFolders(q.User.Account)
	if err != nil {
		return nil, err
	}
	undelete, err := q.User.Account.FindUndeleteTime()
	if err != nil {
		return nil, err
	}
	return struct {
		Trash, Junk []expiryOption
		JunkInInbox bool
		TrainingOff bool
		Undelete    time.Duration
	}{listExpiryOptions(folders.Trash), listExpiryOptions(folders.Junk), folders.JunkInInbox, folders.TrainingOff, undelete}, nil
}

// parseExpiry returns the choice that a value of the form stands for.
func parseExpiry(value string) (*provision.ExpiryChoice, error) {
	if value == followPlan {
		return &provision.ExpiryChoice{FollowPlan: true}, nil
	}
	seconds, err := strconv.ParseUint(value, 10, 32)
	if err != nil {
		return nil, mailstore.NewError(errInput, "choose a time for Trash and for Junk")
	}
	return &provision.ExpiryChoice{After: time.Duration(seconds) * time.Second}, nil
}

func saveFolders(q *request) error {
	trash, err := parseExpiry(q.readField("trash"))
	if err != nil {
		return err
	}
	junk, err := parseExpiry(q.readField("junk"))
	if err != nil {
		return err
	}
	change := provision.FoldersChange{
		Trash:       trash,
		Junk:        junk,
		JunkInInbox: new(q.readField("inbox") != ""),
		TrainingOff: new(q.readField("no-training") != ""),
	}
	return q.Provision.Mailboxes.SetOwnFolders(q.ctx, q.User.Account.ID(), change)
}
