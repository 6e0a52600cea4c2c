package maildir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/tree"
)

// ErrNoMaildir means that a directory contains no Maildir folder.
var ErrNoMaildir = errors.New("not a Maildir: it has no directory named cur or new")

// RiskSize is the name under which an operator sets Source.AnySize.
const RiskSize = "wrong-size"

// Source reads a tree of Maildirs. The old server may keep using it.
type Source struct {
	// AnySize accepts files that do not have the size given in their names.
	AnySize bool

	tree    *tree.Tree
	readDir func(dir string) ([]fs.FileInfo, error) // replaced in tests
	boxes   []migrate.Mailbox
	failed  map[string]error // directories that could not be searched

	dir   string // of the most recent List
	files []file
}

// file is one message.
type file struct {
	path, key string
	name      Name
	uid       uint32
}

// Open finds the folders of a Maildir, in the Maildir++ layout or as nested directories.
func Open(ctx context.Context, dir string) (*Source, error) {
	t, err := tree.Open(dir)
	if err != nil {
		return nil, err
	}
	s := &Source{tree: t, readDir: t.ReadDir, failed: map[string]error{}}
	if t.File == "" {
		if err := s.discoverFolders(ctx); err != nil {
			return nil, errors.Join(err, t.Close())
		}
	}
	if len(s.boxes) == len(s.failed) {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, ErrNoMaildir), t.Close())
	}
	return s, nil
}

// subs are in the order in which files move, so a moving file is seen at least once.
var subs = []string{"new", "cur"}

func (s *Source) discoverFolders(ctx context.Context) error {
	var notes []string
	enter := func(dir string) bool {
		switch filepath.Base(dir) {
		case "cur", "new", "tmp":
			return s.hasFile(dir + "/cur") // a folder can happen to have this name
		case "..DOVECOT-TRASHED", ".dovecot.sieve":
			return false
		}
		if s.isOtherAccount(dir) {
			notes = append(notes, dir+" is another cPanel account and is left out")
			return false
		}
		return true
	}
	if err := s.tree.Walk(ctx, enter, s.visitDir); err != nil {
		return err
	}
	if len(s.boxes) > 0 {
		s.boxes[0].Notes = notes
	}
	return nil
}

func (s *Source) hasFile(path string) bool {
	_, err := s.tree.Lstat(path)
	return err == nil
}

// isOtherAccount reports whether a directory is another account of a cPanel customer. cPanel keeps
// those below the main account's Maildir, and links them as .user@example_org.
func (s *Source) isOtherAccount(dir string) bool {
	domain := strings.ReplaceAll(filepath.Dir(dir), ".", "_")
	return s.hasFile("." + filepath.Base(dir) + "@" + domain)
}

// visitDir adds a directory as a mailbox if it is a folder or cannot be read.
func (s *Source) visitDir(dir string, files []fs.FileInfo, err error) {
	if err != nil {
		s.failed[dir] = err
	} else if !slices.ContainsFunc(files, marksFolder) {
		return
	}
	s.boxes = append(s.boxes, migrate.Mailbox{Name: mailboxName(dir), Path: dir})
}

// marksFolder reports whether a file shows that its directory is a Maildir folder.
func marksFolder(f fs.FileInfo) bool {
	return f.Name() == "dovecot-uidlist" || (slices.Contains(subs, f.Name()) && !f.Mode().IsRegular())
}

func mailboxName(dir string) string {
	if dir == "." {
		return "INBOX"
	}
	levels := strings.Split(dir, "/")
	for i, l := range levels {
		l, dotted := strings.CutPrefix(l, ".")
		parent, kmail := strings.CutSuffix(l, ".directory")
		switch {
		case dotted && kmail && i < len(levels)-1:
			levels[i] = decodeLevel(parent)
		case dotted:
			levels[i] = FolderName(l)
		default:
			levels[i] = decodeLevel(l)
		}
	}
	return strings.Join(levels, "/")
}

// ID implements migrate.Source.
func (s *Source) ID() string { return "maildir:" + s.tree.Path }

// Close implements migrate.Source.
func (s *Source) Close() error { return s.tree.Close() }

// Mailboxes implements migrate.Source.
func (s *Source) Mailboxes(ctx context.Context) ([]migrate.Mailbox, error) {
	out := slices.Clone(s.boxes)
	for i := range out {
		m := &out[i]
		if l, err := s.uidList(m.Path); err == nil { // List reports the error
			m.UIDValidity = l.UIDValidity
			m.UIDNext = l.NextUID
		}
		m.Messages = s.tree.Count(m.Path+"/cur") + s.tree.Count(m.Path+"/new")
	}
	return out, ctx.Err()
}

