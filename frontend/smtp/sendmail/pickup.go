package sendmail

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/message"
)

const (
	// fileLimit bounds the work on one file.
	fileLimit = 2 * time.Minute
	// abandonAfter is the age at which an incomplete file is removed.
	abandonAfter = time.Hour
	// maxFile is the size of the largest valid file, with its arguments and encryption.
	maxFile = maxInput + 4<<20
	// maxQuoted bounds the text of a refused message that the operator gets, in bytes.
	maxQuoted = 16 << 10
)

// errInvalid marks a file that will never be a message.
var errInvalid = errors.New("the file is not a message of its owner for this node")

// Pickup queues the messages that Send has left in the spool. All exported fields are required.
type Pickup struct {
	Server      *Server
	Spool       string
	Ring        *keyring.Ring
	EraseWithin func() time.Duration
	Log         *slog.Logger

	keys         spoolKeys
	securedUnder keyring.Epoch // the root key's epoch when keys was copied and published, or 0
}

// Open creates the spool with its first key. It needs no majority.
func (p *Pickup) Open() error {
	if err := makeDirectory(p.Spool, 0o755); err != nil {
		return err
	}
	if err := makeDirectory(filepath.Join(p.Spool, dropDir), 0o777|fs.ModeSticky); err != nil {
		return err
	}
	return p.loadKeys()
}

// makeDirectory creates a directory unless it exists, and sets its mode whatever the umask is.
func makeDirectory(path string, mode fs.FileMode) error {
	if err := disk.MakeMissingDir(disk.Private, path); err != nil {
		return err
	}
	return os.Chmod(path, mode)
}

// EmptySpool queues the messages of the spool. A user whose message must wait holds up no other.
// Open must have succeeded.
func (p *Pickup) EmptySpool(ctx context.Context) error {
	if len(p.keys.Keys) == 0 {
		err := p.adoptWrappedCopy(ctx)
		if err != nil {
			return fmt.Errorf("read the copy of the spool's keys: %w", err)
		}
	}
	failure := errors.Join(p.expireUnreadable(), p.secureKeys(ctx))
	files, err := listKept(p.Spool)
	if err != nil {
		return err
	}
	waiting := map[uint32]bool{}
	users := job.NewBatch(ctx, "uid", fileLimit)
	for _, f := range files {
		if !waiting[f.owner] {
			waiting[f.owner] = !users.Do(f.owner, func(ctx context.Context) error { return p.pickUpFile(ctx, f) })
		}
	}
	failure = errors.Join(failure, users.Err())
	if failure != nil {
		return failure
	}
	if len(files) > 0 || time.Since(p.keys.Made).Abs() < p.EraseWithin()/3 {
		return nil
	}
	err = p.makeKey()
	if err != nil {
		return err
	}
	return p.secureKeys(ctx)
}

// pickUpFile queues the message of a file and removes the file.
func (p *Pickup) pickUpFile(ctx context.Context, f keptFile) error {
	if f.Mode() != keptMode && time.Since(f.ModTime()).Abs() < abandonAfter {
		return nil // it may still be written
	}
	m, err := p.readFile(f)
	if errors.As(err, new(*age.NoIdentityMatchError)) {
		return p.setAside(ctx, f)
	}
	if errors.Is(err, errInvalid) {
		p.Log.Warn("removing a file from the spool of local mail", "uid", f.owner, "err", err)
		return os.Remove(f.path)
	}
	if err != nil {
		return err
	}
	if err := p.queueKept(ctx, f, m); err != nil {
		return err
	}
	return os.Remove(f.path)
}

// queueKept queues a message as mail of a file's owner. If it can never be sent, the operator
// gets the reason instead.
func (p *Pickup) queueKept(ctx context.Context, f keptFile, m *submission) error {
	name, err := findUser(f.owner)
	if err != nil {
		return err
	}
	m.text = normalizeText(m.text)
	if message.Lookup(m.text, "Date") == nil {
		m.text = slices.Concat([]byte("Date: "+f.ModTime().Format(time.RFC1123Z)+"\r\n"), m.text)
	}
	cfg := p.Server.Settings()
	limit := p.Server.findShare(name).kept
	err = p.Server.submitMessage(ctx, cfg, name, limit, m)
	refusal, ok := errors.AsType[*Error](err)
	if ok && slices.Contains([]int{exUsage, exData, exNoUser}, refusal.Code) {
		return p.Server.submitMessage(ctx, cfg, name, limit, describeRefusal(m, refusal))
	}
	if ok && refusal.Code == exUnavailable {
		return job.Tolerate(err) // any user can reach the limits
	}
	return err
}

func findUser(id uint32) (string, error) {
	u, err := user.LookupId(strconv.FormatUint(uint64(id), 10))
	if errors.As(err, new(user.UnknownUserIdError)) {
		return cleanUser(""), nil
	}
	if err != nil {
		return "", err
	}
	return cleanUser(u.Username), nil
}

// describeRefusal returns a mail to the operator about a message that can never be sent. The
// program that wrote the message has ended, so it cannot get the error.
func describeRefusal(m *submission, refusal *Error) *submission {
	text := fmt.Appendf(nil, "Subject: Local mail could not be sent\n\n"+
		"A message waited while this node was down, and was then refused:\n\n%.500s\n\nIt begins:\n\n%s",
		refusal.Text, m.text[:min(len(m.text), maxQuoted)])
	return &submission{ID: m.ID, Options: &Options{To: []string{"root"}}, text: text}
}

// readFile returns the message of a file. Its owner may have replaced the file since the listing.
func (p *Pickup) readFile(listed keptFile) (*submission, error) {
	if listed.Mode() != keptMode {
		return nil, errInvalid
	}
	f, err := os.OpenFile(listed.path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Mode() != keptMode || findOwner(info) != listed.owner || info.Size() > maxFile {
		return nil, errInvalid
	}
	sealed, err := io.ReadAll(io.LimitReader(f, maxFile))
	if err != nil {
		return nil, err
	}
	h, err := p.openMessage(sealed)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errInvalid, err)
	}
	if h.Owner != listed.owner || h.Options == nil {
		return nil, errInvalid
	}
	return &h.submission, nil
}

func (p *Pickup) openMessage(sealed []byte) (*keptHeader, error) {
	plain, err := decryptWithKeys(p.keys.Keys, sealed)
	if err != nil {
		return nil, err
	}
	line, text, _ := bytes.Cut(plain, []byte("\n"))
	h := &keptHeader{submission: submission{text: text}}
	if err := json.Unmarshal(line, h); err != nil {
		return nil, fmt.Errorf("decode the arguments: %w", err)
	}
	return h, nil
}
