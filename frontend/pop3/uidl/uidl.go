// Package uidl gives each message in INBOX the unique id by which POP3 clients know it (RFC
// 1939 section 7), and keeps the UIDLs of an account's former server.
//
// A UIDL is the UID and the UIDVALIDITY in hexadecimal, as in Dovecot. It never returns, because no
// UID is reused (P3), not even after a restore (R23). An import may choose the format of Cyrus, and
// stores all other UIDLs. Later mail gets a random tag after its UIDL, because the former server
// may have given the same UID to a message that was never imported. docs/formats/mailstore.md has
// the records.
package uidl

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// MaxLength bounds a UIDL, in bytes. RFC 1939 allows 70, but Dovecot sends whole file names.
	MaxLength  = 255
	recordName = "uidl"
	pageSize   = 1000 // so many of the longest UIDLs fit into a record
)

// header is the account's first record. Frozen, as is page.
type header struct {
	Importing int64         `json:"importing"` // when an unfinished import began, in Unix seconds
	Tag       string        `json:"tag"`
	Own       mailstore.UID `json:"own"`    // UIDNEXT before the first import
	Tagged    mailstore.UID `json:"tagged"` // the first UID with the tag
	Cyrus     bool          `json:"cyrus"`  // the format of lower UIDs
	Source    string        `json:"source"` // of the first UIDLs that were kept
	Listed    bool          `json:"listed"` // see Former
	Pages     int           `json:"pages"`
	Write     string        `json:"write"` // random; the same in all pages
	Validity  uint32        `json:"validity"`
}

type page struct {
	Write string                   `json:"write"`
	UIDLs map[mailstore.UID][]byte `json:"uidls"`
}

func pageName(n int) string { return fmt.Sprint(recordName, "/", n) }

// Table holds the UIDLs of one account.
type Table struct {
	header
	version uint64
	stored  map[mailstore.UID][]byte
}

// Read returns the account's table as this node knows it. Find needs a call of Load.
func Read(a *lookup.Account) (*Table, error) {
	h, version, err := lookup.ReadAccountRecord[header](a, recordName)
	return &Table{header: h, version: version, stored: map[mailstore.UID][]byte{}}, err
}

// EstimateMemory returns about how many bytes Load takes.
func (t *Table) EstimateMemory() int64 { return int64(t.Pages) * pageSize * 128 }

// Load reads the stored UIDLs. It returns mailstore.ErrImporting if an import is unfinished
// or has begun since Read. Then INBOX may be incomplete, and the UIDLs may still change.
func (t *Table) Load(a *lookup.Account) error {
	inbox, err := a.Mailbox(lookup.Inbox)
	if err != nil {
		return err
	}
	// A restore may take the directory from a later time than the mailbox.
	intact := t.Tagged <= 1 || (t.Validity == inbox.UIDValidity && t.Tagged <= inbox.UIDNext)
	for n := range t.Pages {
		p, _, err := lookup.ReadAccountRecord[page](a, pageName(n))
		if err != nil {
			return err
		}
		if p.Write != t.Write {
			intact = false
		}
		maps.Copy(t.stored, p.UIDLs)
	}
	t.Validity = inbox.UIDValidity
	if !intact {
		t.Tagged = t.Own
		t.Cyrus = false
		t.Listed = false
		t.stored = nil
	}
	now, err := Read(a)
	if err != nil {
		return err
	}
	if !intact || t.Importing != 0 || now.version != t.version {
		return mailstore.ErrImporting
	}
	return nil
}

// Find returns the UIDL of a message in INBOX.
func (t *Table) Find(uid mailstore.UID) string {
	if uidl, ok := t.stored[uid]; ok {
		return string(uidl)
	}
	if uid >= t.Tagged {
		return t.formatTagged(uid)
	}
	return uid.FormatUIDL(t.Validity, t.Cyrus)
}

// formatTagged returns a UIDL that the former server cannot have given to any message.
func (t *Table) formatTagged(uid mailstore.UID) string {
	return uid.FormatUIDL(t.Validity, false) + t.Tag
}

// mayGive reports whether a former UIDL is valid, and is not one that this cluster gave to
// another message before the first import.
func (t *Table) mayGive(uid mailstore.UID, uidl string) bool {
	isInvalid := func(r rune) bool { return r <= ' ' || r > '~' }
	if uidl == "" || len(uidl) > MaxLength || strings.ContainsFunc(uidl, isInvalid) {
		return false
	}
	const uidDigits = 8
	n, err := strconv.ParseUint(uidl[:min(len(uidl), uidDigits)], 16, 32)
	if err != nil {
		return true // it does not have this cluster's format
	}
	other := mailstore.UID(n)
	wasGiven := other < t.Own && uidl == other.FormatUIDL(t.Validity, false)
	return other == uid || !wasGiven
}

// BeginImport makes Load fail until FinishImport, so that no client sees a part of INBOX.
func BeginImport(ctx context.Context, w *commit.Writer, a *lookup.Account) error {
	inbox, err := a.Mailbox(lookup.Inbox)
	if err != nil {
		return err
	}
	return commit.ChangeAccountRecord(ctx, w, a.ID(), recordName, func(h *header) error {
		h.Importing = cmp.Or(h.Importing, time.Now().Unix())
		if h.Tag == "" {
			h.Tag = "." + rand.Text()[:6]
			h.Own = inbox.UIDNext
			h.Tagged = inbox.UIDNext
		}
		return nil
	})
}

