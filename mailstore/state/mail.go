package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Limits every replica enforces alike. Changing one needs a new feature level.
const (
	MaxKeywordsPerAccount = 1000
	MaxMailboxes          = 10_000 // of an account
	MaxSubscriptions      = 20_000 // of an account
	MaxAffected           = 10_000 // messages one StoreFlags, Expunge or Copy may touch

	// vanishedAge is after how many seconds rows of the vanished log are
	// merged, and vanishedRowMax how big a merged row may get.
	vanishedAge    = 90 * 24 * 60 * 60
	vanishedRowMax = 64 << 10

	// validityShare is the factor by which Jump advances UIDVALIDITY counters less than
	// UIDs. No lost value may be reused, however many restores occur.
	validityShare = 4
)

// Inbox is the id of every account's INBOX.
const Inbox mailstore.MailboxID = 1

// Limits on cached decoded rows. An Apply may exceed them; the excess is dropped
// afterwards.
const (
	maxHotAccounts  = 8192
	maxHotMailboxes = 32768
)

// maxFresh bounds how many bodies are remembered as dead at an index that is
// not known to be durable.
const maxFresh = 500_000

// Mail is the machine of one mail group. It implements cluster.Machine.
type Mail struct {
	machine.Machine
	db *machine.DB

	// OnEvents receives changes on the apply goroutine after they become visible to
	// readers. It must not block. Set it before the first Apply.
	OnEvents func([]mailstore.Event)
	// OnDead receives bodies that lost their last reference in this group or were offloaded,
	// after that becomes visible to readers. They may be freed only once it is durable;
	// BodyReferenced checks that and detects new references. Set OnDead before the first
	// Apply.
	OnDead func(cluster.GroupID, []mailstore.BodyID)
	// OnQueue receives the changed entries of the outbound queue, as OnEvents does.
	OnQueue func(cluster.GroupID, []mailstore.Schedule)

	accounts map[mailstore.AccountID]*hotAccount
	boxes    map[boxKey]*hotMailbox
	dirtyAcc []*hotAccount
	dirtyBox []*hotMailbox
	modSeqs  modSeqChanges
	events   []mailstore.Event
	hasEvent bool // the current command has added to events
	dead     []mailstore.BodyID
	queued   []mailstore.Schedule

	traceHeads map[traceRing]traceHead

	// kw is scratch for the keyword ids of one command.
	kw []uint16

	scriptsAt atomic.Uint64 // see ScriptsChangedAt

	deadMu sync.Mutex
	// fresh holds bodies that died at an index not known to be durable.
	fresh map[mailstore.BodyID]uint64
}

var _ cluster.Machine = (*Mail)(nil)

type boxKey struct {
	a mailstore.AccountID
	m mailstore.MailboxID
}

// hotAccount is an account's row, kept decoded between commands. at is the hash of the row as it
// is in the batch or the database, or Absent if it is in neither.
type hotAccount struct {
	AccountRow
	at      machine.Sum
	dirty   bool
	scripts *uint64 // ScriptsRow.Changes, once a delivery has read it

	undelete     *hotUndelete     // once a deletion has read it
	preservation *hotPreservation // likewise
}

// hotMailbox is the same as hotAccount for a mailbox.
type hotMailbox struct {
	MailboxRow
	at    machine.Sum
	dirty bool
	gone  bool // it is deleted, so Flush must not write it
}

// Open opens the machine of a mail group.
func Open(db *machine.DB, g cluster.GroupID) (*Mail, error) {
	if g == cluster.Directory {
		return nil, fmt.Errorf("group %s is the directory", g)
	}
	m := &Mail{db: db, fresh: make(map[mailstore.BodyID]uint64)}
	m.clearCaches()
	m.Cache(tabAccount, tabMailbox, tabMessage, tabModSeq)
	m.Track(AccountTables...)
	if err := m.Init(db, g, m, tables); err != nil {
		return nil, err
	}
	return m, nil
}

func (m *Mail) clearCaches() {
	m.traceHeads = nil
	m.accounts = make(map[mailstore.AccountID]*hotAccount)
	m.boxes = make(map[boxKey]*hotMailbox)
	m.dirtyAcc = nil
	m.dirtyBox = nil
	m.modSeqs = modSeqChanges{}
	m.events = nil
	m.dead = nil
	m.queued = nil
}

// Reset implements machine.Executor.
func (m *Mail) Reset() {
	m.clearCaches()
	m.deadMu.Lock()
	clear(m.fresh)
	m.deadMu.Unlock()
	if m.OnEvents != nil {
		m.OnEvents([]mailstore.Event{{Group: m.Group(), Reset: true}})
	}
}