// Subscriptions implements migrate.Source. Without a subscriptions file every mailbox
// is subscribed, because some clients would otherwise show none.
func (s *Source) Subscriptions(context.Context) (names []string, err error) {
	for _, path := range []string{"subscriptions", "courierimapsubscribed"} {
		found := false
		err := s.tree.Parse(path, func(r io.Reader) (err error) {
			found = true
			names, err = ParseSubscriptions(r)
			return err
		})
		if err != nil {
			return nil, err
		}
		if !found {
			continue
		}
		if path == "courierimapsubscribed" {
			for i := range names {
				names[i] = strings.TrimPrefix(names[i], "INBOX/")
			}
		}
		return names, nil
	}
	for _, m := range s.boxes {
		names = append(names, m.Name)
	}
	return names, nil
}

// uidList reads Dovecot's list of UIDs, or else Courier's, which has the format of
// Dovecot's version 1.
// With an error it returns an empty list, with which the caller can go on.
func (s *Source) uidList(dir string) (l *UIDList, err error) {
	for _, name := range []string{"dovecot-uidlist", "courierimapuiddb"} {
		err = s.tree.Parse(filepath.Join(dir, name), func(r io.Reader) (err error) {
			l, err = ParseUIDList(r)
			return err
		})
		if err != nil {
			break
		}
		if l != nil {
			return l, nil
		}
	}
	return &UIDList{NextUID: 1}, err
}

// List implements migrate.Source.
// If a directory or the keywords cannot be read, it returns the messages that it
// has found together with the error.
func (s *Source) List(_ context.Context, m *migrate.Mailbox) ([]migrate.Entry, error) {
	if err := s.failed[m.Path]; err != nil {
		return nil, err
	}
	l, err := s.uidList(m.Path)
	if errors.Is(err, ErrFormat) || errors.Is(err, tree.ErrLink) {
		m.Notes = append(m.Notes, err.Error())
	} else if err != nil {
		return nil, err // importing now would lose the UIDs for good
	}
	s.dir = m.Path
	byKey, scanErr := s.scanFolder(l.UIDs)
	if _, err := s.tree.Lstat(m.Path + "/cur"); err != nil && len(byKey) < len(l.UIDs) {
		return nil, fmt.Errorf("the folder has a list of UIDs but no directory cur: %w", err)
	}
	s.files, m.UIDNext = assignUIDs(byKey, l)
	m.UIDValidity, m.Lost = l.UIDValidity, l.UIDValidity == 0

	letters, courier, keywordErr := s.readKeywords()
	if letters[25] != "" {
		m.Notes = append(m.Notes,
			"all 26 keywords of this folder are in use; Dovecot keeps any further keywords in its index, "+
				"and only an import over IMAP brings them")
	}
	out := make([]migrate.Entry, len(s.files))
	for i, f := range s.files {
		e := migrate.Entry{
			Key:      f.key,
			Name:     f.path,
			UID:      f.uid,
			UIDL:     l.UIDLs[f.uid],
			Flags:    f.name.Flags,
			Keywords: courier[f.name.Base],
		}
		for _, k := range f.name.Keywords {
			if letters[k] != "" {
				e.Keywords = append(e.Keywords, letters[k])
			}
		}
		out[i] = e
	}
	if scanErr != nil {
		return out, scanErr
	}
	return out, keywordErr
}

// readKeywords returns Dovecot's keywords of the current folder by letter, or else Courier's by
// base name. With an error it returns those that it has read so far.
func (s *Source) readKeywords() (letters [26]string, courier map[string][]string, err error) {
	err = s.tree.Parse(filepath.Join(s.dir, "dovecot-keywords"), func(r io.Reader) (err error) {
		letters, err = ParseKeywords(r)
		return err
	})
	if err != nil {
		return letters, nil, err
	}
	if letters != [26]string{} {
		return letters, nil, nil
	}
	courier, err = s.courierKeywords()
	return letters, courier, err
}

// scanFolder returns the files of the current folder by key. A directory listing can miss a
// file that is being renamed, so it looks twice if an expected name is absent.
// If a directory cannot be read, it returns the files of the other one with the error.
func (s *Source) scanFolder(expected map[string]uint32) (out map[string]file, failed error) {
	scan := folderScan{expected: expected, seen: map[string]bool{}, files: map[string]file{}}
	for range 2 {
		for _, sub := range subs {
			dir := filepath.Join(s.dir, sub)
			entries, err := s.readDir(dir)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				failed = err
			}
			scan.addEntries(dir, entries)
		}
		if len(scan.seen) == len(expected) {
			break
		}
	}
	return scan.files, failed
}

// folderScan collects the message files of a folder.
type folderScan struct {
	expected map[string]uint32 // by base name
	seen     map[string]bool   // the expected names that were found
	files    map[string]file   // by key
}

