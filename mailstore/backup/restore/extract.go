package restore

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/mailstore"
)

// The errors of reading an extract.
var (
	ErrExtractKey = errors.New("wrong key for this file; use the key that altmail backup restore --out printed")
	ErrExtract    = errors.New("the file is damaged or was not written by altmail backup restore --out")
)

const (
	extractVersion = 5
	maxExtractLine = 1 << 20
)

// Extract is mail of one account, selected from a snapshot. As a file it carries
// that mail to a node without any key of the backup; see docs/formats/backup.md.
type Extract struct {
	Account string `json:"account"`
	// AccountID distinguishes the account from a later owner of its address.
	AccountID string    `json:"account_id"`
	Snapshot  string    `json:"snapshot"`
	Time      time.Time `json:"time"`
	// Mailbox is set if the extract is exactly one whole mailbox.
	Mailbox *ExtractMailbox `json:"mailbox,omitempty"`
	// Scripts is set if the extract is a whole account.
	Scripts []mailstore.Script `json:"-"`
	// Messages calls fn for each message with a UID above after, and lost for each
	// one that the backup does not have.
	Messages func(after mailstore.UID, fn func(*Message) error, lost func(mailstore.UID)) error `json:"-"`
}

// ExtractMailbox has the data needed to recreate a deleted mailbox.
type ExtractMailbox struct {
	Name          string           `json:"name"`
	UIDValidity   uint32           `json:"uid_validity"`
	UIDNext       mailstore.UID    `json:"uid_next"`
	HighestModSeq mailstore.ModSeq `json:"highest_modseq"`
	Exists        uint32           `json:"exists"`
}

type extractHead struct {
	Version int `json:"version"`
	Extract
}

type extractEntry struct {
	UID      mailstore.UID   `json:"uid"`
	Lost     bool            `json:"lost,omitempty"`
	Mailbox  string          `json:"mailbox,omitempty"`
	Flags    mailstore.Flags `json:"flags,omitempty"`
	Keywords []string        `json:"keywords,omitempty"`
	Date     int64           `json:"date,omitempty"`
	Zone     int             `json:"zone,omitempty"`
	Size     uint32          `json:"size,omitempty"`
	Script   string          `json:"script,omitempty"`
	Active   bool            `json:"active,omitempty"`
}

// Seal writes the extract under a new key. It returns the key and the numbers of
// written and lost messages.
func (x *Extract) Seal(to io.Writer) (key string, written, lost int, err error) {
	id, err := age.GenerateHybridIdentity()
	if err != nil {
		return "", 0, 0, err
	}
	w, err := age.Encrypt(to, id.Recipient())
	if err != nil {
		return "", 0, 0, err
	}
	enc := json.NewEncoder(w)
	// After an error, w is not closed, so that the file is not valid.
	if err := enc.Encode(extractHead{extractVersion, *x}); err != nil {
		return "", 0, 0, err
	}
	writeEntry := func(e extractEntry, data []byte) error {
		e.Size = uint32(len(data))
		if err := enc.Encode(e); err != nil {
			return err
		}
		_, err := w.Write(data)
		return err
	}
	for _, s := range x.Scripts {
		if err := writeEntry(extractEntry{Script: s.Name, Active: s.Active}, s.Text); err != nil {
			return "", 0, 0, err
		}
	}

	writeMessage := func(m *Message) error {
		written++
		return writeEntry(describeMessage(m), m.Raw)
	}
	var lostErr error // the first error of writeLost, which cannot return it
	writeLost := func(uid mailstore.UID) {
		lost++
		if lostErr != nil {
			return
		}
		lostErr = enc.Encode(extractEntry{UID: uid, Lost: true})
	}
	err = x.Messages(0, writeMessage, writeLost)
	if err := errors.Join(err, lostErr); err != nil {
		return "", 0, 0, err
	}
	return id.String(), written, lost, w.Close()
}

// describeMessage returns the entry of a message, without its size.
func describeMessage(m *Message) extractEntry {
	_, zone := m.InternalDate.Zone()
	return extractEntry{
		UID:      m.UID,
		Mailbox:  m.Mailbox,
		Flags:    m.Flags,
		Keywords: m.Keywords,
		Date:     m.InternalDate.Unix(),
		Zone:     zone,
	}
}

// buildMessage is the reverse of describeMessage.
func (e *extractEntry) buildMessage(raw []byte) *Message {
	return &Message{Mailbox: e.Mailbox, Raw: raw, Message: &mailstore.Message{
		UID:          e.UID,
		Flags:        e.Flags,
		Keywords:     e.Keywords,
		Size:         e.Size,
		InternalDate: time.Unix(e.Date, 0).In(time.FixedZone("", e.Zone)),
	}}
}

// OpenExtract reads a file written by Seal. It verifies the whole file first, so
// that a damaged file restores nothing. f must stay open while the result is used.
func OpenExtract(f io.ReadSeeker, key string) (*Extract, error) {
	id, err := age.ParseHybridIdentity(key)
	if err != nil {
		return nil, ErrExtractKey // the parser's error could quote the key
	}
	var head extractHead
	head.Messages = func(after mailstore.UID, fn func(*Message) error, lost func(mailstore.UID)) error {
		if _, err := f.Seek(0, io.SeekStart); err != nil {
			return err
		}
		r, err := age.Decrypt(f, id)
		if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
			return ErrExtractKey
		} else if err != nil {
			return fmt.Errorf("%w: %w", ErrExtract, err)
		}
		return readExtract(r, &head, after, fn, lost)
	}
	if err := head.Messages(0, func(*Message) error { return nil }, func(mailstore.UID) {}); err != nil {
		return nil, err
	}
	x := head.Extract
	head.Mailbox = nil // later reads must not write to the caller's copy
	return &x, nil
}

func readExtract(
	plain io.Reader, head *extractHead, after mailstore.UID, fn func(*Message) error, lost func(mailstore.UID),
) error {
	r := bufio.NewReaderSize(plain, maxExtractLine)
	line, err := r.ReadSlice('\n')
	if err != nil || json.Unmarshal(line, head) != nil {
		return errors.Join(ErrExtract, err)
	}
	if head.Version < extractVersion {
		return fmt.Errorf("%w: it %w", ErrExtract, mailstore.ErrFormat)
	}
	if head.Version != extractVersion {
		return fmt.Errorf("%w: unknown version %d; upgrade altmail", ErrExtract, head.Version)
	}
	head.Scripts = nil
	for {
		line, err := r.ReadSlice('\n')
		if errors.Is(err, io.EOF) && len(line) == 0 {
			return nil
		}
		var e extractEntry
		if err != nil || json.Unmarshal(line, &e) != nil {
			return errors.Join(ErrExtract, err)
		}
		raw, err := io.ReadAll(io.LimitReader(r, int64(e.Size)))
		switch {
		case err != nil || len(raw) != int(e.Size):
			return errors.Join(ErrExtract, err)
		case e.Script != "":
			head.Scripts = append(head.Scripts, mailstore.Script{Name: e.Script, Active: e.Active, Text: raw})
		case e.UID <= after:
			// The caller has this one already.
		case e.Lost:
			lost(e.UID)
		default:
			if err := fn(e.buildMessage(raw)); err != nil {
				return err
			}
		}
	}
}
