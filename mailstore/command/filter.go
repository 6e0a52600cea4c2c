package command

import (
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// The bounds of a Sieve script's outcome.
const (
	MaxFiltered = 64             // checks, contents, copies and effects, each
	MaxRemember = 90 * 24 * 3600 // seconds
	maxCreate   = 1_000          // mailboxes of one copy
)

func checkFilters(d *pb.Deliver) error {
	for _, to := range d.GetTo() {
		if f := to.GetFiltered(); f != nil {
			if err := checkFiltered(to.Account, f); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkFiltered(account uint64, f *pb.Filtered) error {
	err := checkBetween("actions", max(len(f.Checks), len(f.Contents), len(f.Copies), len(f.Effects)), 0, MaxFiltered)
	for _, m := range f.Checks {
		err = firstError(err, checkMark(m))
	}
	for _, c := range f.Contents {
		err = firstError(err, checkContent(c))
	}
	for _, c := range f.Copies {
		err = firstError(err, filteredCopy(account, c, len(f.Contents)))
	}
	for _, e := range f.Effects {
		if e.GetOnce() != nil {
			err = firstError(err, checkMark(e.Once))
		}
		if e.GetCopy() != nil {
			err = firstError(err, filteredCopy(account, e.Copy, len(f.Contents)))
		}
		if s := e.GetSend(); s != nil {
			if s.Account != account || !s.Forward {
				return invalidError("sender of an effect")
			}
			err = firstError(err, checkEnqueue(s))
		}
	}
	return err
}

func checkMark(m *pb.Filtered_Mark) error {
	if m.GetSeconds() > MaxRemember {
		return invalidError("seconds")
	}
	return checkLength("key", m.GetKey(), 16)
}

func filteredCopy(account uint64, c *pb.Filtered_Copy, contents int) error {
	if c.GetContent() > uint32(contents) {
		return invalidError("content index")
	}
	err := firstError(checkLength("mailbox hash", c.GetMailbox(), 16), checkFlags(c.GetFlags()), checkKeywords(c.GetKeywords()),
		checkBetween("new mailboxes", len(c.GetCreate()), 0, maxCreate))
	for _, m := range c.GetCreate() {
		if m.GetAccount() != account {
			return invalidError("account of a new mailbox")
		}
		err = firstError(err, createMailbox(m))
	}
	return err
}