// Flush writes the dirty rows into the batch. A command must not call it once it has added or changed
// a message (see modSeqChanges).
func (m *Mail) Flush(t *machine.Tx) error {
	for _, a := range m.dirtyAcc {
		t.Key = m.AccountKey(t.Key[:0], tabAccount, a.ID)
		t.Value = a.encode(t.Value[:0])
		s, err := t.Put(t.Key, a.at, t.Value)
		if err != nil {
			return err
		}
		a.at = s
		a.dirty = false
	}
	for _, b := range m.dirtyBox {
		if b.gone {
			continue
		}
		t.Key = mailboxKey(&m.Keys, t.Key[:0], tabMailbox, b.Account, b.ID)
		t.Value = b.encode(t.Value[:0])
		s, err := t.Put(t.Key, b.at, t.Value)
		if err != nil {
			return err
		}
		b.at = s
		b.dirty = false
	}
	m.dirtyAcc = m.dirtyAcc[:0]
	m.dirtyBox = m.dirtyBox[:0]
	return m.modSeqs.writeRows(t)
}

// Committing adds dead bodies to fresh before their rows disappear, so that
// BodyReferenced finds a body in one of the two until its death is durable.
func (m *Mail) Committing(index uint64) {
	if len(m.dead) == 0 {
		return
	}
	m.deadMu.Lock()
	defer m.deadMu.Unlock()
	for _, id := range m.dead {
		m.fresh[id] = index
	}
}

// Committed implements machine.Executor.
func (m *Mail) Committed() {
	if len(m.accounts) > maxHotAccounts {
		clear(m.accounts)
	}
	if len(m.boxes) > maxHotMailboxes {
		clear(m.boxes)
	}
	m.deadMu.Lock()
	full := len(m.fresh) > maxFresh
	m.deadMu.Unlock()
	if full {
		// No caller has synced, so sync here to bound the set of dead bodies.
		if _, _, err := m.Sync(); err != nil {
			m.db.Fail(err)
		}
	}
	dead := m.dead
	events := m.events
	queued := m.queued
	m.dead = nil
	m.events = nil
	m.queued = nil
	if len(queued) > 0 && m.OnQueue != nil {
		m.OnQueue(m.Group(), queued)
	}
	if len(dead) > 0 && m.OnDead != nil {
		m.OnDead(m.Group(), dead)
	}
	if len(events) > 0 && m.OnEvents != nil {
		m.OnEvents(events)
	}
}

// Sync implements cluster.Machine.
func (m *Mail) Sync() (index, term uint64, err error) {
	index, term, err = m.Machine.Sync()
	if err != nil {
		return index, term, err
	}
	m.deadMu.Lock()
	maps.DeleteFunc(m.fresh, func(_ mailstore.BodyID, at uint64) bool { return at <= index })
	m.deadMu.Unlock()
	return index, term, nil
}

// recordUnchanged notes that a user's command had no effect. It has still used the log and the disks of
// all nodes, so its account is charged for it.
func (m *Mail) recordUnchanged(c *pb.Command) {
	if commands := c.GetBatch().GetCommands(); len(commands) > 0 {
		c = commands[0]
	}
	// Only the owner subscribes, so findActedAccount does not know that command.
	account := mailstore.AccountID(cmp.Or(findActedAccount(c), c.GetSubscribe().GetAccount()))
	if account == 0 {
		return
	}
	m.hasEvent = true
	m.events = append(m.events, mailstore.Event{Group: m.Group(), Account: account, Unchanged: true})
}

// recordEvent notes that a mailbox changed. Mailbox 0 stands for the account or its list of
// mailboxes. A run of changes to the same mailbox is one event.
func (m *Mail) recordEvent(a mailstore.AccountID, box mailstore.MailboxID, seq mailstore.ModSeq) {
	m.hasEvent = true
	if n := len(m.events); n > 0 {
		if last := &m.events[n-1]; last.Account == a && last.Mailbox == box && !last.Unchanged {
			last.ModSeq = seq
			return
		}
	}
	m.events = append(m.events, mailstore.Event{Group: m.Group(), Account: a, Mailbox: box, ModSeq: seq})
}

// now returns the state time of the entry in seconds.
func (m *Mail) now() int64 { return int64(m.EntryTime() / 1000) }

// loadAccount returns an account's row, or nil if there is none. A caller that changes it must call
// markDirty.
func (m *Mail) loadAccount(t *machine.Tx, id mailstore.AccountID) (*hotAccount, error) {
	if a := m.accounts[id]; a != nil {
		return a, nil
	}
	a := &hotAccount{AccountRow: AccountRow{ID: id}}
	at, found, err := t.Fetch(m.AccountKey(nil, tabAccount, id), a.decode)
	if err != nil || !found {
		return nil, err
	}
	a.at = at
	m.accounts[id] = a
	return a, nil
}

