// Package spool reads directories of numbered message files: MH folders ("12") and
// Cyrus spools ("12.").
package spool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/tree"
)

// ErrNoSpool means that a directory contains no folder of numbered files.
var ErrNoSpool = errors.New("not an MH directory or a Cyrus spool: it has no numbered message files")

// Source reads the folders below a directory. The directory itself is INBOX.
type Source struct {
	tree   *tree.Tree
	boxes  []migrate.Mailbox
	cyrus  map[string]bool
	failed map[string]error
	files  []file // of the most recent List
}

type file struct {
	migrate.Entry
	date time.Time // zero: use the time of the file
	size int       // 0 if unknown
}

// messageNumber returns the number in the name of a message file, or 0.
func messageNumber(name string) uint32 {
	if n, err := strconv.ParseUint(strings.TrimSuffix(name, "."), 10, 32); err == nil {
		return uint32(n)
	}
	return 0
}

// Open finds the folders below dir.
func Open(ctx context.Context, dir string) (*Source, error) {
	t, err := tree.Open(dir)
	if err != nil {
		return nil, err
	}
	s := &Source{tree: t, cyrus: map[string]bool{}, failed: map[string]error{}}
	if t.File == "" {
		if err := t.Walk(ctx, func(string) bool { return true }, s.visitDir); err != nil {
			return nil, errors.Join(err, t.Close())
		}
	}
	if len(s.boxes) == len(s.failed) {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, ErrNoSpool), t.Close())
	}
	return s, nil
}

func (s *Source) visitDir(dir string, files []fs.FileInfo, err error) {
	m := migrate.Mailbox{Name: dir, Path: dir}
	folder := err != nil
	if err != nil {
		s.failed[dir] = err
	}
	for _, f := range files {
		name := f.Name()
		message := !f.IsDir() && messageNumber(name) != 0
		if message {
			m.Messages++
		}
		isCyrusMessage := message && strings.HasSuffix(name, ".")
		if isCyrusMessage || name == "cyrus.header" || name == "cyrus.index" {
			s.cyrus[dir] = true
		}
		folder = folder || message || s.cyrus[dir] || name == ".mh_sequences"
	}
	if s.cyrus[dir] {
		if name, ok := imapwire.DecodeUTF7(dir); ok {
			m.Name = name
		}
		m.Name = strings.ReplaceAll(m.Name, "^", ".")
		if x, err := s.cyrusIndex(dir); err == nil { // List reports the error
			m.UIDValidity = x.validity
		}
	}
	if dir == "." {
		m.Name = "INBOX"
	}
	if folder {
		s.boxes = append(s.boxes, m)
	}
}

// ID implements migrate.Source.
func (s *Source) ID() string { return "spool:" + s.tree.Path }

// Close implements migrate.Source.
func (s *Source) Close() error { return s.tree.Close() }

// Mailboxes implements migrate.Source.
func (s *Source) Mailboxes(context.Context) ([]migrate.Mailbox, error) {
	return slices.Clone(s.boxes), nil
}

// Subscriptions implements migrate.Source. Every mailbox is subscribed.
func (s *Source) Subscriptions(context.Context) (names []string, err error) {
	for _, m := range s.boxes {
		names = append(names, m.Name)
	}
	return names, nil
}

// List implements migrate.Source.
// If .mh_sequences cannot be read or ctx ends, it returns the messages so far with the error.
func (s *Source) List(ctx context.Context, m *migrate.Mailbox) (out []migrate.Entry, err error) {
	if err := s.failed[m.Path]; err != nil {
		return nil, err
	}
	files, err := s.tree.ReadDir(m.Path)
	if err != nil {
		return nil, err
	}
	s.files = nil
	for _, f := range files {
		if n := messageNumber(f.Name()); n != 0 && !f.IsDir() {
			s.files = append(s.files, file{Entry: migrate.Entry{UID: n, Name: filepath.Join(m.Path, f.Name())}})
		}
	}
	s.sort()
	if s.cyrus[m.Path] {
		s.applyCyrusIndex(m)
	} else {
		err = s.applySequences(m.Path)
	}
	for i := 0; i < len(s.files) && ctx.Err() == nil; i++ {
		// MH reuses numbers, so only the content identifies a message. Read reports
		// the files that cannot be read.
		f := &s.files[i]
		if raw, _, err := s.tree.ReadFile(f.Name); err == nil {
			f.Key = messageKey(raw)
		}
		out = append(out, f.Entry)
	}
	if ctx.Err() != nil {
		return out, ctx.Err()
	}
	return out, err
}

func (s *Source) sort() {
	slices.SortStableFunc(s.files, func(a, b file) int { return cmp.Compare(a.UID, b.UID) })
}

func messageKey(raw []byte) string { return fmt.Sprint(len(raw), xxhash.Sum64(raw)) }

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
	raw, st, err := s.tree.ReadFile(f.Name)
	if err != nil {
		return migrate.Content{Err: err}
	}
	if messageKey(raw) != f.Key {
		return migrate.Content{Err: errors.New("the file changed during the import; run it again")}
	}
	if len(raw) < f.size {
		return migrate.Content{Err: fmt.Errorf("the file has %d bytes, but cyrus.index says %d", len(raw), f.size)}
	}
	return migrate.Content{Raw: migrate.Wire(raw), Date: cmp.Or(f.date, st.ModTime()).UTC()}
}