// addEntries adds those entries of a directory that may be messages.
func (scan *folderScan) addEntries(dir string, entries []fs.FileInfo) {
	for _, info := range entries {
		name := ParseName(info.Name())
		_, isExpected := scan.expected[name.Base]
		isPlainDir := info.IsDir() && !isExpected && name.Base == info.Name()
		if strings.HasPrefix(name.Base, ".") || isPlainDir {
			continue
		}
		key := fmt.Sprint(name.Base, "/", info.Size(), info.ModTime().Unix())
		scan.files[key] = file{path: dir + "/" + info.Name(), key: key, name: name}
		if isExpected {
			scan.seen[name.Base] = true
		}
	}
}

// assignUIDs sorts files by UID. Files that are not in the list get the UIDs that
// Dovecot will give them.
func assignUIDs(byKey map[string]file, l *UIDList) (files []file, next uint32) {
	for _, f := range byKey {
		f.uid = l.UIDs[f.name.Base]
		files = append(files, f)
	}
	slices.SortFunc(files, func(a, b file) int {
		if a.uid != b.uid {
			return cmp.Compare(a.uid-1, b.uid-1) // 0 wraps around and sorts last
		}
		return cmp.Or(compareNames(a.name.Base, b.name.Base), cmp.Compare(a.path, b.path))
	})
	next = max(l.NextUID, 1)
	for i := range files {
		if files[i].uid == 0 {
			files[i].uid = next
			next++
		}
	}
	return files, next
}

// compareNames orders names like "1700000009.M98765P7.host" as Dovecot does: by
// seconds, then by microseconds if both have them, then as text.
func compareNames(a, b string) int {
	secA, restA := leadingNumber(a)
	secB, restB := leadingNumber(b)
	if secA != secB {
		return cmp.Compare(secA, secB)
	}
	microA, okA := parseMicroseconds(restA)
	microB, okB := parseMicroseconds(restB)
	if okA && okB && microA != microB {
		return cmp.Compare(microA, microB)
	}
	return cmp.Compare(restA, restB)
}

func leadingNumber(s string) (n uint64, rest string) {
	rest = strings.TrimLeft(s, "0123456789")
	if n, err := strconv.ParseUint(s[:len(s)-len(rest)], 10, 64); err == nil {
		return n, rest
	}
	return 0, rest
}

func parseMicroseconds(s string) (uint64, bool) {
	s, dot := strings.CutPrefix(s, ".")
	s, _, _ = strings.Cut(s, ".")
	_, s, found := strings.Cut(s, "M")
	n, _ := leadingNumber(s)
	return n, dot && found
}

// Read implements migrate.Source.
func (s *Source) Read(_ context.Context, want []int, fn func(int, migrate.Content) error) error {
	for _, i := range want {
		if err := fn(i, s.readMessage(&s.files[i])); err != nil {
			return err
		}
	}
	return nil
}

func (s *Source) readMessage(f *file) migrate.Content {
	if f.path == "" {
		return migrate.Content{Err: errMoved}
	}
	raw, st, err := s.tree.ReadFile(f.path)
	if errors.Is(err, fs.ErrNotExist) { // a flag change renames the file
		if err := s.refreshPaths(f); err != nil {
			return migrate.Content{Err: err}
		}
		if f.path == "" {
			return migrate.Content{Err: errMoved}
		}
		raw, st, err = s.tree.ReadFile(f.path)
	}
	if err != nil {
		return migrate.Content{Err: err}
	}
	c := s.decodeFile(raw, f.name.Size)
	c.Date = st.ModTime().UTC()
	return c
}

var errMoved = errors.New("the file was moved or deleted during the import; run it again")

// refreshPaths looks for a missing file, and updates the paths of all files with the same scan.
// A file that is gone gets the path "".
func (s *Source) refreshPaths(missing *file) error {
	now, err := s.scanFolder(map[string]uint32{missing.name.Base: missing.uid})
	if err != nil {
		return err
	}
	for i := range s.files {
		s.files[i].path = now[s.files[i].key].path
	}
	return nil
}

// decodeFile unpacks a file and checks it against the size in its name.
func (s *Source) decodeFile(raw []byte, size int64) migrate.Content {
	text, packed, err := decompress(raw, migrate.MaxMessage)
	if err != nil {
		return migrate.Content{Err: err}
	}
	c := migrate.Content{Raw: migrate.Wire(text)}
	// Some programs record the size of the packed file, or the size with CRLF.
	if size < 0 || slices.Contains([]int64{int64(len(text)), int64(len(raw)), int64(len(c.Raw))}, size) {
		return c
	}
	c.Note = fmt.Sprintf("the message has %d bytes, but its file name says %d", len(text), size)
	// Filters add header fields after the name is chosen. Nothing is lost then.
	grown := !packed && int64(len(text)) > size && migrate.StartsWithField(text)
	if !grown && !s.AnySize {
		c.Err = fmt.Errorf("%s; it may be cut off or in an unknown format (--accept-risk=%s imports it as it is)",
			c.Note, RiskSize)
	}
	return c
}
