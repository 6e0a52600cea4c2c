package mbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/tree"
)

// suffix ends the names of the files that Writer creates.
const suffix = ".mbox"

// companions are the extensions and names of files that programs keep beside mailboxes.
var companions = []string{".msf", ".dat", ".json", ".jsonl", ".html", ".txt", ".md", ".log", ".lock", ".plist",
	".sqlite", "table_of_contents"}

// Source reads one file, or all files below a directory. Each file is a mailbox.
type Source struct {
	tree   *tree.Tree
	boxes  []migrate.Mailbox
	failed map[string]error

	path  string // of the most recent List
	spans []span
	keys  []string
}

// Open opens a file or a directory. For a file, name overrides the mailbox's name.
func Open(ctx context.Context, path, name string) (*Source, error) {
	t, err := tree.Open(path)
	if err != nil {
		return nil, err
	}
	s := &Source{tree: t, failed: map[string]error{}}
	if err := s.discoverMailboxes(ctx, name); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), t.Close())
	}
	return s, nil
}

func (s *Source) discoverMailboxes(ctx context.Context, name string) error {
	t := s.tree
	if t.File != "" {
		m := migrate.Mailbox{Name: cmp.Or(name, mailboxName(filepath.Base(t.Path))), Path: t.File}
		if err := s.probeFile(&m); err != nil {
			return err
		}
		s.boxes = append(s.boxes, m)
		return nil
	}
	if name != "" {
		return errors.New("--mailbox applies to a single file, not to a directory")
	}
	if err := t.Walk(ctx, mayHoldMailboxes, s.visitDir); err != nil {
		return err
	}
	if len(s.boxes) == len(s.failed) {
		return errors.New("the directory contains no readable mbox file")
	}
	return nil
}

// mayHoldMailboxes rules out Thunderbird's search files, and hidden directories other than KMail's.
func mayHoldMailboxes(dir string) bool {
	if strings.HasSuffix(dir, ".mozmsgs") {
		return false
	}
	return filepath.Base(dir)[0] != '.' || strings.HasSuffix(dir, ".directory")
}

// isAlias reports whether a file is a link to another place within the tree.
func (s *Source) isAlias(path string, f fs.FileInfo) bool {
	_, err := s.tree.Stat(path)
	return err == nil && f.Mode()&fs.ModeSymlink != 0
}

func (s *Source) visitDir(dir string, files []fs.FileInfo, err error) {
	add := func(m migrate.Mailbox, err error) {
		if s.failed[m.Path] != nil {
			return // a link is seen both as a file and as a directory
		}
		s.boxes = append(s.boxes, m)
		if err != nil {
			s.failed[m.Path] = err
		}
	}
	if err != nil {
		add(migrate.Mailbox{Name: mailboxName(dir), Path: dir}, err)
	}
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		if f.IsDir() || s.isAlias(path, f) {
			continue
		}
		m := migrate.Mailbox{Name: mailboxName(path), Path: path}
		err := s.probeFile(&m)
		companion := f.Name()[0] == '.' || slices.Contains(companions, cmp.Or(filepath.Ext(path), f.Name()))
		if !companion || m.Messages > 0 {
			add(m, err)
		}
	}
}

// probeFile counts the messages of a file and reads its UIDVALIDITY.
func (s *Source) probeFile(m *migrate.Mailbox) error {
	f, info, err := s.tree.Open(m.Path)
	if err != nil {
		return err
	}
	defer f.Close()
	spans, err := scanMessages(f, info.Size())
	m.Messages = len(spans)
	if len(spans) == 0 {
		return err
	}
	if st, _, err := loadMessage(f, spans[0], new([]byte)); err == nil { // List and Read report errors
		m.UIDValidity = st.validity
	}
	return nil
}

// mailboxName maps a path to a name. Thunderbird keeps inferiors in NAME.sbd and KMail
// in .NAME.directory. Apple Mail exports NAME.mbox/mbox.
func mailboxName(path string) string {
	if strings.HasSuffix(path, suffix+"/mbox") {
		path = filepath.Dir(path)
	}
	path, escaped := strings.CutSuffix(path, suffix)
	levels := strings.Split(path, "/")
	for i, l := range levels[:len(levels)-1] {
		if l[0] == '.' {
			l = strings.TrimSuffix(l[1:], ".directory")
		}
		levels[i] = strings.TrimSuffix(l, ".sbd")
	}
	if strings.EqualFold(levels[0], "INBOX") {
		levels[0] = "INBOX"
	}
	path = strings.Join(levels, "/")
	if plain, err := url.PathUnescape(path); escaped && err == nil {
		return plain
	}
	return path
}

// ID implements migrate.Source.
func (s *Source) ID() string { return "mbox:" + s.tree.Path }

// Close implements migrate.Source.
func (s *Source) Close() error { return s.tree.Close() }