// loadActiveAccount is loadAccount for commands that need an account which is neither closed nor
// frozen.
func (m *Mail) loadActiveAccount(t *machine.Tx, id uint64) (*hotAccount, pb.Code, error) {
	a, err := m.loadAccount(t, mailstore.AccountID(id))
	switch {
	case err != nil:
		return nil, 0, err
	case a == nil:
		return nil, pb.Code_NO_ACCOUNT, nil
	case a.Closed:
		return nil, pb.Code_GONE, nil
	case a.Frozen:
		return nil, pb.Code_NOT_PERMITTED, nil
	}
	return a, pb.Code_OK, nil
}

// openBox is like loadActiveAccount, and also returns a mailbox of the account.
func (m *Mail) openBox(t *machine.Tx, id uint64, box uint32) (*hotAccount, *hotMailbox, pb.Code, error) {
	a, c, err := m.loadActiveAccount(t, id)
	if err != nil || c != pb.Code_OK {
		return nil, nil, c, err
	}
	b, err := m.loadMailbox(t, a.ID, mailstore.MailboxID(box))
	if err != nil {
		return nil, nil, 0, err
	}
	if b == nil {
		return nil, nil, pb.Code_NO_MAILBOX, nil
	}
	return a, b, pb.Code_OK, nil
}

// loadMailbox returns a mailbox's row, or nil if there is none. A caller that changes it must call
// touchBox.
func (m *Mail) loadMailbox(t *machine.Tx, a mailstore.AccountID, id mailstore.MailboxID) (*hotMailbox, error) {
	k := boxKey{a, id}
	if b := m.boxes[k]; b != nil {
		return b, nil
	}
	b := &hotMailbox{}
	b.Account = a
	b.ID = id
	at, found, err := t.Fetch(mailboxKey(&m.Keys, nil, tabMailbox, a, id), func(v []byte) error {
		err := b.decode(v)
		b.Sealed = slices.Clone(b.Sealed)
		return err
	})
	if err != nil || !found {
		return nil, err
	}
	b.at = at
	m.boxes[k] = b
	return b, nil
}

// markDirty marks an account's row as changed. Flush writes it once per Apply.
func (m *Mail) markDirty(a *hotAccount) {
	if !a.dirty {
		a.dirty = true
		m.dirtyAcc = append(m.dirtyAcc, a)
	}
}

// touchBox marks a mailbox's row as changed. Flush writes it once per Apply.
func (m *Mail) touchBox(b *hotMailbox) {
	if !b.dirty {
		b.dirty = true
		m.dirtyBox = append(m.dirtyBox, b)
	}
}

// nextModSeq gives the command that changes something its modification
// sequence: one per account and command (RFC 7162 section 3.1.2.1).
func (m *Mail) nextModSeq(a *hotAccount) mailstore.ModSeq {
	a.ModSeq++
	m.markDirty(a)
	return a.ModSeq
}

// Execute implements machine.Executor.
func (m *Mail) Execute(t *machine.Tx, e *cluster.Entry, c *pb.Command) (*pb.Result, error) {
	m.hasEvent = false
	before := t.CountRows()
	res, err := m.executeCommand(t, e, c)
	if err != nil {
		return nil, err
	}
	if !m.hasEvent {
		m.recordUnchanged(c)
	}
	if m.hasEvent {
		last := &m.events[len(m.events)-1]
		last.Rows += t.CountRows() - before
		for _, body := range e.Bodies {
			last.Octets += int64(body.Size)
		}
	}
	return res, nil
}

