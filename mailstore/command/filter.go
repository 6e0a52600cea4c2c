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
	longest := max(len(f.Checks), len(f.Contents), len(f.Copies), len(f.Effects))
	if err := checkBetween("actions", longest, 0, MaxFiltered); err != nil {
		return err
	}
	for _, m := range f.Checks {
		if err := checkMark(m); err != nil {
			return err
		}
	}
	for _, c := range f.Contents {
		if err := checkContent(c); err != nil {
			return err
		}
	}
	for _, c := range f.Copies {
		if err := checkFilteredCopy(account, c, len(f.Contents)); err != nil {
			return err
		}
	}
	for _, e := range f.Effects {
		if err := checkEffect(account, e, len(f.Contents)); err != nil {
			return err
		}
	}
	return nil
}

func checkEffect(account uint64, e *pb.Filtered_Effect, contents int) error {
	if e.GetOnce() != nil {
		if err := checkMark(e.Once); err != nil {
			return err
		}
	}
	if e.GetCopy() != nil {
		if err := checkFilteredCopy(account, e.Copy, contents); err != nil {
			return err
		}
	}
	send := e.GetSend()
	if send == nil {
		return nil
	}
	if send.Account != account || !send.Forward {
		return invalidError("sender of an effect")
	}
	return checkEnqueue(send)
}

func checkMark(m *pb.Filtered_Mark) error {
	if m.GetSeconds() > MaxRemember {
		return invalidError("seconds")
	}
	return checkLength("key", m.GetKey(), idLen)
}

func checkFilteredCopy(account uint64, c *pb.Filtered_Copy, contents int) error {
	if c.GetContent() > uint32(contents) {
		return invalidError("content index")
	}
	if err := checkLength("mailbox hash", c.GetMailbox(), idLen); err != nil {
		return err
	}
	if err := checkFlags(c.GetFlags()); err != nil {
		return err
	}
	if err := checkKeywords(c.GetKeywords()); err != nil {
		return err
	}
	if err := checkBetween("new mailboxes", len(c.GetCreate()), 0, maxCreate); err != nil {
		return err
	}
	for _, m := range c.GetCreate() {
		if m.GetAccount() != account {
			return invalidError("account of a new mailbox")
		}
		if err := checkNestedMailbox(m); err != nil {
			return err
		}
	}
	return nil
}
