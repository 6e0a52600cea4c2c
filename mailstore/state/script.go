package state

import (
	"fmt"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Limits of an account's Sieve scripts, which every replica enforces alike. Changing
// one needs a new feature level.
const (
	MaxScripts        = 100
	MaxScriptVersions = 10      // of one script, including the current one
	MaxScriptBytes    = 8 << 20 // of all sealed texts; old versions are dropped to stay within it
)

// ScriptsRow lists an account's Sieve scripts. Each text has a row of its own.
type ScriptsRow struct {
	Changes uint64 // counts the commands that changed the row
	Scripts []ScriptRow
}

// ScriptRow is one script.
type ScriptRow struct {
	Hash     mailstore.Hash // of the name
	Name     []byte         // sealed
	Active   bool
	Versions []ScriptVersion // oldest first; never empty
}

// ScriptVersion is one upload of a script.
type ScriptVersion struct {
	Number uint64 // counts the script's uploads, from 1
	Time   uint64 // state time in ms
	Text   mailstore.Hash
	Size   uint64 // of the sealed text
}

// Current returns the newest version.
func (s *ScriptRow) Current() ScriptVersion { return s.Versions[len(s.Versions)-1] }

// Find returns the index of the script whose name has this hash, or -1.
func (r *ScriptsRow) Find(h mailstore.Hash) int {
	return slices.IndexFunc(r.Scripts, func(s ScriptRow) bool { return s.Hash == h })
}

// sumSizes returns the bytes of the current versions and of all versions.
func (r *ScriptsRow) sumSizes() (current, all uint64) {
	for _, s := range r.Scripts {
		current += s.Current().Size
		for _, v := range s.Versions {
			all += v.Size
		}
	}
	return current, all
}

func (r *ScriptsRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, r.Changes)
	for _, s := range r.Scripts {
		b = append(b, s.Hash[:]...)
		b = machine.PutBytes(b, s.Name)
		b = machine.PutBool(b, s.Active)
		b = machine.PutUint(b, uint64(len(s.Versions)))
		for _, v := range s.Versions {
			b = machine.PutUint(b, v.Number)
			b = machine.PutUint(b, v.Time)
			b = append(b, v.Text[:]...)
			b = machine.PutUint(b, v.Size)
		}
	}
	return b
}

func (r *ScriptsRow) decode(v []byte) error {
	d := machine.Decode(v)
	*r = ScriptsRow{Changes: d.Uint()}
	for len(d.Rest) > 0 {
		s := ScriptRow{Hash: d.Hash(), Name: clone(d.Bytes()), Active: d.Bool()}
		n := d.Uint()
		if n < 1 || n > MaxScriptVersions {
			return machine.Corrupt("scripts")
		}
		for range n {
			s.Versions = append(s.Versions, ScriptVersion{
				Number: d.Uint(),
				Time:   d.Uint(),
				Text:   d.Hash(),
				Size:   d.Uint(),
			})
		}
		r.Scripts = append(r.Scripts, s)
	}
	return d.Done("scripts")
}

// readScripts returns an account's row and its hash. A missing row is an empty one.
func (m *Mail) readScripts(t *machine.Tx, a mailstore.AccountID) (row ScriptsRow, at machine.Sum, err error) {
	at, _, err = t.Fetch(m.AccountKey(nil, tabScripts, a), row.decode)
	return row, at, err
}

