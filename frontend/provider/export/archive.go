package export

import (
	"archive/zip"
	"bufio"
	"compress/flate"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/migrate/mbox"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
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
	maxScriptFile   = 240
	archiveBuffer   = 64 << 10
	messagesPerPage = 500
)

// The inventories of downloads get memory in steps. The first is free, and all others come from a pool.
const (
	inventoryStep = 1 << 20
	inventoryPool = 512 << 20
)

// ArrivedDir is the directory of an export for mail that has arrived while it ran.
const ArrivedDir = "arrived/"

// maxArrivalRounds bounds how often an export looks for such mail.
const maxArrivalRounds = 8

var errKeepsChanging = errors.New("a mail program keeps uploading and destroying messages; stop it and try again")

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
	Terms         *provision.TermsService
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
	pooled  int // bytes that they have of inventoryPool
}

// download is an archive that is being written.
type download struct {
	archives     *archives
	account      mailstore.AccountID
	used, pooled int // bytes of its inventory, and of inventoryPool
}

func (l *archives) beginArchive(id mailstore.AccountID) (*download, error) {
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
	return &download{archives: l, account: id}, nil
}

func (d *download) endArchive() {
	l := d.archives
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.running, d.account)
	l.pooled -= d.pooled
}

// reserveMemory counts n more bytes of the inventory, or returns mailstore.ErrLimit. A download must
// leave as much of the pool free as it holds, so that a slow one does not keep out the others.
func (d *download) reserveMemory(n int) error {
	d.used += n
	if d.used <= inventoryStep+d.pooled {
		return nil
	}
	l := d.archives
	l.mu.Lock()
	defer l.mu.Unlock()
	d.pooled += inventoryStep
	l.pooled += inventoryStep
	if d.pooled > ram.Scale(inventoryPool)-l.pooled {
		return mailstore.NewError(mailstore.ErrLimit, "the server has no room for a download of so many messages; "+
			"try again later, copy your mail with a mail program, or ask your provider for an export")
	}
	return nil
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
// that is preserved or withheld. Each message is where it was when the call began. A locked account
// must carry its lock key.
//
// It returns mailstore.ErrLimit, before it writes anything, if the account or the node has too many
// downloads, or no memory for the inventory. After any error the archive lacks its directory, so it
// cannot pass for a complete one.
func (s *Exporter) WriteArchive(ctx context.Context, a *lookup.Account, w io.Writer) error {
	d, err := s.archives.beginArchive(a.ID())
	if err != nil {
		return err
	}
	defer d.endArchive()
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
	metered := &meteredWriter{w, budget.Meter(ctx)}
	inv, err := takeInventory(a, Limit{withholding: s.Preservations.FindWithholding(terms)}, d)
	metered.meter.Pay()
	if err != nil {
		return err
	}
	z := zip.NewWriter(metered)
	now := time.Now()
	z.RegisterCompressor(zip.Deflate, func(w io.Writer) (io.WriteCloser, error) {
		deflater.Reset(w)
		return deflater, nil
	})
	x := &exporter{
		Inventory: inv,
		create: func(name string) (io.Writer, error) {
			h := &zip.FileHeader{Name: name, Method: zip.Deflate, Modified: now}
			h.SetMode(0o600)
			return z.CreateHeader(h)
		},
	}
	if err := x.writeFolders(ctx, "mail/", inv.Mailboxes); err != nil {
		return err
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
// name is a relative path with slashes. The caller has read the inventory's mailboxes before, and mail
// that may take the place of what was gone by then is written below ArrivedDir.
//
// It is for the operator: it withholds no audit record, and writes below preserved/ what only a
// preservation keeps.
//
// With a limit, limit.json says what is left out. For metadata, messages.json takes the place of
// all mail, that of the mailboxes too, and described is the number of messages in it.
func (s *Exporter) WriteData(
	ctx context.Context, inv *Inventory, create func(name string) (io.Writer, error),
) (described int, err error) {
	x := &exporter{Inventory: inv, create: create}
	if err := s.writeData(ctx, x); err != nil {
		return 0, err
	}
	if err := s.writePreserved(ctx, x); err != nil {
		return 0, err
	}
	if err := inv.checkPreservation(); err != nil {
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
	if err := x.writeArrivals(ctx); err != nil {
		return err
	}
	if err := x.writeJSONFile("mailboxes.json", jsonList(x.addMailboxes)); err != nil {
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
	if x.limit.metadataOnly {
		return x.writeMetadata(ctx, metadataFile, x.Mailboxes, x.deleted)
	}
	return x.writeFolders(ctx, "deleted/", x.deleted)
}

// writeArrivals writes the mail that is newer than the inventory, if a listed message was gone. Some
// clients move a message by uploading it again and expunging the original, which gives it a new content.
func (x *exporter) writeArrivals(ctx context.Context) error {
	for round := 1; x.hasGaps; round++ {
		if round > maxArrivalRounds {
			return errKeepsChanging
		}
		x.hasGaps = false
		if err := provision.SyncAccount(ctx, x.a); err != nil {
			return err
		}
		folders, err := x.listArrivals()
		if err != nil || len(folders) == 0 {
			return err
		}
		dir := fmt.Sprintf("%s%d/", ArrivedDir, round)
		if x.limit.metadataOnly {
			err = x.writeMetadata(ctx, dir+metadataFile, folders, nil)
		} else {
			err = x.writeFolders(ctx, dir, folders)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// writeFolders writes an mbox file for each folder. dir ends in a slash.
func (x *exporter) writeFolders(ctx context.Context, dir string, folders []Folder) error {
	names := make([]string, len(folders))
	for i, f := range folders {
		names[i] = f.Name
	}
	for i, path := range mbox.ListArchivePaths(names) {
		if err := x.writeMbox(ctx, dir+path, folders[i]); err != nil {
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
func listDeletedMail(v *lookup.View) ([]namedListings, error) {
	all, err := v.ListDeletions()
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
	*Inventory
	create    func(name string) (io.Writer, error)
	buffer    *bufio.Writer
	encoder   mbox.Encoder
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

// writeMbox writes a folder's messages to one file, and counts those whose body is missing. Mail of
// other days gets no empty file, whose name would show what the user has deleted.
func (x *exporter) writeMbox(ctx context.Context, name string, f Folder) error {
	if x.limit.hasDays() && len(f.entries) == 0 {
		return nil
	}
	return x.writeFile(name, func(w *bufio.Writer) error {
		return x.ReadFolder(ctx, f, func(m *mailstore.Message, b *lookup.Body) error {
			if b == nil {
				x.countMissing(name)
				return nil
			}
			return x.encoder.WriteMessage(w, &migrate.Message{
				UID:      uint32(m.UID),
				Flags:    m.Flags,
				Keywords: m.Keywords,
				Date:     m.InternalDate,
			}, io.NewSectionReader(b, 0, b.Size()))
		})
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
	v := a.Read()
	defer v.Close()
	boxes, _, err := v.Mailboxes()
	if err != nil {
		return nil, nil, err
	}
	for _, box := range boxes {
		present = append(present, ListMailbox(box.ID))
	}
	deletedFrom, err := listDeletedMail(v)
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
// It holds no view while fn runs, so it omits messages that are moved or expunged meanwhile. An
// Inventory does not miss moved ones.
func ReadMessages(
	ctx context.Context, a *lookup.Account, list Listing, fn func(*mailstore.Message, *lookup.Body) error,
) error {
	first := mailstore.UID(1)
	for {
		var page []mailstore.Message
		err := listFrom(a, list, first, func(m *mailstore.Message) error {
			if len(page) == messagesPerPage {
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
			if _, err := readMessage(ctx, a, &page[i], page[i+1:], a.OpenInOrder, fn); err != nil {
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

// A bodyOpener opens a message. It is called for the later ones next.
type bodyOpener func(ctx context.Context, c *lookup.Content, later []mailstore.Message) (*lookup.Body, error)

// readMessage calls fn for a message, unless its content is gone.
func readMessage(
	ctx context.Context, a *lookup.Account, m *mailstore.Message, later []mailstore.Message, open bodyOpener,
	fn func(*mailstore.Message, *lookup.Body) error,
) (isGone bool, err error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	c, err := a.ReadContent(m.Content)
	if errors.Is(err, mailstore.ErrExpunged) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	b, err := open(ctx, c, later)
	switch {
	case errors.Is(err, mailstore.ErrDamaged):
		return false, fn(m, nil)
	case errors.Is(err, mailstore.ErrExpunged):
		return true, nil
	case err != nil:
		return false, err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	return false, fn(m, b)
}
