package lookup

import (
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
)

// Limits of annotations (RFC 5464), in bytes. How many there may be is the state's to
// decide.
const (
	MaxEntryName     = 255
	MaxMetadataValue = 32 << 10
)

// Metadata is one annotation.
type Metadata struct {
	Name   string           // clean
	Value  []byte           // never nil
	ModSeq mailstore.ModSeq // the account's when it was set
}

// CleanEntry returns the one form of an annotation's name: in lower case. It returns
// mailstore.ErrBadName for what RFC 5464 section 3.2 keeps out.
func CleanEntry(name string) (string, error) {
	bad := func(what string) (string, error) {
		return "", fmt.Errorf("%w: an annotation's name %s", mailstore.ErrBadName, what)
	}
	if len(name) > MaxEntryName {
		return bad("is too long")
	}
	for i := range len(name) {
		if c := name[i]; c < ' ' || c >= 0x7f || c == '*' || c == '%' {
			return bad("has a character that is not allowed")
		}
	}
	name = rowseal.FoldCase(name)
	if !strings.HasPrefix(name, "/private/") && !strings.HasPrefix(name, "/shared/") {
		return bad("does not begin with /private or /shared")
	}
	parts := strings.Split(name, "/")
	for _, p := range parts[1:] {
		if p == "" {
			return bad("has an empty component")
		}
	}
	if parts[2] == "vendor" && len(parts) < 5 {
		return bad("of a vendor has at least four components")
	}
	return name, nil
}

// PrivateEntry reports whether an annotation with this clean name is its
// owner's alone (RFC 5464 section 3.2).
func PrivateEntry(name string) bool { return strings.HasPrefix(name, "/private/") }

// Metadata returns the annotations of a mailbox or of the account (mailbox 0), by
// name. A non-owner gets only the shared ones. A missing mailbox is
// mailstore.ErrNoMailbox.
func (v *View) Metadata(box mailstore.MailboxID) ([]Metadata, error) {
	if box == 0 {
		if _, err := v.readAccountRow(); err != nil {
			return nil, err
		}
	} else if err := v.checkMailboxExists(box); err != nil {
		return nil, err
	}
	rows, err := v.r.Metadata(v.a.id, box)
	if err != nil {
		return nil, err
	}
	out := make([]Metadata, len(rows))
	for i := range rows {
		m := &out[i]
		m.ModSeq = rows[i].ModSeq
		m.Name, m.Value, err = v.a.keys.OpenMetadata(rows[i].Hash, rows[i].Sealed)
		if err != nil {
			return nil, err
		}
	}
	if v.a.actor != nil {
		out = slices.DeleteFunc(out, func(m Metadata) bool { return PrivateEntry(m.Name) })
	}
	slices.SortFunc(out, func(a, b Metadata) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}

// Metadata is View.Metadata on a temporary view.
func (a *Account) Metadata(box mailstore.MailboxID) ([]Metadata, error) {
	v := a.Read()
	defer v.Close()
	return v.Metadata(box)
}
