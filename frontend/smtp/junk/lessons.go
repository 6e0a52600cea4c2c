package junk

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// mailboxWindow is how many of a mailbox's newest messages can be lessons.
	mailboxWindow = 2000
	// accountWindow is the number of messages after which no further mailbox of an account is read.
	accountWindow = 20_000
	// rescueWindow is how many of INBOX's last UIDs are checked for rescues that no moveLog has.
	rescueWindow = 200
	// rescueTime is how long a user has to rescue an unread message, before the filter's verdict
	// on it counts as right.
	rescueTime = 48 * time.Hour
)

// class is what a lesson says about a message.
type class int

const (
	classWanted class = iota
	classJunk
	classes // the number of classes
)

// basis says why a message is a lesson. A higher one is preferred.
type basis int

const (
	noLesson    basis = iota
	uncontested       // the filter has put it into Junk, and the user has left it there
	sorted            // the user has answered, archived or filed it
	reported          // the user has moved it into or out of Junk, or has marked it against the filter
)

// lesson is a stored message that shows the filter what is junk or wanted.
type lesson struct {
	account mailstore.AccountID
	content mailstore.ContentID
	class   class
	basis   basis
	arrived time.Time
}

// role is the meaning of a mailbox for training. Mailboxes are read in this order.
type role int

const (
	roleJunk role = iota
	roleInbox
	roleArchive
	roleOther   // it may be a trash whose name we do not know
	roleIgnored // deleted mail and the user's own
)

// archiveNames are the names of the archives of clients that do not know RFC 6154.
var archiveNames = []string{"archive", "archives", "arkiv"}

// junkNames are the names under which such clients and other providers keep spam.
var junkNames = []string{"junk", "junk e-mail", "junk email", "junk mail", "spam", "bulk mail", "skräp", "skräppost",
	"søppelpost", "uønsket mail", "uønsket post", "roskaposti"}

func isJunkName(level string) bool { return slices.Contains(junkNames, level) }

// findRole returns the role of a mailbox. uses has the special uses of all mailboxes by name.
func findRole(name string, uses map[string]mailstore.SpecialUse) role {
	inherited := uses[name]
	for _, superior := range lookup.Superiors(name) {
		inherited |= uses[superior]
	}
	levels := strings.Split(strings.TrimPrefix(strings.ToLower(name), "inbox/"), lookup.Separator)
	switch {
	case inherited&(mailstore.UseTrash|mailstore.UseSent|mailstore.UseDrafts) != 0:
		return roleIgnored
	case slices.ContainsFunc(levels, commit.HasTrashName):
		return roleIgnored
	case uses[name]&mailstore.UseJunk != 0, len(levels) == 1 && isJunkName(levels[0]):
		return roleJunk
	case name == lookup.Inbox:
		return roleInbox
	case inherited&mailstore.UseJunk != 0 || slices.ContainsFunc(levels, isJunkName):
		return roleIgnored // such as Archive/Spam
	case inherited&mailstore.UseArchive != 0 || slices.Contains(archiveNames, levels[0]):
		return roleArchive
	}
	return roleOther
}

func hasKeyword(m *mailstore.Message, keyword string) bool {
	return slices.ContainsFunc(m.Keywords, func(k string) bool { return strings.EqualFold(k, keyword) })
}

// readMarks reports whether a message has the keywords of RFC 9051 section 2.3.2. Thunderbird writes
// the first without its dollar sign.
func readMarks(m *mailstore.Message) (isJunk, isNotJunk bool) {
	return hasKeyword(m, "$Junk") || hasKeyword(m, "Junk"), hasKeyword(m, "$NotJunk")
}

// classifyOutsideJunk returns what a message outside Junk teaches. A move outweighs the keywords,
// because many clients leave them as they were.
func classifyOutsideJunk(m *mailstore.Message, in role, last move) (class, basis) {
	isJunk, isNotJunk := readMarks(m)
	switch {
	case last == movedOut && in != roleOther:
		return classWanted, reported
	case last != notMoved, isJunk && isNotJunk:
		return classWanted, noLesson
	case isJunk:
		return classJunk, reported
	case isNotJunk, in == roleArchive, m.Flags&mailstore.FlagAnswered != 0:
		return classWanted, sorted
	}
	return classWanted, noLesson
}

