package userpage

import (
	"slices"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore/timezone"
)

func loadTimeZone(q *request) (any, error) {
	p, err := q.User.Account.ReadPreferences()
	if err != nil {
		return nil, err
	}
	names := timezone.ListNames()
	if p.TimeZone != "" && !slices.Contains(names, p.TimeZone) { // the operator may set other names
		names = slices.Insert(names, 0, p.TimeZone)
	}
	return struct {
		Chosen, Default, Now string
		Names                []string
	}{
		Chosen:  p.TimeZone,
		Default: q.Provision.Lookup.FindDefaultTimeZone().String(),
		Now:     q.FormatTime(q.Access.Now()),
		Names:   names,
	}, nil
}

func saveTimeZone(q *request) error {
	return q.Provision.Mailboxes.SetTimeZone(q.ctx, q.User.Account.ID(), q.readField("zone"))
}

func loadBlocked(q *request) (any, error) {
	p, err := q.User.Account.ReadPreferences()
	if err != nil {
		return nil, err
	}
	return struct {
		Senders []string
		Limit   int
	}{p.Blocked, provision.MaxBlocked}, nil
}

func blockSender(q *request) error {
	return q.Provision.Mailboxes.BlockSender(q.ctx, q.User.Account.ID(), q.readField("sender"))
}

func unblockSender(q *request) error {
	return q.Provision.Mailboxes.UnblockSender(q.ctx, q.User.Account.ID(), q.readField("entry"))
}