// executeCommand checks the rights of a command's actor, and executes the command.
func (m *Mail) executeCommand(t *machine.Tx, e *cluster.Entry, c *pb.Command) (*pb.Result, error) {
	if c.As != nil {
		ok, err := m.isPermitted(t, findActedAccount(c), c.As)
		if err != nil {
			return nil, err
		}
		if !ok {
			return machine.Code(pb.Code_NOT_PERMITTED), nil
		}
	}
	switch o := c.Op.(type) {
	case *pb.Command_Batch:
		return m.executeBatch(t, e, o.Batch)
	case *pb.Command_Deliver:
		return m.deliver(t, o.Deliver)
	case *pb.Command_Append:
		return m.appendMessages(t, o.Append)
	case *pb.Command_StoreFlags:
		return m.storeFlags(t, o.StoreFlags)
	case *pb.Command_Expunge:
		return m.expungeMessages(t, o.Expunge)
	case *pb.Command_Copy:
		return m.copyMessages(t, o.Copy)
	case *pb.Command_OpenAccount:
		return m.openAccount(t, o.OpenAccount)
	case *pb.Command_UpdateAccount:
		return m.updateAccount(t, o.UpdateAccount)
	case *pb.Command_CloseAccount:
		return m.closeAccount(t, o.CloseAccount)
	case *pb.Command_CreateMailbox:
		return m.createMailbox(t, o.CreateMailbox)
	case *pb.Command_DeleteMailbox:
		return m.deleteMailbox(t, o.DeleteMailbox)
	case *pb.Command_RenameMailboxes:
		return m.renameMailboxes(t, o.RenameMailboxes)
	case *pb.Command_Subscribe:
		return m.subscribe(t, o.Subscribe)
	case *pb.Command_TouchRecent:
		return m.touchRecent(t, o.TouchRecent)
	case *pb.Command_Purge:
		return m.purgeDeleted(t, o.Purge)
	case *pb.Command_SetUndelete:
		return m.setUndelete(t, o.SetUndelete)
	case *pb.Command_Undelete:
		return m.undeleteMessages(t, o.Undelete)
	case *pb.Command_PurgeDeleted:
		return m.purgeHidden(t, o.PurgeDeleted)
	case *pb.Command_SetPreserved:
		return m.setPreserved(t, o.SetPreserved)
	case *pb.Command_DropContents:
		return m.dropContents(t, o.DropContents)
	case *pb.Command_OpenHandoff:
		return m.openHandoff(t, o.OpenHandoff)
	case *pb.Command_CloseHandoff:
		return m.closeHandoff(t, o.CloseHandoff)
	case *pb.Command_BodyLost:
		return m.markBodyLost(t, o.BodyLost)
	case *pb.Command_SetOffload:
		return m.setOffload(t, o.SetOffload)
	case *pb.Command_Offload:
		return m.offloadBodies(t, o.Offload)
	case *pb.Command_Recall:
		return m.recallBodies(t, o.Recall)
	case *pb.Command_Jump:
		return m.jumpCounters(t, o.Jump)
	case *pb.Command_SetMetadata:
		return m.setMetadata(t, o.SetMetadata)
	case *pb.Command_SetAcl:
		return m.setACL(t, o.SetAcl)
	case *pb.Command_BeginImport:
		return m.beginImport(t, o.BeginImport)
	case *pb.Command_AdoptMailbox:
		return m.adoptMailbox(t, o.AdoptMailbox)
	case *pb.Command_ResealMail:
		return m.resealMail(t, o.ResealMail)
	case *pb.Command_PutScript:
		return m.editScripts(t, e, c, o.PutScript.Account, func(s *ScriptsRow) (pb.Code, error) {
			return m.putScript(t, s, o.PutScript)
		})
	case *pb.Command_ChangeScript:
		return m.editScripts(t, e, c, o.ChangeScript.Account, func(s *ScriptsRow) (pb.Code, error) {
			return m.changeScript(t, s, o.ChangeScript)
		})
	case *pb.Command_AddTrace:
		return m.addTrace(t, o.AddTrace)
	case *pb.Command_ExpireTrace:
		return m.expireTrace(t, o.ExpireTrace)
	case *pb.Command_Enqueue:
		return m.enqueue(t, o.Enqueue)
	case *pb.Command_Begin:
		return m.beginAttempt(t, o.Begin)
	case *pb.Command_Claim:
		return m.issuePermit(t, o.Claim)
	case *pb.Command_Finish:
		return m.finishAttempt(t, o.Finish)
	case *pb.Command_ChangeQueue:
		return m.changeQueue(t, o.ChangeQueue)
	case *pb.Command_SetSending:
		return m.setSending(t, o.SetSending)
	default:
		// A directory command in a mail group: refused alike everywhere.
		return machine.Code(pb.Code_INVALID), nil
	}
}

// executeBatch executes commands in order. A refused one does not stop the others.
func (m *Mail) executeBatch(t *machine.Tx, e *cluster.Entry, b *pb.Batch) (*pb.Result, error) {
	results := make([]*pb.Result, len(b.Commands))
	for i, c := range b.Commands {
		var err error
		results[i], err = m.executeCommand(t, e, c)
		if err != nil {
			return nil, err
		}
	}
	return &pb.Result{Results: results}, nil
}

// loadUnclosedAccount is loadActiveAccount for commands that also work in a frozen account.
func (m *Mail) loadUnclosedAccount(t *machine.Tx, id uint64) (*hotAccount, pb.Code, error) {
	a, err := m.loadAccount(t, mailstore.AccountID(id))
	switch {
	case err != nil:
		return nil, 0, err
	case a == nil:
		return nil, pb.Code_NO_ACCOUNT, nil
	case a.Closed:
		return nil, pb.Code_GONE, nil
	}
	return a, pb.Code_OK, nil
}
