// Package userscript holds the rules for an account's Sieve scripts and its vacation reply. The
// admin API, ManageSieve and the user's page all call it.
//
// The functions read this node's state, so their caller takes a read index first. Their warnings
// are sentences for the script's author.
package userscript

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/sieve/scriptcache"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// ErrInvalidScript matches the errors that describe a fault of a script. Their text is meant for
// its author.
var ErrInvalidScript = errors.New("the script is not valid")

type scriptError struct{ error }

func (scriptError) Is(err error) bool { return err == ErrInvalidScript }

// maxWarnings keeps an answer short.
const maxWarnings = 10

// CheckScript compiles a script that would be stored under a name ("" for none). A missing
// included script is only a warning, so that clients can upload in any order.
func CheckScript(ctx context.Context, a *lookup.Account, name string, src []byte) (warnings []string, err error) {
	s, err := scriptcache.Inspect(ctx, a.ID(), src)
	if err != nil {
		return nil, err
	}
	if s.Err != nil {
		return nil, scriptError{s.Err}
	}
	warnings, err = listBrokenIncludes(ctx, a, name, s)
	if err != nil {
		return nil, err
	}
	if s.Sends {
		allowed, err := a.ReadAllowance()
		if err != nil {
			return nil, err
		}
		if !allowed.Redirects {
			warnings = slices.Insert(warnings, 0,
				"this account's plan does not allow redirect and notify; they do nothing, and the message is kept")
		}
	}
	warnings = append(warnings, s.Warnings...)
	return warnings[:min(len(warnings), maxWarnings)], nil
}

// listBrokenIncludes describes the scripts that s includes, directly or not, and that are
// missing or not valid.
func listBrokenIncludes(
	ctx context.Context, a *lookup.Account, name string, s *scriptcache.Info,
) (broken []string, err error) {
	// One script answers to many spellings of its name; each is compiled once.
	seen := map[string]bool{lookup.IncludeKey(name): true}
	todo := slices.Clone(s.Includes)
	for len(todo) > 0 && len(broken) < maxWarnings {
		included := todo[0]
		todo = todo[1:]
		key := lookup.IncludeKey(included)
		if seen[key] {
			continue
		}
		seen[key] = true

		src, err := a.Script(included)
		if errors.Is(err, lookup.ErrNoScript) {
			broken = append(broken, fmt.Sprintf("the included script %q does not exist", included))
			continue
		}
		if err != nil {
			return nil, err
		}
		info, err := scriptcache.Inspect(ctx, a.ID(), src)
		if err != nil {
			return nil, err
		}
		if info.Err != nil {
			broken = append(broken, fmt.Sprintf("the included script %q is not valid: %v", included, info.Err))
			continue
		}
		todo = append(todo, info.Includes...)
	}
	return broken, nil
}

// PutScript stores a script if it compiles. An app password gets mailstore.ErrAppPassword for this
// and any other change that concerns redirect or notify.
func PutScript(
	ctx context.Context, w *commit.Writer, a *lookup.Account, name string, src []byte,
) (warnings []string, err error) {
	warnings, err = CheckScript(ctx, a, name, src)
	if err != nil {
		return nil, err
	}
	return warnings, storeScript(ctx, w, a, name, src)
}

// ActivateScript makes a script the active one, or none if name is empty. It refuses a script
// that would fail for every message.
func ActivateScript(ctx context.Context, w *commit.Writer, a *lookup.Account, name string) error {
	if name == "" {
		return w.ActivateScript(ctx, a, "")
	}
	src, err := GetScript(a, name, 0)
	if err != nil {
		return err
	}
	if err := checkRunnable(ctx, a, name, src); err != nil {
		return err
	}
	return changeScripts(ctx, w, a, scriptChange{name: name, text: src}, func() error {
		return w.ActivateScript(ctx, a, name)
	})
}

func checkRunnable(ctx context.Context, a *lookup.Account, name string, src []byte) error {
	s, err := scriptcache.Inspect(ctx, a.ID(), src)
	if err != nil {
		return err
	}
	if s.Err != nil {
		return scriptError{s.Err}
	}
	broken, err := listBrokenIncludes(ctx, a, name, s)
	if err != nil {
		return err
	}
	if len(broken) > 0 {
		return scriptError{errors.New(strings.Join(broken, "; "))}
	}
	return nil
}

// CheckActiveScript returns an error that matches ErrInvalidScript if the active script cannot run,
// for example because a script that it includes was deleted.
func CheckActiveScript(ctx context.Context, a *lookup.Account) error {
	name, src, _, err := a.ActiveScript()
	if err != nil {
		return err
	}
	if src == nil {
		return nil
	}
	return checkRunnable(ctx, a, name, src)
}

// GetScript returns a version of a script, or lookup.ErrNoScript. Version 0 is the current one.
func GetScript(a *lookup.Account, name string, version uint64) ([]byte, error) {
	v := a.Read()
	defer v.Close()
	return v.Script(name, version)
}

// ListScripts returns the account's scripts by name.
func ListScripts(a *lookup.Account) ([]lookup.Script, error) {
	v := a.Read()
	defer v.Close()
	return v.Scripts()
}

// PutDraft is PutScript, but also stores a script that is not valid, with a warning, unless
// it would replace the active one.
func PutDraft(
	ctx context.Context, w *commit.Writer, a *lookup.Account, name string, src []byte,
) (warnings []string, err error) {
	warnings, err = PutScript(ctx, w, a, name, src)
	if !errors.Is(err, ErrInvalidScript) {
		return warnings, err
	}
	active, _, _, readErr := a.ActiveScript()
	if readErr != nil {
		return nil, errors.Join(err, readErr)
	}
	if active == name {
		return nil, err
	}
	return []string{"it is stored, but it is not valid: " + err.Error()}, storeScript(ctx, w, a, name, src)
}
