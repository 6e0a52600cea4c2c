package export

import (
	"archive/zip"
	"bufio"
	"compress/flate"
	"context"
	"errors"
	"io"
	"math"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/mbox"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/frontend/provision/access"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// maxArchives bounds the archives that a node writes at a time. Each takes about 2 MB. It is far
// above the number of cores, because slow clients hold a place and Exporter.Fair divides the time.
const maxArchives = 128

const (
	// maxScriptFile bounds the escaped name of a script, so that its file can be unpacked.
	maxScriptFile = 240
	archiveBuffer = 64 << 10
)

// Exporter writes the data of accounts. It is safe for concurrent use.
type Exporter struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Audit  *audit.Log
	Trace  *trace.Recorder
	// Fair, if set, charges accounts for their archives.
	Fair *fairshare.Scheduler

	Access        *access.Service
	Directory     *provision.Directory
	Terms         *provision.Terms
	Addresses     *provision.Addresses
	Preservations *provision.Preservations
	Mailboxes     *provision.Mailboxes

	archives archives
}

// New returns the Exporter for the cluster that the rules apply to.
func New(rules *provision.Rules, logins *access.Service, fair *fairshare.Scheduler) *Exporter {
	return &Exporter{
		Lookup:        rules.Lookup,
		Commit:        rules.Commit,
		Audit:         rules.Directory.Audit,
		Trace:         rules.Tracer.Trace,
		Fair:          fair,
		Access:        logins,
		Directory:     rules.Directory,
		Terms:         rules.Terms,
		Addresses:     rules.Addresses,
		Preservations: rules.Preservations,
		Mailboxes:     rules.Mailboxes,
	}
}

// archives holds the accounts whose archives are being written.
type archives struct {
	mu      sync.Mutex
	running map[mailstore.AccountID]bool
}

func (l *archives) beginArchive(id mailstore.AccountID) (end func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.running[id]:
		return nil, mailstore.NewError(mailstore.ErrLimit,
			"a download of this account is already running; wait for it or cancel it")
	case len(l.running) >= maxArchives:
		return nil, mailstore.NewError(mailstore.ErrLimit, "the server is busy; try again in a few minutes")
	case l.running == nil:
		l.running = map[mailstore.AccountID]bool{}
	}
	l.running[id] = true
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.running, id)
	}, nil
}

// meteredWriter charges an account for the time between two writes, but not for that within one,
// which is the wait for the client.
type meteredWriter struct {
	w     io.Writer
	meter fairshare.Meter
}

func (m *meteredWriter) Write(p []byte) (int, error) {
	m.meter.Pay()
	defer m.meter.Skip()
	return m.w.Write(p)
}

// WriteArchive writes all of an account's data to w as a ZIP archive: an mbox file for each
// mailbox below mail/, the Sieve scripts below sieve/, and the files of WriteData, but nothing
// that is preserved or withheld. Its memory does not grow with the mail. A locked account must carry
// its lock key.
//
// It returns mailstore.ErrLimit, before it writes anything, if the account or the node has
// too many downloads. After any error the archive lacks its directory, so it cannot pass for
// a complete one.
func (s *Exporter) WriteArchive(ctx context.Context, a *lookup.Account, w io.Writer) error {
	end, err := s.archives.beginArchive(a.ID())
	if err != nil {
		return err
	}
	defer end()
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return err
	}
	if err := provision.SyncAccount(ctx, a); err != nil {
		return err
	}
	scripts, err := a.AllScripts()
	if err != nil {
		return err
	}
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return err
	}
	terms, err := a.ReadTerms()
	if err != nil {
		return err
	}
	// One compressor serves all files, to save memory.
	deflater, err := flate.NewWriter(nil, flate.BestSpeed)
	if err != nil {
		return err
	}
	var budget *fairshare.Client
	if s.Fair != nil {
		budget = s.Fair.Join(a.ID())
		defer budget.Leave()
	}
	z := zip.NewWriter(&meteredWriter{w, budget.Meter(ctx)})
	now := time.Now()
	z.RegisterCompressor(zip.Deflate, func(w io.Writer) (io.WriteCloser, error) {
		deflater.Reset(w)
		return deflater, nil
	})
	x := &exporter{
		a:     a,
		limit: Limit{withholding: s.Preservations.FindWithholding(terms)},
		create: func(name string) (io.Writer, error) {
			h := &zip.FileHeader{Name: name, Method: zip.Deflate, Modified: now}
			h.SetMode(0o600)
			return z.CreateHeader(h)
		},
	}
	for _, m := range boxes {
		if err := x.writeMbox(ctx, "mail/"+mbox.ArchivePath(m.Name), ListMailbox(m.ID)); err != nil {
			return err
		}
	}
	for _, script := range scripts {
		if err := x.writeScript(script.Name, script.Text); err != nil {
			return err
		}
	}
	if err := s.writeData(ctx, x); err != nil {
		return err
	}
	if err := x.writeMissing(); err != nil {
		return err
	}
	return z.Close()
}