// editScripts lets edit change an account's row, and stores the row if edit succeeds.
// An edit that refuses must not have written anything. A suspended account's
// script can be turned off.
func (m *Mail) editScripts(
	t *machine.Tx, e *cluster.Entry, c *pb.Command, account uint64, edit func(*ScriptsRow) (pb.Code, error),
) (*pb.Result, error) {
	change := c.GetChangeScript()
	turnsOff := change.GetAction() == pb.ChangeScript_ACTIVATE && len(change.GetHash()) == 0
	openAccount := m.loadActiveAccount
	if turnsOff {
		openAccount = m.loadUnclosedAccount
	}
	a, code, err := openAccount(t, account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	row, at, err := m.readScripts(t, a.ID)
	if err != nil {
		return nil, err
	}
	code, err = edit(&row)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	if err := m.resumeRedirects(t, a.ID); err != nil {
		return nil, err
	}
	row.Changes++
	a.scripts = nil
	m.scriptsAt.Store(e.Index)
	_, err = t.Put(m.AccountKey(nil, tabScripts, a.ID), at, row.encode(nil))
	return &pb.Result{Version: row.Changes}, err
}

// resumeRedirects forgets the refusals that have stopped an account's mail to some targets.
// Changing a script is a user's only way to resume a redirect.
func (m *Mail) resumeRedirects(t *machine.Tx, a mailstore.AccountID) error {
	s, err := m.readSender(t, a)
	if err != nil {
		return err
	}
	if len(s.Targets) == 0 {
		return nil
	}
	s.Targets = nil
	return s.put(t)
}

// ScriptsChangedAt returns the index of the last entry that changed a script of this
// group since the process started. It rises before readers can see the change, so
// scripts that were read at this index or later are current, until an install.
func (m *Mail) ScriptsChangedAt() uint64 { return m.scriptsAt.Load() }

// putScript adds a version to a script, which may be new. The caller writes row.
func (m *Mail) putScript(t *machine.Tx, row *ScriptsRow, c *pb.PutScript) (pb.Code, error) {
	a := mailstore.AccountID(c.Account)
	key := m.HashKey(nil, tabScriptText, a, c.TextId)
	found, err := t.Get(key, nil)
	if err != nil {
		return 0, err
	}
	if found {
		return pb.Code_EXISTS, nil
	}
	v := ScriptVersion{Number: 1, Time: m.EntryTime(), Text: mailstore.Hash(c.TextId), Size: uint64(len(c.Text))}
	i := row.Find(mailstore.Hash(c.Hash))
	switch {
	case i >= 0:
		v.Number = row.Scripts[i].Current().Number + 1
	case len(row.Scripts) >= MaxScripts:
		return pb.Code_LIMIT, nil
	default:
		i = len(row.Scripts)
		row.Scripts = append(row.Scripts, ScriptRow{Hash: mailstore.Hash(c.Hash), Name: c.Name})
	}
	s := &row.Scripts[i]
	s.Versions = append(s.Versions, v)
	if current, _ := row.sumSizes(); current > MaxScriptBytes {
		return pb.Code_OVER_QUOTA, nil
	}
	if err := m.dropOldVersions(t, a, row, s); err != nil {
		return 0, err
	}
	_, err = t.Put(key, machine.Absent, c.Text)
	return pb.Code_OK, err
}

// dropOldVersions removes old versions after s got a new one: first those of s above
// MaxScriptVersions, then the oldest of any script until all fit into MaxScriptBytes.
func (m *Mail) dropOldVersions(t *machine.Tx, a mailstore.AccountID, row *ScriptsRow, s *ScriptRow) error {
	for {
		if len(s.Versions) <= MaxScriptVersions {
			if _, all := row.sumSizes(); all <= MaxScriptBytes {
				return nil
			}
			s = row.findOldestVersion()
		}
		if err := m.dropTexts(t, a, s.Versions[:1]); err != nil {
			return err
		}
		s.Versions = s.Versions[1:]
	}
}

// findOldestVersion returns the script with the oldest version that is not current, or nil.
func (r *ScriptsRow) findOldestVersion() (oldest *ScriptRow) {
	for i := range r.Scripts {
		s := &r.Scripts[i]
		if len(s.Versions) <= 1 {
			continue
		}
		if oldest == nil || s.Versions[0].Time < oldest.Versions[0].Time {
			oldest = s
		}
	}
	return oldest
}

func (m *Mail) dropTexts(t *machine.Tx, a mailstore.AccountID, versions []ScriptVersion) error {
	for _, v := range versions {
		if _, err := m.purgeRows(t, m.HashKey(nil, tabScriptText, a, v.Text[:]), 1); err != nil {
			return err
		}
	}
	return nil
}

// changeScript activates, renames or deletes a script. Activating no script turns them all off.
// The caller writes row.
func (m *Mail) changeScript(t *machine.Tx, row *ScriptsRow, c *pb.ChangeScript) (pb.Code, error) {
	i := -1
	if len(c.Hash) > 0 {
		i = row.Find(mailstore.Hash(c.Hash))
		if i < 0 {
			return pb.Code_NO_SUCH, nil
		}
	}
	switch c.Action {
	case pb.ChangeScript_ACTIVATE:
		for k := range row.Scripts {
			row.Scripts[k].Active = k == i
		}
	case pb.ChangeScript_RENAME:
		if row.Find(mailstore.Hash(c.NewHash)) >= 0 {
			return pb.Code_EXISTS, nil
		}
		row.Scripts[i].Hash = mailstore.Hash(c.NewHash)
		row.Scripts[i].Name = c.NewName
	case pb.ChangeScript_DELETE:
		s := row.Scripts[i]
		if s.Active {
			return pb.Code_CONFLICT, nil
		}
		row.Scripts = slices.Delete(row.Scripts, i, i+1)
		return pb.Code_OK, m.dropTexts(t, mailstore.AccountID(c.Account), s.Versions)
	}
	return pb.Code_OK, nil
}

// Scripts returns an account's scripts, in the order of their creation.
func (r *Reader) Scripts(a mailstore.AccountID) (row ScriptsRow, err error) {
	_, err = r.Get(r.AccountKey(nil, tabScripts, a), row.decode)
	return row, err
}

// ScriptText returns the sealed text of a version that Scripts has listed.
func (r *Reader) ScriptText(a mailstore.AccountID, id mailstore.Hash) (sealed []byte, err error) {
	found, err := r.Get(r.HashKey(nil, tabScriptText, a, id[:]), func(v []byte) error {
		sealed = clone(v)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, machine.Corrupt("a script has no text")
	}
	return sealed, nil
}

// checkScripts checks rule 19.
func (a *account) checkScripts() error {
	c, id := a.c, a.row.ID
	row, err := a.r.Scripts(id)
	if err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	texts := make(map[string]uint64)
	err = c.Scan(c.AccountKey(nil, tabScriptText, id), func(k, v []byte) error {
		texts[string(k)] = uint64(len(v))
		return nil
	})
	if err != nil {
		return err
	}
	if a.row.Closed {
		isEmpty := row.Changes == 0 && len(texts) == 0
		c.Want(12, a.dying[0] || isEmpty, "account %s is closed and purged, and has scripts", id)
		return nil
	}
	active := 0
	for i, s := range row.Scripts {
		if s.Active {
			active++
		}
		c.Want(19, row.Find(s.Hash) == i, "account %s: two scripts have one name", id)
		for _, v := range s.Versions {
			c.Want(19, texts[string(v.Text[:])] == v.Size,
				"account %s: the text of a script is missing or has another size", id)
			delete(texts, string(v.Text[:]))
		}
	}
	_, all := row.sumSizes()
	c.Want(19, len(texts) == 0, "account %s: %d texts belong to no script", id, len(texts))
	c.Want(19, active <= 1 && len(row.Scripts) <= MaxScripts && all <= MaxScriptBytes,
		"account %s: %d scripts of %d bytes, %d of them active", id, len(row.Scripts), all, active)
	return nil
}
