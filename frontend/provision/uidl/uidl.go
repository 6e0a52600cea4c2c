// Package uidl gives each message in INBOX the unique id by which POP3 clients know it (RFC
// 1939 section 7), and keeps the UIDLs of an account's former server.
//
// A UIDL is the UID and the UIDVALIDITY in hexadecimal, as in Dovecot. It never returns,
// because no UID does (P3, R23). An import adds a table of the former server's UIDLs. Later
// mail gets a random tag after its UIDL, because the former server may have given the same
// UID to a message that was never imported. docs/formats/mailstore.md has the records.
package uidl

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// MaxLength bounds a UIDL, in bytes. RFC 1939 allows 70, but Dovecot also sends whole
	// file names.
	MaxLength = 255
	// MaxMessages bounds the messages that keep a former UIDL.
	MaxMessages = 2_000_000

	recordName = "uidl"
	pageRuns   = 1000 // a page of the longest UIDLs fits into a record
)

// header is the account's first record. Frozen, as are page and run.
type header struct {
	// Tag follows the UIDLs from UID From on. The first import sets both.
	Tag  string        `json:"tag"`
	From mailstore.UID `json:"from"`
	// Importing is when an unfinished import began, in Unix seconds.
	Importing int64 `json:"importing,omitempty"`
	// Source is the import that supplied the table. Listed means that the former server has
	// listed its UIDLs, so that no later guess may replace them.
	Source string `json:"source,omitempty"`
	Listed bool   `json:"listed,omitempty"`
	// Pages counts the records of the table. Each has the same random Write.
	Pages       int    `json:"pages,omitempty"`
	Write       string `json:"write,omitempty"`
	UIDValidity uint32 `json:"uid_validity,omitempty"`
}

type page struct {
	Write string `json:"write"`
	Runs  []run  `json:"runs"`
}

func pageName(n int) string { return fmt.Sprint(recordName, "/", n) }

// run gives the UIDs from First to Last a UIDL: Prefix, the UID in Base 10 or 16, and Suffix.
// With Base 0, the UIDL is Prefix alone.
type run struct {
	First  mailstore.UID `json:"first"`
	Last   mailstore.UID `json:"last"`
	Prefix []byte        `json:"prefix,omitempty"`
	Base   int           `json:"base,omitempty"`
	Suffix []byte        `json:"suffix,omitempty"`
}

func appendHex(b []byte, n uint32) []byte {
	return hex.AppendEncode(b, binary.BigEndian.AppendUint32(make([]byte, 0, 4), n))
}

func (r *run) appendUIDL(b []byte, uid mailstore.UID) []byte {
	switch b = append(b, r.Prefix...); r.Base {
	case 10:
		b = strconv.AppendUint(b, uint64(uid), 10)
	case 16:
		b = appendHex(b, uint32(uid))
	}
	return append(b, r.Suffix...)
}

// newRun returns a run that yields a UIDL. Most servers derive it from the UID, so the run
// usually yields those of the next messages too.
func newRun(uid mailstore.UID, uidl []byte) run {
	for _, base := range []int{16, 10} {
		number := (&run{Base: base}).appendUIDL(nil, uid)
		if i := bytes.LastIndex(uidl, number); i >= 0 {
			return run{uid, uid, uidl[:i], base, uidl[i+len(number):]}
		}
	}
	return run{First: uid, Last: uid, Prefix: uidl}
}

// Table holds the UIDLs of one account.
type Table struct {
	header
	version  uint64
	validity uint32 // of INBOX
	runs     []run  // sorted
}

// Read returns the account's table as this node knows it. Append needs a call of Load.
func Read(a *lookup.Account) (*Table, error) {
	h, version, err := lookup.ReadAccountRecord[header](a, recordName)
	return &Table{header: h, version: version}, err
}

// ImportingSince returns when an unfinished import began, or the zero time.
func (t *Table) ImportingSince() time.Time {
	if t.Importing == 0 {
		return time.Time{}
	}
	return time.Unix(t.Importing, 0)
}

// EstimateMemory returns about how many bytes Load takes.
func (t *Table) EstimateMemory() int64 { return int64(t.Pages) * pageRuns * 160 }

// Load reads the former UIDLs. It returns mailstore.ErrImporting if an import is unfinished
// or has begun since Read. Then INBOX may be incomplete, and the UIDLs may still change.
func (t *Table) Load(a *lookup.Account, inbox mailstore.Mailbox) error {
	complete, err := t.loadRuns(a, inbox)
	if err != nil {
		return err
	}
	now, err := Read(a)
	if err == nil && (!complete || t.Importing != 0 || now.version != t.version) {
		err = mailstore.ErrImporting
	}
	return err
}

// loadRuns keeps no runs if their writing was interrupted, or if a restore took the
// directory from a later time than the mailbox.
func (t *Table) loadRuns(a *lookup.Account, inbox mailstore.Mailbox) (complete bool, err error) {
	t.validity = inbox.UIDValidity
	var runs []run
	for n := range t.Pages {
		p, _, err := lookup.ReadAccountRecord[page](a, pageName(n))
		if err != nil || p.Write != t.Write || t.UIDValidity != t.validity || p.Runs[len(p.Runs)-1].Last >= inbox.UIDNext {
			return false, err
		}
		runs = append(runs, p.Runs...)
	}
	t.runs = runs
	return true, nil
}

// findRun returns the run that covers a UID, or nil.
func (t *Table) findRun(uid mailstore.UID) *run {
	if i := sort.Search(len(t.runs), func(i int) bool { return t.runs[i].Last >= uid }); i < len(t.runs) && t.runs[i].First <= uid {
		return &t.runs[i]
	}
	return nil
}

