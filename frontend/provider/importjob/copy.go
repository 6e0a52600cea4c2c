package importjob

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// A batch is stored when it reaches one of these limits, or when progress is due to be saved.
const (
	batchMessages = 100
	batchBytes    = 4 << 20
)

// copier copies one folder.
type copier struct {
	*turn
	*listing
	// discards means that the copies go to Trash or Junk.
	discards bool
	batch    []fetched
	bytes    int // in batch
}

// fetched is a message that waits to be stored.
type fetched struct {
	index       int // in the listing
	fingerprint mailstore.Hash
	message     commit.ImportMessage
	lacksDate   bool // at the source
}

// copyFolders does the tasks in order. It returns nil before the last one only if mustRetry holds.
func (t *turn) copyFolders(ctx context.Context, tasks []task) error {
	for _, task := range tasks {
		if task.box.View != migrate.Ordinary && t.willRetrySoon() {
			return nil // it would put the refused mail of other folders into the archive
		}
		err := t.copyFolder(ctx, task)
		if errors.Is(err, ReasonUnreadable) && t.mustRetry() { // the server seems to refuse everything
			t.omissions = t.omissions[:t.omittedBeforeThrottling]
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// copyFolder stores the missing messages of a folder, and notes in the report what it leaves out.
func (t *turn) copyFolder(ctx context.Context, task task) error {
	if task.isPartial { // the survey has counted that refusal among its neighbors
		t.refusedFolders.count = 0
	}
	l, err := t.listFolder(ctx, task.box)
	if err != nil {
		return err
	}
	if l.hasNewUIDs() || (l.isPartial && len(l.entries) == 0) {
		return t.omitFolder(l, "the old server did not open it, or changed it meanwhile")
	}
	if !l.isPartial && task.hasLostMessages(l) {
		if err := t.requestRepeat(l); err != nil {
			return err
		}
	}
	t.markKnown(l)
	t.rec.Total += len(l.entries) - task.total
	t.rec.Done += l.done - task.done
	defer t.rememberFolder(l)

	c := &copier{turn: t, listing: l}
	err = c.copyMissing(ctx)
	switch {
	case errors.Is(err, errNoTarget):
		return t.omitFolder(l, "your account has too many folders")
	case err == nil && l.isPartial:
		return t.omitFolder(l, "the old server listed only some of its messages")
	}
	return err
}

// requestRepeat asks for another turn to find the messages that have left a folder. After maxRepeats,
// it reports them instead.
func (t *turn) requestRepeat(l *listing) error {
	if t.rec.Work.Repeats >= maxRepeats {
		return t.addOmission(l.formatLine("messages that were moved out of it meanwhile", "start the import again to find them"))
	}
	t.mustRepeat = true
	return nil
}

func (c *copier) copyMissing(ctx context.Context) error {
	if !c.isVirtual() {
		box, err := c.openTarget(ctx)
		if err != nil {
			return err
		}
		c.discards = c.inventory.isDiscarding(box.Name, box.SpecialUse)
	}
	var missing []int
	for i, isDone := range c.isDone {
		if !isDone {
			missing = append(missing, i)
		}
	}
	var storeErr error
	readErr := c.server.Read(ctx, missing, func(i int, content migrate.Content) error {
		c.noteMessageAnswer(i, content.Err)
		storeErr = c.receiveMessage(ctx, i, content)
		return storeErr
	})
	if errors.Is(storeErr, ReasonUnreadable) { // the batch may be all that a throttled turn gets
		return cmp.Or(c.storeBatch(ctx), storeErr)
	}
	if storeErr != nil {
		return storeErr
	}
	storeErr = c.storeBatch(ctx) // it keeps what has arrived before an error
	if readErr != nil {
		return blameServer(readErr)
	}
	return storeErr
}

// noteMessageAnswer is noteAnswer for a message.
func (c *copier) noteMessageAnswer(i int, result error) {
	if errors.Is(result, migrate.ErrTooLong) {
		return
	}
	if i > 0 && c.isDone[i-1] { // scattered damage is no row, although a later turn asks for nothing else
		c.refusedMessages.count = 0
	}
	c.noteAnswer(&c.refusedMessages, result)
}

// receiveMessage handles one message from the server, and stores the batch and the progress when due.
func (c *copier) receiveMessage(ctx context.Context, i int, content migrate.Content) error {
	if err := c.addToBatch(i, content); err != nil {
		return err
	}
	mustSave := time.Now().After(c.nextSave)
	if !mustSave && len(c.batch) < batchMessages && c.bytes < batchBytes {
		return nil
	}
	if err := c.storeBatch(ctx); err != nil {
		return err
	}
	if !mustSave {
		return nil
	}
	c.rememberFolder(c.listing)
	return c.saveProgress(ctx)
}

// addToBatch adds a message to the batch, unless it must be left out or the account has it.
func (c *copier) addToBatch(i int, content migrate.Content) error {
	switch {
	case errors.Is(content.Err, migrate.ErrTooLong):
		return c.omitMessage(i, "it is too large")
	case content.Err != nil:
		return c.omitMessage(i, "the old server did not send it")
	case len(content.Raw) == 0:
		return c.omitMessage(i, "it is empty")
	case ingest.CheckHeader(content.Raw) != nil:
		return c.omitMessage(i, "its header is too large")
	}
	message, err := ingest.Message(content.Raw)
	if err != nil {
		return c.omitMessage(i, "it is malformed")
	}
	fingerprint := commit.ComputeFingerprint(c.account, &message)
	if c.inventory.matchMessage(fingerprint, c.isVirtual(), c.discards) {
		return c.countDone(i)
	}
	e := c.entries[i]
	m := commit.ImportMessage{From: c.rec.Sources[0].Salt, Origin: c.folder.deriveOrigin(e.UID), Movable: true}
	m.Message = message
	m.Flags = e.Flags
	m.Keywords = c.repairKeywords(e.Keywords)
	m.InternalDate = repairDate(cmp.Or(content.Date, c.readTime()))
	c.batch = append(c.batch, fetched{index: i, fingerprint: fingerprint, message: m, lacksDate: content.Date.IsZero()})
	c.bytes += len(content.Raw)
	return nil
}

// repairKeywords returns the closest keywords that one message can have.
func (c *copier) repairKeywords(keywords []string) (valid []string) {
	for _, k := range keywords {
		if len(valid) == migrate.MaxKeywords || len(k) > maxPath {
			c.rec.Findings.LostKeywords = true
			continue
		}
		valid = append(valid, migrate.RepairKeyword(k))
	}
	return valid
}

// repairDate replaces a zone that is a day or more away from UTC.
func repairDate(date time.Time) time.Time {
	if _, offset := date.Zone(); (time.Duration(offset) * time.Second).Abs() >= day {
		return date.UTC()
	}
	return date
}

// countDone notes that a message needs no more work, which is progress.
func (c *copier) countDone(i int) error {
	c.markDone(c.listing, i)
	c.rec.Done++
	c.rec.Reason = ""
	c.rec.Work.Attempts = 0
	return c.reserveInventory()
}

// storeBatch empties the batch. It returns ReasonFull at the first message that has no room.
func (c *copier) storeBatch(ctx context.Context) error {
	c.budget.meter.Pay()
	defer c.budget.meter.Skip()
	batch := c.batch
	c.batch = nil
	c.bytes = 0
	for len(batch) > 0 {
		quota, err := c.account.Quota()
		if err != nil {
			return err
		}
		n := countFitting(quota, batch)
		size := uint64(len(batch[0].message.Raw))
		switch {
		case n > 0:
			err = c.storeOrOmit(ctx, batch[:n])
		case hasRoom(lookup.Quota{LimitBytes: quota.LimitBytes}, size):
			c.rec.Work.Need = size
			err = ReasonFull
		default:
			n = 1
			err = c.omitMessage(batch[0].index, "it is larger than your account")
		}
		if err != nil {
			return err
		}
		batch = batch[n:]
	}
	return nil
}

// countFitting returns how many leading messages of a batch have room.
func countFitting(quota lookup.Quota, batch []fetched) int {
	for i, f := range batch {
		size := uint64(len(f.message.Raw))
		if !hasRoom(quota, size) {
			return i
		}
		quota.UsedBytes += size
		quota.UsedMessages++
	}
	return len(batch)
}

// storeOrOmit stores messages. If the store rejects them, it finds those that are at fault.
func (c *copier) storeOrOmit(ctx context.Context, batch []fetched) error {
	stored, err := c.storeMessages(ctx, batch)
	if !isRejection(err) {
		return err
	}
	if len(batch) > 1 {
		for single := range slices.Chunk(batch[stored:], 1) {
			if err := c.storeOrOmit(ctx, single); err != nil {
				return err
			}
		}
		return nil
	}
	if m := &batch[0].message; len(m.Keywords) > 0 { // the account may have too many
		m.Keywords = nil
		c.rec.Findings.LostKeywords = true
		return c.storeOrOmit(ctx, batch)
	}
	return c.omitMessage(batch[0].index, "it exceeds a limit of this service")
}