// WriteData writes an account's data other than its mailboxes: the JSON files, and an mbox file
// below deleted/ for each mailbox with recoverable mail. If no node has the bodies of some
// messages, missing.json counts them by file. create starts a file and ends the former one; a
// name is a relative path with slashes.
//
// It is for the operator: it withholds no audit record, and writes below preserved/ what only a
// preservation keeps.
//
// With a limit, limit.json says what is left out. For metadata, messages.json takes the place of
// all mail, that of the mailboxes too, and described is the number of messages in it.
func (s *Exporter) WriteData(
	ctx context.Context, a *lookup.Account, limit Limit, create func(name string) (io.Writer, error),
) (described int, err error) {
	x := &exporter{a: a, limit: limit, create: create}
	if err := s.writeData(ctx, x); err != nil {
		return 0, err
	}
	if err := s.writePreserved(ctx, x); err != nil {
		return 0, err
	}
	return x.described, x.writeMissing()
}

func (s *Exporter) writeData(ctx context.Context, x *exporter) error {
	if x.limit.IsSet() {
		if err := x.writeJSONFile("limit.json", x.limit.describeLimit()); err != nil {
			return err
		}
	}
	if err := x.writeMail(ctx); err != nil {
		return err
	}
	for _, file := range dataFiles {
		value, err := file.read(s, ctx, x.a, x.limit)
		if err != nil {
			return err
		}
		if value == nil {
			continue
		}
		if err := x.writeJSONFile(file.name, value); err != nil {
			return err
		}
	}
	return nil
}

// writeMissing writes missing.json, if a body was missing.
func (x *exporter) writeMissing() error {
	if x.missing == nil {
		return nil
	}
	return x.writeJSONFile("missing.json", x.missing)
}

// writeMail writes the recoverable mail, or else the metadata of all mail.
func (x *exporter) writeMail(ctx context.Context) error {
	deleted, err := listDeletedMail(x.a)
	if err != nil {
		return err
	}
	if x.limit.metadataOnly {
		return x.writeMetadata(ctx, deleted)
	}
	for _, box := range deleted {
		if err := x.writeMbox(ctx, "deleted/"+mbox.ArchivePath(box.name), box.listings...); err != nil {
			return err
		}
	}
	return nil
}

// namedListings lists the messages that are exported under one mailbox name.
type namedListings struct {
	name     string
	listings []Listing
}

// listDeletedMail returns an account's recoverable mail. Mailboxes that had the same name share
// one element.
func listDeletedMail(a *lookup.Account) ([]namedListings, error) {
	all, err := a.ListDeletions()
	if err != nil {
		return nil, err
	}
	var boxes []namedListings
	for i, from := range all {
		if i == 0 || all[i-1].Name != from.Name {
			boxes = append(boxes, namedListings{name: from.Name})
		}
		box := &boxes[len(boxes)-1]
		for _, d := range from.Deletions {
			list := func(v *lookup.View, first mailstore.UID, fn func(*mailstore.Message) error) error {
				return v.DeletedMessages(d.ID, first, fn)
			}
			box.listings = append(box.listings, list)
		}
	}
	return boxes, nil
}

// exporter writes the files of one account.
type exporter struct {
	a         *lookup.Account
	limit     Limit
	create    func(name string) (io.Writer, error)
	buffer    *bufio.Writer
	missing   map[string]int // messages without a body, by file
	described int            // messages in metadataFile
}

func (x *exporter) writeJSONFile(name string, value any) error {
	return x.writeFile(name, func(w *bufio.Writer) error { return writeJSON(w, value) })
}

func (x *exporter) writeFile(name string, write func(*bufio.Writer) error) error {
	w, err := x.create(name)
	if err != nil {
		return err
	}
	if x.buffer == nil {
		x.buffer = bufio.NewWriterSize(nil, archiveBuffer)
	}
	x.buffer.Reset(w)
	if err := write(x.buffer); err != nil {
		return err
	}
	return x.buffer.Flush()
}

func (x *exporter) writeScript(name string, text []byte) error {
	short := migrate.Shorten(name, func(s string) bool { return len(mbox.EscapeName(s)) < maxScriptFile })
	return x.writeFile("sieve/"+mbox.EscapeName(short)+".sieve", func(w *bufio.Writer) error {
		_, err := w.Write(text)
		return err
	})
}