// classifyInJunk returns what a message in Junk teaches that nobody has moved. verdict is the reason
// for which it was delivered as junk, or empty.
func classifyInJunk(m *mailstore.Message, verdict Reason, now time.Time) (class, basis) {
	isJunk, isNotJunk := readMarks(m)
	switch {
	case isNotJunk && !isJunk && verdict != "":
		return classWanted, reported
	case isJunk || verdict == "": // an import, an upload or the user's Sieve script has put it there
		return classJunk, sorted
	case verdict != ByRspamd && verdict != ByMilter: // the other reasons say nothing about the text
		return classJunk, noLesson
	case m.Flags&mailstore.FlagSeen != 0 || now.Sub(m.SaveDate) >= rescueTime:
		return classJunk, uncontested
	}
	return classJunk, noLesson
}

// lessonFinder derives lessons from stored mail. It is for one goroutine.
type lessonFinder struct {
	lookup *lookup.Reader
	moves  moveLogs
	now    func() time.Time
}

// openTeacher returns an account, or nil if its mail must teach nothing. Every lesson passes this
// check, both when it is found and when it is taught.
func (f *lessonFinder) openTeacher(ctx context.Context, id mailstore.AccountID) (*lookup.Account, error) {
	a, err := f.lookup.Open(ctx, id)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	mayTeach, err := a.MayTrainFilter()
	if err != nil || !mayTeach {
		return nil, err
	}
	return a, nil
}

// listLessons returns the lessons among an account's messages that have changed after since: those
// with the best basis first, and then the newest. upTo is the value of since for the next call.
func (f *lessonFinder) listLessons(
	ctx context.Context, id mailstore.AccountID, since mailstore.ModSeq,
) (found []lesson, upTo mailstore.ModSeq, err error) {
	a, err := f.openTeacher(ctx, id)
	if err != nil || a == nil {
		return nil, since, err
	}
	view := a.Read()
	defer view.Close()
	upTo, err = view.HighestModSeq()
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil, since, nil
	}
	if err != nil {
		return nil, since, err
	}
	// The moves are read after the view is taken, so that they include all that it shows.
	moves, err := f.moves.readGroup(f.lookup, a.Group())
	if err != nil {
		return nil, since, err
	}

	folders, err := a.ReadFolderSettings()
	if err != nil {
		return nil, since, err
	}

	scan := accountScan{account: id, view: view, moves: moves, since: since, now: f.now(), junkInInbox: folders.JunkInInbox}
	if err := scan.readMailboxes(); err != nil {
		return nil, since, err
	}
	slices.SortStableFunc(scan.found, func(a, b lesson) int {
		return cmp.Or(cmp.Compare(b.basis, a.basis), b.arrived.Compare(a.arrived))
	})
	return dropCopies(scan.found), upTo, nil
}

// dropCopies keeps only the first lesson of a message that is in several mailboxes.
func dropCopies(all []lesson) []lesson {
	seen := map[mailstore.ContentID]bool{}
	return slices.DeleteFunc(all, func(l lesson) bool {
		isCopy := seen[l.content]
		seen[l.content] = true
		return isCopy
	})
}

// accountScan collects the lessons in one view of an account.
type accountScan struct {
	account mailstore.AccountID
	view    *lookup.View
	moves   *moveLog
	since   mailstore.ModSeq
	now     time.Time
	// junkInInbox is set if the user has junk delivered to INBOX.
	junkInInbox bool

	rows  int
	found []lesson
}