// Former holds the UIDLs that messages had on the former server. Only the account's first source
// keeps them, because another may repeat some that clients know.
type Former struct {
	Source string // as in commit.Writer.BeginImport
	Listed bool   // by POP3; otherwise they are derived from files or UIDs, and replace no listed ones
	UIDLs  map[mailstore.UID]string
}

// CompareFormer returns the UIDs, in ascending order, of the messages that do not have their
// former UIDL. The errors are those of Load.
func CompareFormer(a *lookup.Account, former map[mailstore.UID]string) (different []uint32, err error) {
	t, err := Read(a)
	if err != nil {
		return nil, err
	}
	if err := t.Load(a); err != nil {
		return nil, err
	}
	for _, uid := range slices.Sorted(maps.Keys(former)) {
		if t.Find(uid) != former[uid] {
			different = append(different, uint32(uid))
		}
	}
	return different, nil
}

// FinishImport gives messages their former UIDLs and ends what BeginImport began. It returns
// the UIDs of those that did not get theirs. A UIDL that two messages want goes to neither: a
// client may then download a message again, but it misses none.
func FinishImport(ctx context.Context, w *commit.Writer, a *lookup.Account, f Former) (refused []uint32, err error) {
	if err := BeginImport(ctx, w, a); err != nil { // for a repeated call
		return nil, err
	}
	old, err := Read(a)
	if err != nil {
		return nil, err
	}
	if err := old.Load(a); err != nil && !errors.Is(err, mailstore.ErrImporting) {
		return nil, err
	}
	uids, next, err := listInbox(a)
	if err != nil {
		return nil, err
	}
	t, refused := old.mergeFormer(uids, next, f)

	pages := slices.Collect(slices.Chunk(slices.Sorted(maps.Keys(t.stored)), pageSize))
	t.Importing = 0
	t.Pages = len(pages)
	t.Write = rand.Text()
	for n := range max(t.Pages, old.Pages) {
		var content page // stays empty for a page that is no longer needed
		if n < t.Pages {
			content = page{Write: t.Write, UIDLs: map[mailstore.UID][]byte{}}
			for _, uid := range pages[n] {
				content.UIDLs[uid] = t.stored[uid]
			}
		}
		err := commit.ChangeAccountRecord(ctx, w, a.ID(), pageName(n), func(p *page) error {
			*p = content
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return refused, commit.ChangeAccountRecord(ctx, w, a.ID(), recordName, func(h *header) error {
		*h = t.header
		return nil
	})
}

// listInbox returns the UIDs in INBOX, and its UIDNEXT.
func listInbox(a *lookup.Account) (uids []mailstore.UID, next mailstore.UID, err error) {
	v := a.Read()
	defer v.Close()
	inbox, err := v.MailboxByName(lookup.Inbox)
	if err != nil {
		return nil, 0, err
	}
	uids, err = v.UIDs(inbox.ID)
	if err != nil {
		return nil, 0, err
	}
	return uids, inbox.UIDNext, nil
}

// mergeFormer returns the table in which the messages of INBOX have their former UIDLs, or else
// their present ones, and the UIDs of those whose former UIDL it refused. It deletes from f.UIDLs
// the derived UIDLs that would replace listed ones.
func (t *Table) mergeFormer(uids []mailstore.UID, next mailstore.UID, f Former) (merged *Table, refused []uint32) {
	merged = &Table{header: t.header, stored: map[mailstore.UID][]byte{}}
	merged.Tagged = next
	isFirstSource := t.Source == "" || t.Source == f.Source
	if len(f.UIDLs) > 0 && isFirstSource {
		merged.Source = f.Source
		merged.Listed = t.Listed || f.Listed
	}
	if t.Listed && !f.Listed {
		t.dropImported(uids, f.UIDLs)
	}

	// Each message wants its former UIDL if it may have it, and otherwise its present one.
	wanted := make([]string, len(uids))
	rivals := map[string]int{}
	for i, uid := range uids {
		uidl := f.UIDLs[uid]
		if f.Source != merged.Source || !t.mayGive(uid, uidl) {
			uidl = t.Find(uid)
		}
		wanted[i] = uidl
		rivals[uidl]++
		if uidl == uid.FormatUIDL(t.Validity, true) {
			merged.Cyrus = true
		}
	}

	// It gets that UIDL unless another message wants the same.
	for i, uid := range uids {
		uidl := wanted[i]
		if rivals[uidl] > 1 {
			uidl = t.formatTagged(uid)
		}
		if former, ok := f.UIDLs[uid]; ok && former != uidl {
			refused = append(refused, uint32(uid))
		}
		if merged.Find(uid) != uidl { // only what Find cannot derive is stored
			merged.stored[uid] = []byte(uidl)
		}
	}
	return merged, refused
}

// dropImported deletes from former the messages that an earlier import has seen.
func (t *Table) dropImported(uids []mailstore.UID, former map[mailstore.UID]string) {
	for _, uid := range uids {
		if uid < t.Tagged {
			delete(former, uid)
		}
	}
}
