package userscript

// This file finds what keeps a valid script from doing what its user expects.

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"altmail.se/altmail/frontend/sieve/scriptcache"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// maxCheckedFolders bounds the lookups of listUnusableTargets.
const maxCheckedFolders = 1000

// listUnusableTargets returns a warning for each recipient of a script that mail cannot reach, and for
// each folder that it needs and the account lacks.
func listUnusableTargets(ctx context.Context, a *lookup.Account, src []byte) (warnings []string, err error) {
	info, err := scriptcache.Inspect(ctx, a.ID(), src)
	if err != nil {
		return nil, err
	}
	for _, target := range info.Targets {
		if _, err := address.ParseTyped(target); err != nil && !strings.Contains(target, "${") {
			warnings = append(warnings, err.Error())
		}
	}
	for _, name := range info.Mailboxes[:min(len(info.Mailboxes), maxCheckedFolders)] {
		_, err := a.Mailbox(name)
		if errors.Is(err, mailstore.ErrNoMailbox) {
			warnings = append(warnings, fmt.Sprintf("it fails until you create the folder %.80q", name))
		} else if err != nil {
			return nil, err
		}
	}
	return warnings[:min(len(warnings), maxWarnings)], nil
}

// FindOwnReply returns the name of a running script of the user whose vacation command takes the
// place of the vacation reply, or "".
func FindOwnReply(ctx context.Context, a *lookup.Account) (string, error) {
	running, err := walkActive(ctx, a, "")
	if err != nil {
		return "", err
	}
	return running.replying, nil
}

// checkIncludable returns an error if a script would make every run fail as the user's own script.
func (s Rules) checkIncludable(ctx context.Context, a *lookup.Account, f Filter) error {
	if err := checkRunnable(ctx, a, f.Name, f.Text); err != nil {
		return err
	}
	own, err := beginWalk(a, f.Name)
	if err != nil {
		return err
	}
	if err := own.followIncludes(ctx, f.Name, f.Text); err != nil {
		return err
	}
	if (s.On && own.keys[s.Name]) || (s.vacation.On && own.keys[vacationScript]) {
		return scriptError{errors.New("the script cannot include your filters or your vacation reply, which run before it")}
	}
	return nil
}
