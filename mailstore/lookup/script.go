package lookup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// Limits of Sieve scripts.
const (
	MaxScripts    = state.MaxScripts // of an account
	MaxScriptSize = 500 << 10        // bytes; a script must fit into one log entry
	MaxScriptName = 512              // bytes: 128 characters always fit (RFC 5804 section 1.6)
)

// Errors about Sieve scripts.
var (
	ErrNoScript   = errors.New("no such script")
	ErrScriptName = fmt.Errorf("a script's name has 1 to %d bytes of UTF-8 and no control character", MaxScriptName)
)

// CheckScriptName returns ErrScriptName for a name that RFC 5804 section 1.6 forbids.
func CheckScriptName(name string) error {
	forbidden := func(r rune) bool { return unicode.IsControl(r) || r == '\u2028' || r == '\u2029' }
	if name == "" || len(name) > MaxScriptName || !utf8.ValidString(name) || strings.ContainsFunc(name, forbidden) {
		return ErrScriptName
	}
	return nil
}

// Script describes a stored Sieve script.
type Script struct {
	Name     string
	Active   bool
	Versions []ScriptVersion // oldest first; the last one is current
}

// ScriptVersion is one upload of a script.
type ScriptVersion struct {
	Number uint64
	Time   time.Time
}

// activeScript is an account's active script at one index of its group.
type activeScript struct {
	index, generation uint64
	version           uint64
	name              string
	src               []byte
}

// maxCachedScript bounds the memory of an open account. A longer script is decrypted
// for each message.
const maxCachedScript = 16 << 10

// ActiveScript returns the active script from this node's state; src is nil if there
// is none. The caller must not change src. version rises with every change to any
// script of the account, and is 0 before the first.
func (a *Account) ActiveScript() (name string, src []byte, version uint64, err error) {
	generation := a.reader.generation.Load()
	s := a.active.Load()
	if s != nil && s.generation == generation && s.index >= a.mail.ScriptsChangedAt() {
		return s.name, s.src, s.version, nil
	}
	v := a.Read()
	defer v.Close()
	row, err := v.readScriptsRow()
	if err != nil {
		return "", nil, 0, err
	}
	s = &activeScript{index: v.r.Index(), generation: generation, version: row.Changes}
	i := slices.IndexFunc(row.Scripts, func(s state.ScriptRow) bool { return s.Active })
	if i >= 0 {
		r := &row.Scripts[i]
		s.name, err = a.keys.OpenScriptName(r.Hash, r.Name)
		if err != nil {
			return "", nil, 0, err
		}
		s.src, err = v.readScriptText(r.Current())
		if err != nil {
			return "", nil, 0, err
		}
	}
	if len(s.src) <= maxCachedScript {
		a.active.Store(s)
	}
	return s.name, s.src, s.version, nil
}

// Script returns the script that an include command names (RFC 6609), or ErrNoScript.
// Without an exact match it ignores case and the ending ".sieve", which editors add
// and remove as they like.
func (a *Account) Script(name string) (src []byte, err error) {
	v := a.Read()
	defer v.Close()
	src, err = v.Script(name, 0)
	if !errors.Is(err, ErrNoScript) {
		return src, err
	}
	all, err := v.Scripts()
	if err != nil {
		return nil, err
	}
	for _, s := range all {
		if IncludeKey(s.Name) == IncludeKey(name) {
			return v.Script(s.Name, 0)
		}
	}
	return nil, ErrNoScript
}

// IncludeKey is equal for the names that Account.Script takes for one another.
func IncludeKey(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".sieve") }

// Scripts lists the account's scripts by name.
func (v *View) Scripts() ([]Script, error) {
	row, err := v.readScriptsRow()
	if err != nil {
		return nil, err
	}
	out := make([]Script, len(row.Scripts))
	for i, r := range row.Scripts {
		s := &out[i]
		s.Active = r.Active
		s.Name, err = v.a.keys.OpenScriptName(r.Hash, r.Name)
		if err != nil {
			return nil, err
		}
		for _, ver := range r.Versions {
			s.Versions = append(s.Versions, ScriptVersion{Number: ver.Number, Time: time.UnixMilli(int64(ver.Time))})
		}
	}
	slices.SortFunc(out, func(a, b Script) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}

// Script returns one version of the script with exactly this name,
// or ErrNoScript. The number 0 stands for the current version.
func (v *View) Script(name string, number uint64) ([]byte, error) {
	row, err := v.readScriptsRow()
	if err != nil {
		return nil, err
	}
	if i := row.Find(v.a.keys.ScriptHash(name)); i >= 0 {
		for _, ver := range slices.Backward(row.Scripts[i].Versions) {
			if number == 0 || number == ver.Number {
				return v.readScriptText(ver)
			}
		}
	}
	return nil, ErrNoScript
}

// AllScripts returns the current versions of all scripts, by name.
func (a *Account) AllScripts() ([]mailstore.Script, error) {
	v := a.Read()
	defer v.Close()
	all, err := v.Scripts()
	if err != nil {
		return nil, err
	}
	out := make([]mailstore.Script, len(all))
	for i, s := range all {
		out[i] = mailstore.Script{Name: s.Name, Active: s.Active}
		out[i].Text, err = v.Script(s.Name, 0)
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (v *View) readScriptsRow() (state.ScriptsRow, error) {
	if v.a.actor != nil {
		return state.ScriptsRow{}, mailstore.ErrNotPermitted
	}
	if _, err := v.readAccountRow(); err != nil {
		return state.ScriptsRow{}, err
	}
	return v.r.Scripts(v.a.id)
}

func (v *View) readScriptText(ver state.ScriptVersion) ([]byte, error) {
	sealed, err := v.r.ScriptText(v.a.id, ver.Text)
	if err != nil {
		return nil, err
	}
	return v.a.keys.OpenScript(ver.Text, sealed)
}
