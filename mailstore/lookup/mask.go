package lookup

import (
	"fmt"
	"strconv"
	"strings"

	"altmail.se/altmail/mailstore"
)

// Limits of the IMAP capabilities that are kept from an account's clients.
const (
	MaxMasked     = 64 // capabilities
	MaxCapability = 64 // bytes of one
)

// CleanMask returns the capabilities in upper case, without duplicates. A "+" prefix
// enables a capability that is off by default instead of hiding it. An invalid name is
// mailstore.ErrBadName; too many are mailstore.ErrLimit.
func CleanMask(caps []string) ([]string, error) {
	out := make([]string, 0, len(caps))
	seen := make(map[string]bool, len(caps))
	for _, c := range caps {
		c = strings.ToUpper(c)
		if len(c) > MaxCapability || CheckKeyword(c) != nil {
			return nil, fmt.Errorf("%w: no capability has this name", mailstore.ErrBadName)
		}
		if name, on := strings.CutPrefix(c, "+"); on && !isOffByDefault(name) {
			return nil, fmt.Errorf("%w: no capability that can be turned on has this name: UIDONLY, MESSAGELIMIT=N",
				mailstore.ErrBadName)
		}
		if !seen[c] {
			seen[c] = true
			out = append(out, c)
		}
	}
	if len(out) > MaxMasked {
		return nil, fmt.Errorf("%w: %d capabilities", mailstore.ErrLimit, len(out))
	}
	return out, nil
}

// isOffByDefault reports whether a capability is off by default.
func isOffByDefault(name string) bool {
	if name == "UIDONLY" {
		return true
	}
	n, ok := strings.CutPrefix(name, "MESSAGELIMIT=")
	if !ok {
		return false
	}
	v, err := strconv.ParseUint(n, 10, 31)
	return err == nil && v > 0 && n[0] != '0'
}

// SplitMask splits a mask into hidden and enabled capabilities.
func SplitMask(caps []string) (hidden, on []string) {
	for _, c := range caps {
		if name, plus := strings.CutPrefix(c, "+"); plus {
			on = append(on, name)
		} else {
			hidden = append(hidden, c)
		}
	}
	return hidden, on
}

// RecordMask names the account's record that holds a result of CleanMask.
const RecordMask = "mask"

// Mask returns the IMAP capabilities hidden from or enabled for the account's clients
// (see SplitMask), from this node's state.
func (r *Reader) Mask(a *Account) ([]string, error) {
	mask, _, err := ReadAccountRecord[[]string](a, RecordMask)
	return mask, err
}
