// Package scripts checks and changes an account's Sieve scripts, for ManageSieve and for
// the operator alike. Its cache of compiled scripts also serves deliveries.
//
// Each function reads this node's state, so the caller takes a read index first. The
// warnings that they return are sentences for the script's author.
package scripts

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// ErrInvalid matches the errors that describe a fault of a script. Their text is meant for
// its author.
var ErrInvalid = errors.New("the script is not valid")

type invalid struct{ error }

func (invalid) Is(err error) bool { return err == ErrInvalid }

// maxWarnings keeps an answer short.
const maxWarnings = 10

// Check compiles a script that would be stored under a name ("" for none). A missing
// included script is only a warning, so that clients can upload in any order.
func Check(ctx context.Context, a *lookup.Account, name string, src []byte) (warnings []string, err error) {
	s, err := inspectScript(ctx, a.ID(), src)
	if err != nil {
		return nil, err
	} else if s.err != nil {
		return nil, invalid{s.err}
	}
	warnings, err = brokenIncludes(ctx, a, name, s)
	warnings = append(warnings, s.warnings...)
	return warnings[:min(len(warnings), maxWarnings)], err
}

// brokenIncludes describes the scripts that s includes, directly or not, and that are
// missing or not valid.
func brokenIncludes(ctx context.Context, a *lookup.Account, name string, s *entry) (broken []string, err error) {
	// One script answers to many spellings of its name; each is compiled once.
	seen := map[string]bool{lookup.IncludeKey(name): true}
	for todo := slices.Clone(s.includes); len(todo) > 0 && len(broken) < maxWarnings; todo = todo[1:] {
		key := lookup.IncludeKey(todo[0])
		if seen[key] {
			continue
		}
		seen[key] = true
		src, err := a.Script(todo[0])
		if errors.Is(err, lookup.ErrNoScript) {
			broken = append(broken, fmt.Sprintf("the included script %q does not exist", todo[0]))
		} else if err != nil {
			return nil, err
		} else if next, err := inspectScript(ctx, a.ID(), src); err != nil {
			return nil, err
		} else if next.err != nil {
			broken = append(broken, fmt.Sprintf("the included script %q is not valid: %v", todo[0], next.err))
		} else {
			todo = append(todo, next.includes...)
		}
	}
	return broken, nil
}

// Put stores a script if it compiles.
func Put(ctx context.Context, w *commit.Writer, a *lookup.Account, name string, src []byte) (warnings []string, err error) {
	if warnings, err = Check(ctx, a, name, src); err != nil {
		return nil, err
	}
	return warnings, w.PutScript(ctx, a, name, src)
}

// Activate makes a script the active one, or none if name is empty. It refuses a script
// that would fail for every message.
func Activate(ctx context.Context, w *commit.Writer, a *lookup.Account, name string) error {
	if name != "" {
		src, err := Get(a, name, 0)
		if err != nil {
			return err
		}
		if err := runnable(ctx, a, name, src); err != nil {
			return err
		}
	}
	return w.ActivateScript(ctx, a, name)
}

func runnable(ctx context.Context, a *lookup.Account, name string, src []byte) error {
	s, err := inspectScript(ctx, a.ID(), src)
	if err != nil {
		return err
	} else if s.err != nil {
		return invalid{s.err}
	}
	broken, err := brokenIncludes(ctx, a, name, s)
	if len(broken) > 0 {
		return invalid{errors.New(strings.Join(broken, "; "))}
	}
	return err
}

// CheckActive returns an error that matches ErrInvalid if the active script cannot run,
// for example because a script that it includes was deleted.
func CheckActive(ctx context.Context, a *lookup.Account) error {
	name, src, _, err := a.ActiveScript()
	if err != nil || src == nil {
		return err
	}
	return runnable(ctx, a, name, src)
}

// Get returns a version (0: the current one) of a script, or lookup.ErrNoScript.
func Get(a *lookup.Account, name string, version uint64) ([]byte, error) {
	v := a.Read()
	defer v.Close()
	return v.Script(name, version)
}

// List returns the account's scripts by name.
func List(a *lookup.Account) ([]lookup.Script, error) {
	v := a.Read()
	defer v.Close()
	return v.Scripts()
}
