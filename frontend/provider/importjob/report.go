package importjob

import (
	"context"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
)

// maxOmissions bounds the report. An import that would leave out more fails.
const maxOmissions = 2000

func (t *turn) omitFolder(l *listing, why string) error {
	return t.addOmission(l.formatLine("all or a part of it", why))
}

func (c *copier) omitMessage(i int, why string) error {
	return c.addOmission(c.describeMessage(i, why))
}

// noteDoubts adds to the report how a new copy may differ from its original. Some servers only
// estimate sizes, so a small difference is no sign of loss.
func (c *copier) noteDoubts(f fetched) {
	if size := uint64(len(f.message.Raw)); size < uint64(c.entries[f.index].Size)/4*3 {
		c.rec.Findings.addRemark(c.describeMessage(f.index, "the old server sent only "+humanize.IBytes(size)))
	}
	if f.lacksDate {
		c.rec.Findings.addRemark(c.describeMessage(f.index, "it had no valid date, and got that of the import"))
	}
}

// describeMessage returns a line of the report about a listed message.
func (l *listing) describeMessage(i int, why string) string {
	e := l.entries[i]
	what := fmt.Sprint("UID ", e.UID)
	if !e.Date.IsZero() {
		what += ", received " + e.Date.Format("2006-01-02 15:04 -0700")
	}
	if e.Size > 0 {
		what += ", " + humanize.IBytes(uint64(e.Size))
	}
	return l.formatLine(what, why)
}

// formatLine returns a line of the report. The folder's name is the only text of the old server that
// the user gets from us, so it is cut and quoted.
func (l *listing) formatLine(what, why string) string {
	return fmt.Sprintf("- Folder %.80q, %s: %s.\n", l.box.Name, what, why)
}

func (t *turn) addOmission(line string) error {
	if len(t.omissions) == maxOmissions {
		return ReasonUnreadable
	}
	t.omissions = append(t.omissions, line)
	return nil
}

// rememberOmissions puts the turn's omissions into its record, in place of those of earlier turns.
func (t *turn) rememberOmissions() error {
	t.rec.LeftOut = len(t.omissions)
	return t.rec.Findings.setOmissions(t.omissions)
}

// sendReport mails the result of a finished import.
func (t *turn) sendReport(ctx context.Context) error {
	subject := "Your old mail is here"
	text := "The import of your old mail has finished. Nothing was changed at the old server, " +
		"and its password is erased here.\n" + describeCounts(t.rec.Status)
	switch {
	case len(t.omissions) > 0:
		subject += ", but some was left out"
	case t.rec.Findings.Remarks != "":
		subject += ", but some needs a check"
	}
	text += describeFindings(strings.Join(t.omissions, ""), t.rec.Findings)
	text += "\nIf Trash and Junk empty themselves in this account, that also applies to the mail " +
		"that was copied into them. Its time counts from the import.\n" +
		"\nTo get mail that reaches the old account later, start the import again. It copies nothing twice.\n"
	return t.mailUser(ctx, t.account.ID(), t.rec.Run, Finished, subject, text)
}

// sendNotice mails the user that an import has paused or ended early, if the record says so.
func (s Service) sendNotice(ctx context.Context, id mailstore.AccountID) error {
	return s.changeRecord(ctx, id, func(r *record) error {
		if !r.OwesNotice {
			return nil
		}
		r.OwesNotice = false
		subject := "The import of your old mail has failed"
		advice := "Keep the old account, because mail may be missing here. Its password is erased here. " +
			"If you start the import again, it copies only what is missing."
		switch r.State {
		case Canceled:
			subject = "The import of your old mail was stopped"
			advice = "Your old mail is NOT all here, so keep the old account. Its password is erased here. " +
				"Start the import again to copy what is missing."
		case Paused:
			subject = "The import of your old mail is paused"
			advice = "It continues by itself when it can. After " + provision.DescribeDuration(maxPause) + ", it gives up."
		}
		omissions, err := r.Findings.readOmissions()
		if err != nil {
			return fmt.Errorf("read what the import has left out: %w", err)
		}
		text := subject + ". " + r.Reason.Explain() + "\n\n" + advice + "\n" + describeCounts(r.Status)
		text += describeFindings(omissions, r.Findings)
		return s.mailUser(ctx, id, r.Run, r.State, subject, text)
	})
}

func describeCounts(s Status) string {
	text := fmt.Sprintf("\nOld account: %q at %s\n", s.User, s.Server)
	if (s.State == Failed || s.State == Canceled) && s.Total == 0 {
		return text
	}
	return text + fmt.Sprintf("Messages there: %d\nCopied: %d (%s)\nCopied before, or already here: %d\nLeft out: %d\n",
		s.Total, s.Copied, humanize.IBytes(s.Bytes), s.CountKnown(), s.LeftOut)
}

// mailUser puts a mail into the INBOX, once for each state of a run.
func (s Service) mailUser(ctx context.Context, id mailstore.AccountID, run string, state State, subject, text string) error {
	if page := s.Settings.ReadPolicy().Page; page != "" {
		text += "\n" + page + "import\n"
	}
	return s.Notifier.NotifyUserOnce(ctx, provision.DeriveOp(fmt.Sprintln("import", run, state)), id, subject, text)
}
