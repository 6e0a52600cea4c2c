package imap

import "strings"

// resemblesMbsync reports whether a command may come from mbsync, which sends no ID and whose tags
// are 1, 2, 3 and so on. Thunderbird has such tags too, but sends ID.
func (s *clientSession) resemblesMbsync(tag string) bool {
	return !s.identified && strings.Trim(tag, "0123456789") == "" && !strings.HasPrefix(tag, "0")
}

// takesRefusalAsFinal reports whether the client might never repeat a command after a NO. A
// temporary error must not stall a client for good (H28).
//
// mbsync 1.4.4 ignores the response code. After a NO to UID FETCH or APPEND it reports success and
// never transfers that message again; after a BYE it does. Other clients must keep their session,
// because mutt, for example, closes the mailbox after a BYE.
func (s *clientSession) takesRefusalAsFinal(tag, name string) bool {
	return (name == "UID FETCH" || name == "APPEND") && s.resemblesMbsync(tag)
}

// takesUpdatesAsResults reports whether the client might take a flag update with a UID for a result
// of the command.
//
// mbsync 1.4.4 lists a mailbox up to the UIDNEXT of its SELECT. It adds each such update to that list,
// and later runs fetch only what follows the list's highest UID. So an update for a newer message makes
// it skip those in between for good. It ignores an update without a UID, which IMAP4rev1 allows.
// IMAP4rev2, CONDSTORE and NOTIFY need the UID, and mbsync uses none of them.
func (c *call) takesUpdatesAsResults() bool {
	s := c.s
	if s.rev2 || s.condStore || s.notify != nil {
		return false
	}
	return c.name == "UID FETCH" && s.resemblesMbsync(c.tag)
}