// Mailboxes implements migrate.Source.
func (s *Source) Mailboxes(context.Context) ([]migrate.Mailbox, error) {
	return slices.Clone(s.boxes), nil
}

// Subscriptions implements migrate.Source. Every mailbox is subscribed.
func (s *Source) Subscriptions(context.Context) (names []string, err error) {
	for _, m := range s.boxes {
		if s.failed[m.Path] == nil {
			names = append(names, m.Name)
		}
	}
	return names, nil
}

// loadMessage reads a message into *buf and undoes the changes of the mbox format.
func loadMessage(f io.ReaderAt, x span, buf *[]byte) (st state, text []byte, err error) {
	if x.end-x.start > migrate.MaxMessage {
		return st, nil, migrate.ErrTooLong
	}
	size := int(x.end - x.start)
	*buf = slices.Grow((*buf)[:0], size)[:size]
	if n, err := f.ReadAt(*buf, x.start); n < size {
		return st, nil, fmt.Errorf("could not read the file: %w", err)
	}
	st, text = takeState(*buf)
	if !x.counted {
		text = unquoteFromLines(text)
	}
	return st, text, nil
}

// messageKey does not depend on the message's flags or position.
func messageKey(x span, text []byte) string {
	return fmt.Sprint(x.date.Unix(), len(text), xxhash.Sum64(text))
}

// List implements migrate.Source.
// If the file can be read only in part, it returns the messages before the error with it.
func (s *Source) List(ctx context.Context, m *migrate.Mailbox) (out []migrate.Entry, err error) {
	if err := s.failed[m.Path]; err != nil {
		return nil, err
	}
	f, info, err := s.tree.Open(m.Path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	spans, scanErr := scanMessages(f, info.Size())
	s.path = m.Path
	s.spans = nil
	s.keys = nil

	var buf []byte
	var uid uint32
	var deleted deletions
	for i, x := range spans {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		st, text, err := loadMessage(f, x, &buf)
		if i == 0 {
			m.UIDValidity = st.validity
			m.UIDNext = st.lastUID + 1
		}
		if st.expunged && x.mozilla {
			deleted.trusted++
			continue
		}
		if st.expunged { // the field may have come with the message
			deleted.doubtful++
		}
		if i == 0 && st.folderData {
			continue
		}

		uid = chooseUID(st.uid, uid, m.UIDNext)
		e := migrate.Entry{
			Name:     fmt.Sprintf("message %d at byte %d", i+1, x.start),
			UID:      uid,
			Flags:    st.flags,
			Keywords: st.keywords,
		}
		if err == nil { // otherwise Read reports the error
			e.Key = messageKey(x, text)
		}
		out = append(out, e)
		s.spans = append(s.spans, x)
		s.keys = append(s.keys, e.Key)
	}
	deleted.addNotes(m)
	return out, scanErr
}

// chooseUID returns the UID of the message that follows the one with the UID previous. A sender
// can write X-UID too, so the stated UID only counts where it fits.
func chooseUID(stated, previous, uidNext uint32) uint32 {
	if stated > previous && stated < uidNext {
		return stated
	}
	return max(previous+1, uidNext)
}

// deletions counts the messages that X-Mozilla-Status marks as deleted.
type deletions struct {
	trusted  int // Thunderbird stored them, so they are left out
	doubtful int // they are imported
}

func (d deletions) addNotes(m *migrate.Mailbox) {
	if d.doubtful > 0 {
		m.Notes = append(m.Notes, fmt.Sprintf("%d messages that X-Mozilla-Status marks as deleted are imported, "+
			"because Thunderbird does not seem to have stored them", d.doubtful))
	}
	if d.trusted > 0 {
		m.Notes = append(m.Notes, fmt.Sprintf("%d messages that were deleted in Thunderbird are not imported", d.trusted))
	}
}

// Read implements migrate.Source.
func (s *Source) Read(_ context.Context, want []int, fn func(int, migrate.Content) error) error {
	f, _, openErr := s.tree.Open(s.path)
	if openErr != nil { // this fails each message, but not the run
		for _, i := range want {
			if err := fn(i, migrate.Content{Err: openErr}); err != nil {
				return err
			}
		}
		return nil
	}
	defer f.Close()
	for _, i := range want {
		if err := fn(i, s.readMessage(f, i)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Source) readMessage(f io.ReaderAt, i int) migrate.Content {
	_, text, err := loadMessage(f, s.spans[i], new([]byte))
	if err != nil {
		return migrate.Content{Err: err}
	}
	if messageKey(s.spans[i], text) != s.keys[i] {
		return migrate.Content{Err: errors.New("the file changed during the import; run it again")}
	}
	c := migrate.Content{Raw: migrate.Wire(text), Date: s.spans[i].date}
	if c.Date.IsZero() {
		header := c.Raw[:message.Parse(c.Raw).HeaderLen]
		if d, ok := message.ParseDate(message.Lookup(header, "Date")); ok {
			c.Date = d
		}
	}
	return c
}