// readMailboxes reads the changed mailboxes by role, and those of one role from the last changed on.
func (s *accountScan) readMailboxes() error {
	boxes, _, err := s.view.Mailboxes()
	if err != nil {
		return err
	}
	uses := map[string]mailstore.SpecialUse{}
	for _, box := range boxes {
		uses[box.Name] = box.SpecialUse
	}
	boxes = slices.DeleteFunc(boxes, func(box mailstore.Mailbox) bool { return box.Exists == 0 || box.HighestModSeq <= s.since })
	roles := map[mailstore.MailboxID]role{}
	for _, box := range boxes {
		roles[box.ID] = findRole(box.Name, uses)
	}
	slices.SortFunc(boxes, func(a, b mailstore.Mailbox) int {
		return cmp.Or(cmp.Compare(roles[a.ID], roles[b.ID]), cmp.Compare(b.HighestModSeq, a.HighestModSeq))
	})
	for _, box := range boxes {
		if roles[box.ID] == roleIgnored || s.rows >= accountWindow {
			break
		}
		if err := s.readMailbox(box, roles[box.ID]); err != nil {
			return err
		}
	}
	return nil
}

// errWindowFull ends the scan of a mailbox.
var errWindowFull = errors.New("enough messages have been read")

// readMailbox reads up to mailboxWindow messages. Rows can only be read upwards and UIDs have gaps, so
// it goes down from the newest in ranges of growing width.
func (s *accountScan) readMailbox(box mailstore.Mailbox, in role) error {
	limit := s.rows + int(min(box.Exists, mailboxWindow))
	last := int64(box.UIDNext) - 1
	for width := int64(mailboxWindow); last > 0; width *= 2 {
		uids := mailstore.UIDSet{{First: mailstore.UID(max(1, last-width+1)), Last: mailstore.UID(last)}}
		err := s.view.Messages(box.ID, uids, func(m *mailstore.Message) error {
			if err := s.readMessage(m, &box, in); err != nil {
				return err
			}
			s.rows++
			if s.rows == limit {
				return errWindowFull
			}
			return nil
		})
		if errors.Is(err, errWindowFull) {
			return nil
		}
		if err != nil {
			return err
		}
		last -= width
	}
	return nil
}

func (s *accountScan) readMessage(m *mailstore.Message, box *mailstore.Mailbox, in role) error {
	if m.ModSeq <= s.since || m.Flags&mailstore.FlagDeleted != 0 {
		return nil
	}
	last, err := s.findLastMove(m, box, in)
	if err != nil {
		return err
	}
	l := lesson{account: s.account, content: m.Content, arrived: m.InternalDate}
	switch {
	case in != roleJunk:
		l.class, l.basis = classifyOutsideJunk(m, in, last)
	case last == movedIn:
		l.class, l.basis = classJunk, reported
	case last == notMoved:
		verdict, err := s.readVerdict(m)
		if err != nil {
			return err
		}
		l.class, l.basis = classifyInJunk(m, verdict, s.now)
	}
	if l.basis != noLesson {
		s.found = append(s.found, l)
	}
	return nil
}

// findLastMove returns a message's last move into or out of Junk. Other users' moves push that out of
// the group's record. But junk that has entered INBOX well after its delivery shows its rescue by itself.
func (s *accountScan) findLastMove(m *mailstore.Message, box *mailstore.Mailbox, in role) (move, error) {
	last := s.moves.findLast(s.account, m.Content)
	if last != notMoved || in != roleInbox || s.junkInInbox {
		return last, nil
	}
	if box.UIDNext-m.UID > rescueWindow || m.SaveDate.Sub(m.InternalDate) <= 2*maxRefillWait {
		return notMoved, nil
	}
	verdict, err := s.readVerdict(m)
	if err != nil || verdict == "" {
		return notMoved, err
	}
	return movedOut, nil
}

// readVerdict returns the reason for which a message was delivered as junk, or "".
func (s *accountScan) readVerdict(m *mailstore.Message) (Reason, error) {
	content, err := s.view.Content(m.Content)
	if err != nil {
		return "", err
	}
	return Reason(strings.TrimSpace(string(message.Lookup(content.Prefix, "X-Spam-Reason")))), nil
}
