package importjob

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"

	"altmail.se/altmail/frontend/migrate"
)

// task is a folder of the source that needs work.
type task struct {
	box migrate.Mailbox
	// total and done are the folder's part of the Counts.
	total, done int
	lastUID     uint32 // 0 if the folder was empty
	isPartial   bool   // as in listing
}

// hasLostMessages reports whether a later listing lacks a message that the survey saw.
func (t task) hasLostMessages(l *listing) bool {
	return t.total > 0 && (len(l.entries) < t.total || l.entries[t.total-1].UID != t.lastUID)
}

// listing is the messages of a folder of the source.
type listing struct {
	box     migrate.Mailbox
	entries []migrate.Entry
	// isPartial means that the server may have further messages.
	isPartial bool

	folder folder
	isDone []bool // for each entry
	done   int
}

// surveySource lists all folders before anything is copied, which shows the copies whose originals
// have been moved or renumbered. It returns the folders that need work, the virtual ones last.
func (t *turn) surveySource(ctx context.Context) (tasks []task, err error) {
	boxes, err := t.server.Mailboxes(ctx)
	if err != nil {
		return nil, blameServer(err)
	}
	exists := map[string]bool{}
	for i, name := range migrate.AssignNames(boxes) {
		boxes[i].Name = name
		exists[hashName(boxes[i].Path)] = true
	}
	slices.SortStableFunc(boxes, func(a, b migrate.Mailbox) int { return cmp.Compare(a.View, b.View) })
	src := &t.rec.Sources[0]
	if src.Folders == nil {
		src.Folders = map[string]folder{}
	}
	maps.DeleteFunc(src.Folders, func(key string, _ folder) bool { return !exists[key] })

	total, done := 0, 0
	for _, box := range boxes {
		l, err := t.surveyFolder(ctx, box)
		if err != nil {
			return nil, err
		}
		total += len(l.entries)
		done += l.done
		if l.isPartial || l.done < len(l.entries) || l.needsTarget() {
			tasks = append(tasks, l.buildTask())
		}
	}
	t.rec.Total = total
	t.rec.Done = done
	t.refusedFolders.count = 0
	return tasks, nil
}

// surveyFolder gives a folder its number, and matches its messages with their copies.
func (t *turn) surveyFolder(ctx context.Context, box migrate.Mailbox) (*listing, error) {
	l, err := t.listFolder(ctx, box)
	if err != nil {
		return nil, err
	}
	if l.isPartial && len(l.entries) == 0 {
		return l, nil
	}
	if l.hasNewUIDs() {
		src := &t.rec.Sources[0]
		if src.Numbered == math.MaxUint16 {
			return nil, ReasonTooLarge
		}
		src.Numbered++
		l.folder = folder{Number: src.Numbered, UIDValidity: l.box.UIDValidity, Target: l.folder.Target}
	}
	for _, e := range l.entries {
		stored, ok := t.inventory.copies[l.folder.deriveOrigin(e.UID)]
		if !ok {
			continue
		}
		t.inventory.markMatched(stored.fingerprint, stored.isDiscarded)
		if !l.folder.isDone(e.UID) { // the turn that stored it could not save its progress
			t.rec.Copied++
			t.rec.Bytes += uint64(stored.size)
		}
	}
	t.markKnown(l)
	t.rememberFolder(l)
	return l, t.reserveInventory()
}

// listFolder asks the server for the messages of a folder.
func (t *turn) listFolder(ctx context.Context, box migrate.Mailbox) (*listing, error) {
	entries, err := t.server.List(ctx, &box)
	if ctx.Err() != nil || errors.Is(err, migrate.ErrUnreachable) {
		return nil, blameServer(err)
	}
	t.noteAnswer(&t.refusedFolders, err)
	if err != nil && t.willRetrySoon() {
		entries = nil // a partial listing makes the record forget the other messages
	}
	return &listing{
		box:       box,
		entries:   entries,
		isPartial: err != nil,
		folder:    t.rec.Sources[0].Folders[hashName(box.Path)],
		isDone:    make([]bool, len(entries)),
	}, nil
}

// hasNewUIDs reports whether the UIDs in l.folder say nothing about the listed messages. UIDVALIDITY
// alone does not show that, because Courier and Cyrus give one value to several mailboxes.
func (l *listing) hasNewUIDs() bool {
	f := l.folder
	if f.Number == 0 || f.UIDValidity != l.box.UIDValidity {
		return true
	}
	if len(f.Done) == 0 {
		return false
	}
	last := f.Done[len(f.Done)-1][1]
	i := slices.IndexFunc(l.entries, func(e migrate.Entry) bool { return e.UID == last })
	if i < 0 {
		return l.box.UIDNext != 0 && l.box.UIDNext <= last
	}
	date := l.entries[i].Date
	return f.LastDate != 0 && !date.IsZero() && date.Unix() != f.LastDate
}

func (l *listing) buildTask() task {
	t := task{box: l.box, total: len(l.entries), done: l.done, isPartial: l.isPartial}
	if t.total > 0 {
		t.lastUID = l.entries[t.total-1].UID
	}
	return t
}

func (l *listing) isVirtual() bool { return l.box.View != migrate.Ordinary }

// needsTarget reports whether the folder must be created even if it has nothing to copy.
func (l *listing) needsTarget() bool { return l.folder.Target == 0 && !l.isVirtual() }

// markKnown marks the messages that are known to need no work without reading them.
func (t *turn) markKnown(l *listing) {
	for i, e := range l.entries {
		_, hasCopy := t.inventory.copies[l.folder.deriveOrigin(e.UID)]
		if hasCopy || l.folder.isDone(e.UID) || (l.isVirtual() && t.inventory.doneIDs[e.ID]) {
			t.markDone(l, i)
		}
	}
}

func (t *turn) markDone(l *listing, i int) {
	l.isDone[i] = true
	l.done++
	if id := l.entries[i].ID; id != "" {
		t.inventory.doneIDs[id] = true
	}
}

// maxRanges bounds folder.Done in memory.
const maxRanges = 500

// rememberFolder puts the messages that are done into the turn's record. A range includes unlisted
// UIDs only if the listing is whole.
func (t *turn) rememberFolder(l *listing) {
	f := l.folder
	f.Done = nil
	for i, e := range l.entries {
		if !l.isDone[i] {
			continue
		}
		continues := i > 0 && l.isDone[i-1] && (!l.isPartial || l.entries[i-1].UID+1 == e.UID)
		if !continues && len(f.Done) == maxRanges {
			break
		}
		if !continues {
			f.Done = append(f.Done, [2]uint32{e.UID, e.UID})
		}
		f.Done[len(f.Done)-1][1] = e.UID
		f.LastDate = max(0, e.Date.Unix())
	}
	t.rec.Sources[0].Folders[hashName(l.box.Path)] = f
}
