package restore

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
)

// Reader reads messages out of a snapshot as the read API of a node would. It keeps
// the groups it needs in a directory of its own, encrypted under a key that only its
// memory has. It is not safe for concurrent use.
type Reader struct {
	src            *Source
	ring           *keyring.Ring
	db             *machine.DB
	dir            *directory.Machine
	states         *states.Set // nil until NewReader has succeeded
	bodies         snapBodies
	store          *lookup.Reader
	reportProgress func(done, all int)
}

// memoryKey is an unlock key that exists only in memory.
type memoryKey [keyring.KeySize]byte

func (memoryKey) Method() keyring.Method { return keyring.MethodKey }

func (k memoryKey) UnlockKey(keyring.Params) ([keyring.KeySize]byte, error) { return k, nil }

// CreateTemporaryRing creates a keyring whose unlock key is stored nowhere. Once the process has
// ended, nobody can read what the ring has encrypted.
func CreateTemporaryRing(path string) (*keyring.Ring, error) {
	var key memoryKey
	rand.Read(key[:]) // never fails (crypto/rand)
	return keyring.Create(path, key)
}

// NewReader opens a snapshot for reading; dir is an empty directory that the
// caller removes after Close.
func NewReader(ctx context.Context, src *Source, dir string, reportProgress func(done, all int)) (_ *Reader, err error) {
	r := &Reader{src: src, reportProgress: reportProgress}
	r.ring, err = CreateTemporaryRing(filepath.Join(dir, "keyring"))
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, r.Close())
		}
	}()
	if err := TakeKeys(r.ring, &src.Head); err != nil {
		return nil, err
	}
	r.db, err = machine.Open(cryptfs.New(vfs.Default, r.ring.Files()), filepath.Join(dir, "state"), machine.Options{})
	if err != nil {
		return nil, err
	}
	r.dir, err = directory.Open(r.db)
	if err != nil {
		return nil, err
	}
	i, err := src.groupIndex(cluster.Directory)
	if err != nil {
		return nil, err
	}
	if err := src.Install(ctx, i, r.dir, reportProgress); err != nil {
		return nil, err
	}
	r.states = states.New(r.dir)
	r.store = NewLookup(r.ring, r.states, &r.bodies)
	return r, nil
}

// groupIndex returns where a group is in the snapshot.
func (s *Source) groupIndex(g cluster.GroupID) (int, error) {
	for i := range s.Snap.Core.Groups {
		if cluster.GroupID(s.Snap.Core.Groups[i].Group) == g {
			return i, nil
		}
	}
	return 0, fmt.Errorf("%w: group %s is not in the snapshot", repo.ErrMissing, g)
}

// Close releases the reader's resources.
func (r *Reader) Close() error {
	var errs []error
	if r.states != nil {
		for _, m := range r.states.ListMail() {
			errs = append(errs, m.Close())
		}
	}
	if r.dir != nil {
		errs = append(errs, r.dir.Close())
	}
	if r.db != nil {
		errs = append(errs, r.db.Close())
	}
	r.ring.Close()
	return errors.Join(errs...)
}

// Account opens the account that had an address. It returns mailstore.ErrNoAddress if none
// had it. With repo.ByGroup, the bodies of the account before are no longer readable.
func (r *Reader) Account(ctx context.Context, addr string) (*lookup.Account, error) {
	_, h, err := r.store.HashAddress(addr)
	if err != nil {
		return nil, err
	}
	row, found, err := r.findAccount(h)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, mailstore.ErrNoAddress
	}
	i, err := r.src.groupIndex(row.Group)
	if err != nil {
		return nil, err
	}
	m, isOpen := r.states.Mail(row.Group)
	if !isOpen {
		m, err = state.Open(r.db, row.Group)
		if err != nil {
			return nil, err
		}
		r.states.Add(m)
		if err := r.src.Install(ctx, i, m, r.reportProgress); err != nil {
			return nil, err
		}
	}
	if _, _, err := r.src.selectBodies(ctx, i, m); err != nil {
		return nil, err
	}
	return r.store.Open(ctx, row.ID)
}

// findAccount returns the account that has the address with this hash.
func (r *Reader) findAccount(hash mailstore.Hash) (row directory.AccountRow, found bool, err error) {
	rd := r.dir.Read()
	defer func() { err = errors.Join(err, rd.Close()) }()
	address, found, err := rd.AddressByHash(hash)
	if err != nil || !found {
		return directory.AccountRow{}, false, err
	}
	return rd.Account(address.Account)
}

// Unlock returns a locked account with its lock key, given the password valid at the
// time of the snapshot or the recovery code. Any other secret returns
// mailstore.ErrNotPermitted.
func (r *Reader) Unlock(a *lookup.Account, secret []byte) (*lookup.Account, error) {
	l, err := r.store.Credentials(a)
	if err != nil {
		return nil, err
	}
	k, err := l.LockKey(secret)
	if err != nil || k == nil {
		return a, err
	}
	return a.With(k)
}

// Message is a message of a snapshot.
type Message struct {
	Mailbox string
	*mailstore.Message
	Raw []byte
}