// writeMbox writes the listed messages that are within the limit to one file, and counts those whose
// body is missing. Mail of other days gets no empty file, whose name would show what the user has deleted.
func (x *exporter) writeMbox(ctx context.Context, name string, listings ...Listing) error {
	isExcluded, err := x.limit.excludesAll(x.a, listings)
	if err != nil || isExcluded {
		return err
	}
	return x.writeFile(name, func(w *bufio.Writer) error {
		raw := bufio.NewReaderSize(strings.NewReader(""), archiveBuffer)
		writeMessage := func(m *mailstore.Message, b *lookup.Body) error {
			if b == nil {
				x.countMissing(name)
				return nil
			}
			raw.Reset(io.NewSectionReader(b, 0, b.Size()))
			return mbox.WriteMessage(w, &migrate.Message{
				UID:      uint32(m.UID),
				Flags:    m.Flags,
				Keywords: m.Keywords,
				Date:     m.InternalDate,
			}, raw)
		}
		for _, list := range listings {
			if err := ReadMessages(ctx, x.a, x.limit.FilterMessages(list), writeMessage); err != nil {
				return err
			}
		}
		return nil
	})
}

func (x *exporter) countMissing(file string) {
	if x.missing == nil {
		x.missing = map[string]int{}
	}
	x.missing[file]++
}

// A Listing calls fn for messages of a view from a UID on, ascending.
type Listing func(v *lookup.View, first mailstore.UID, fn func(*mailstore.Message) error) error

// ListMailbox returns the Listing of a mailbox.
func ListMailbox(id mailstore.MailboxID) Listing {
	return func(v *lookup.View, first mailstore.UID, fn func(*mailstore.Message) error) error {
		return v.Messages(id, mailstore.UIDSet{{First: first, Last: math.MaxUint32}}, fn)
	}
}

// ListAllMail returns the listings of an account's mailboxes, and those of its recoverable and its
// preserved mail.
func ListAllMail(a *lookup.Account) (present, deleted []Listing, err error) {
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return nil, nil, err
	}
	for _, box := range boxes {
		present = append(present, ListMailbox(box.ID))
	}
	deletedFrom, err := listDeletedMail(a)
	if err != nil {
		return nil, nil, err
	}
	for _, box := range deletedFrom {
		deleted = append(deleted, box.listings...)
	}
	err = scanPreservedFolders(a, func(_ lookup.PreservedFolder, list Listing) error {
		deleted = append(deleted, list)
		return nil
	})
	return present, deleted, err
}

// errPageFull ends a scan that has enough.
var errPageFull = errors.New("a page is full")

// ReadMessages calls fn for each listed message with its body, which is nil if no node has it.
// It holds no view while fn runs, so it omits messages that are expunged meanwhile.
func ReadMessages(
	ctx context.Context, a *lookup.Account, list Listing, fn func(*mailstore.Message, *lookup.Body) error,
) error {
	return openMessages(ctx, a, list, a.OpenInOrder, fn)
}

// A bodyOpener opens a message. It is called for the later ones next.
type bodyOpener func(ctx context.Context, c *lookup.Content, later []mailstore.Message) (*lookup.Body, error)

// openMessages is ReadMessages with a choice of how the bodies are opened.
func openMessages(
	ctx context.Context, a *lookup.Account, list Listing, open bodyOpener,
	fn func(*mailstore.Message, *lookup.Body) error,
) error {
	const pageSize = 500
	first := mailstore.UID(1)
	for {
		var page []mailstore.Message
		err := listFrom(a, list, first, func(m *mailstore.Message) error {
			if len(page) == pageSize {
				first = m.UID
				return errPageFull
			}
			page = append(page, *m)
			return nil
		})
		more := errors.Is(err, errPageFull)
		if err != nil && !more && !errors.Is(err, mailstore.ErrNoMailbox) {
			return err
		}
		for i := range page {
			if err := readMessage(ctx, a, &page[i], page[i+1:], open, fn); err != nil {
				return err
			}
		}
		if !more {
			return ctx.Err()
		}
	}
}

func listFrom(a *lookup.Account, list Listing, first mailstore.UID, fn func(*mailstore.Message) error) error {
	v := a.Read()
	defer v.Close()
	return list(v, first, fn)
}

func readMessage(
	ctx context.Context, a *lookup.Account, m *mailstore.Message, later []mailstore.Message, open bodyOpener,
	fn func(*mailstore.Message, *lookup.Body) error,
) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	c, err := a.ReadContent(m.Content)
	if errors.Is(err, mailstore.ErrExpunged) {
		return nil
	}
	if err != nil {
		return err
	}
	b, err := open(ctx, c, later)
	switch {
	case errors.Is(err, mailstore.ErrDamaged):
		return fn(m, nil)
	case errors.Is(err, mailstore.ErrExpunged):
		return nil
	case err != nil:
		return err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	return fn(m, b)
}