// Append appends the UIDL of a message in INBOX to b.
func (t *Table) Append(b []byte, uid mailstore.UID) []byte {
	if r := t.findRun(uid); r != nil {
		return r.appendUIDL(b, uid)
	}
	return t.appendOwn(b, uid, uid >= t.From)
}

func (t *Table) appendOwn(b []byte, uid mailstore.UID, tagged bool) []byte {
	if b = appendHex(appendHex(b, uint32(uid)), t.validity); tagged {
		b = append(b, t.Tag...)
	}
	return b
}

// mayGive reports whether a former UIDL is valid, and is not one that this cluster gave to
// another message before the first import.
func (t *Table) mayGive(uid mailstore.UID, uidl string) bool {
	if uidl == "" || len(uidl) > MaxLength || strings.ContainsFunc(uidl, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return false
	}
	n, err := strconv.ParseUint(uidl[:min(len(uidl), 8)], 16, 32)
	other := mailstore.UID(n)
	return err != nil || other == uid || other >= t.From || uidl != string(t.appendOwn(nil, other, false))
}

// BeginImport makes Load fail until FinishImport, so that no POP3 client sees a part of INBOX.
// Clients forget the UIDLs that a server does not list, and download those messages again.
func BeginImport(ctx context.Context, w *commit.Writer, a *lookup.Account) error {
	inbox, err := a.Mailbox(lookup.Inbox)
	if err != nil {
		return err
	}
	return commit.ChangeAccountRecord(ctx, w, a.ID(), recordName, func(h *header) error {
		if h.Tag == "" {
			h.Tag, h.From = "."+strings.ToLower(rand.Text()[:6]), inbox.UIDNext
		}
		h.Importing = cmp.Or(h.Importing, time.Now().Unix())
		return nil
	})
}

// Former holds the UIDLs that messages had on the former server.
type Former struct {
	Source string // as in commit.Writer.BeginImport
	// Listed means that the server has listed them by POP3. Otherwise they are derived from
	// its files or UIDs, and count only if Source is the account's first.
	Listed bool
	UIDLs  map[mailstore.UID]string
}

// FinishImport gives messages their former UIDLs and ends what BeginImport began. It returns
// how many messages did not get theirs. A UIDL that two messages claim goes to neither: a
// client may then download a message again, but it misses none.
func FinishImport(ctx context.Context, w *commit.Writer, a *lookup.Account, f Former) (refused int, err error) {
	if err := BeginImport(ctx, w, a); err != nil { // it also takes a read index of the directory
		return 0, err
	}
	t, err := Read(a)
	if err != nil {
		return 0, err
	}
	v := a.Read()
	defer v.Close()
	inbox, err := v.MailboxByName(lookup.Inbox)
	if err != nil {
		return 0, err
	}
	uids, err := v.UIDs(inbox.ID)
	if v.Close(); err != nil {
		return 0, err
	}
	if _, err := t.loadRuns(a, inbox); err != nil {
		return 0, err
	}
	runs, refused := t.buildRuns(uids, f)
	next := t.header
	next.Importing, next.Pages, next.Write, next.UIDValidity = 0, 0, rand.Text(), t.validity
	if len(f.UIDLs) > 0 {
		next.Source, next.Listed = cmp.Or(t.Source, f.Source), t.Listed || f.Listed
	}
	for part := range slices.Chunk(runs, pageRuns) {
		if err := putRecord(ctx, w, a, pageName(next.Pages), page{next.Write, part}); err != nil {
			return 0, err
		}
		next.Pages++
	}
	for n := next.Pages; n < t.Pages; n++ {
		if err := putRecord(ctx, w, a, pageName(n), page{}); err != nil {
			return 0, err
		}
	}
	return refused, putRecord(ctx, w, a, recordName, next)
}

func putRecord[T any](ctx context.Context, w *commit.Writer, a *lookup.Account, name string, value T) error {
	return commit.ChangeAccountRecord(ctx, w, a.ID(), name, func(old *T) error { *old = value; return nil })
}

// buildRuns returns the table for the given messages once they have their former UIDLs.
func (t *Table) buildRuns(uids []mailstore.UID, f Former) (runs []run, refused int) {
	uidls, claims := make([]string, len(uids)), map[string]int{}
	for i, uid := range uids {
		former := f.UIDLs[uid]
		if t.Listed && !f.Listed && t.findRun(uid) != nil {
			delete(f.UIDLs, uid)
			former = ""
		}
		if uidls[i] = former; !t.mayGive(uid, former) || !f.Listed && cmp.Or(t.Source, f.Source) != f.Source {
			uidls[i] = string(t.Append(nil, uid))
		}
		claims[uidls[i]]++
	}
	for i, uid := range uids {
		uidl := []byte(uidls[i])
		if claims[uidls[i]] > 1 {
			uidl = t.appendOwn(nil, uid, true)
		}
		if former, ok := f.UIDLs[uid]; ok && former != string(uidl) {
			refused++
		}
		last := len(runs) - 1
		switch {
		case bytes.Equal(uidl, t.appendOwn(nil, uid, uid >= t.From)):
		case last >= 0 && runs[last].Last == uids[i-1] && bytes.Equal(uidl, runs[last].appendUIDL(nil, uid)):
			runs[last].Last = uid
		default:
			runs = append(runs, newRun(uid, uidl))
		}
	}
	return runs, refused
}