// Messages calls fn for the messages of an account with these UIDs, of one mailbox
// unless it is "", and lost for those that can't be read. It returns mailstore.ErrNoMailbox
// if there was none of that name.
func (r *Reader) Messages(
	ctx context.Context, a *lookup.Account, mailbox string, uids mailstore.Range, fn func(*Message) error, lost func(mailstore.UID),
) error {
	v := a.Read()
	defer v.Close()
	boxes, _, err := v.Mailboxes()
	if err != nil {
		return err
	}
	if mailbox != "" {
		b, err := v.MailboxByName(mailbox)
		if err != nil {
			return err
		}
		boxes = []mailstore.Mailbox{b}
	}
	var batch []Message
	for _, box := range boxes {
		err := v.Messages(box.ID, []mailstore.Range{uids}, func(m *mailstore.Message) error {
			batch = append(batch, Message{Mailbox: box.Name, Message: new(*m)})
			if len(batch) < messageBatch {
				return nil
			}
			err := r.readBatch(ctx, a, v, batch, fn, lost)
			batch = nil
			return err
		})
		if err != nil {
			return err
		}
	}
	return r.readBatch(ctx, a, v, batch, fn, lost)
}

// messageBatch is the number of messages whose bodies are requested together.
const messageBatch = 8192

// readBatch reads the bodies of some messages, and calls fn or lost for each, in order.
func (r *Reader) readBatch(
	ctx context.Context, a *lookup.Account, v *lookup.View, batch []Message, fn func(*Message) error, lost func(mailstore.UID),
) error {
	ids, err := r.findBodies(a, batch)
	if err != nil {
		return err
	}
	return r.src.Repo.GetEach(ctx, repo.KindBody, ids, func(f repo.Fetched) error {
		m := batch[0]
		batch = batch[1:]
		r.bodies.current = f
		raw, err := readMessage(ctx, a, v, m.Content)
		if errors.Is(err, mailstore.ErrDamaged) || errors.Is(err, cluster.ErrNotHere) || errors.Is(err, mailstore.ErrExpunged) {
			lost(m.UID)
			return nil
		}
		if err != nil {
			return err
		}
		m.Raw = raw
		return fn(&m)
	})
}

// findBodies returns the id of each message's body, or a zero id if the message has no content.
func (r *Reader) findBodies(a *lookup.Account, messages []Message) (ids []repo.ID, err error) {
	mail, _ := r.states.Mail(a.Group()) // Account has opened it
	rd := mail.Read()
	defer func() { err = errors.Join(err, rd.Close()) }()
	for _, m := range messages {
		row, _, err := rd.Content(a.ID(), m.Content)
		if err != nil {
			return nil, err
		}
		ids = append(ids, repo.ID(row.Body.ID))
	}
	return ids, nil
}

func readMessage(ctx context.Context, a *lookup.Account, v *lookup.View, id mailstore.ContentID) (_ []byte, err error) {
	c, err := v.Content(id)
	if err != nil {
		return nil, err
	}
	b, err := a.OpenBody(ctx, c)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	var out bytes.Buffer
	err = b.WriteRange(&out, 0, b.Size())
	return out.Bytes(), err
}

// NewLookup returns the read API for the states of a stopped node. A caller that opens no body
// may pass nil for bodies.
func NewLookup(ring *keyring.Ring, s *states.Set, bodies lookup.Bodies) *lookup.Reader {
	return lookup.New(lookup.Config{Groups: still{}, Ring: ring, Directory: s.Directory(), States: s, Bodies: bodies})
}

// still is a group that never changes.
type still struct{}

func (still) Group(cluster.GroupID) (cluster.Group, bool) { return still{}, true }
func (still) Mail() []cluster.GroupID                     { return nil }
func (still) Others(cluster.GroupID) []cluster.NodeID     { return nil }
func (still) ClusterTime() time.Time                      { return time.Now() }
func (still) Voters(cluster.GroupID) cluster.Voters       { return cluster.Voters{} }
func (still) ID() cluster.GroupID                         { return cluster.Directory }
func (still) ReadIndex(context.Context) error             { return nil }
func (still) WaitApplied(context.Context, uint64) error   { return nil }
func (still) Leader() (cluster.NodeID, bool)              { return cluster.NodeID{}, false }
func (still) IsLeader() bool                              { return false }
func (still) Propose(context.Context, cluster.Proposal) (cluster.Outcome, error) {
	return cluster.Outcome{}, cluster.ErrRefused
}

// snapBodies supplies the body of the message that is being read.
type snapBodies struct{ current repo.Fetched }

func (b *snapBodies) Open(_ cluster.GroupID, id cluster.BodyID) (*body.Handle, error) {
	switch f := b.current; {
	case f.ID != repo.ID(id):
		return nil, errors.New("the body was not read from the repository")
	case errors.Is(f.Lost, repo.ErrMissing):
		return nil, cluster.ErrNotHere
	case f.Lost != nil:
		return nil, fmt.Errorf("%w: %w", mailstore.ErrDamaged, f.Lost)
	}
	return body.InMemory(b.current.Data), nil
}

func (b *snapBodies) Fetch(context.Context, cluster.GroupID, cluster.BodyRef) (*body.Handle, error) {
	return nil, cluster.ErrNotHere
}

func (b *snapBodies) Verify(context.Context, cluster.GroupID, cluster.BodyID) error {
	return mailstore.ErrDamaged
}
