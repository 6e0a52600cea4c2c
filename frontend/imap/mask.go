package imap

import (
	"slices"
	"strings"

	"altmail.se/altmail/mailstore/lookup"
)

// inRev2 lists the capabilities built into IMAP4rev2 (RFC 9051 appendix E). A client
// must not get a masked capability through IMAP4rev2.
var inRev2 = []string{"BINARY", "ENABLE", "ESEARCH", "IDLE", "LIST-EXTENDED", "LIST-STATUS", "LITERAL-", "MOVE", "NAMESPACE",
	"SASL-IR", "SEARCHRES", "SPECIAL-USE", "STATUS=SIZE", "UIDPLUS", "UNSELECT"}

// needs maps each capability to those that depend on it.
var needs = map[string][]string{
	"ACL":           {"RIGHTS", "LIST-MYRIGHTS"},
	"CONDSTORE":     {"QRESYNC"},
	"ENABLE":        {"QRESYNC", "UTF8=ACCEPT", "UIDONLY"},
	"LIST-EXTENDED": {"LIST-STATUS", "LIST-METADATA", "LIST-MYRIGHTS"},
	"ESEARCH":       {"MULTISEARCH"},
	"METADATA":      {"LIST-METADATA"},
	"SORT":          {"CONTEXT=SORT"},
	"SPECIAL-USE":   {"CREATE-SPECIAL-USE"},
}

// mask hides capabilities and their dependents from the client. The commands still
// work if a client uses them anyway. A leading "+" turns a capability on.
func (s *clientSession) mask(caps []string) {
	s.masked = nil
	caps, s.optional = lookup.SplitMask(caps)
	s.hide(caps)
	s.limitMessages()
}

func (s *clientSession) hide(caps []string) {
	if len(caps) == 0 {
		return
	}
	s.masked = make(map[string]bool)
	for len(caps) > 0 {
		c := caps[0]
		caps = caps[1:]
		if s.masked[c] || c == "IMAP4REV1" {
			continue
		}
		s.masked[c] = true
		caps = append(slices.Clip(caps), needs[c]...)
		if slices.Contains(inRev2, c) {
			caps = append(caps, "IMAP4REV2")
		}
	}
}

// isMasked reports whether a capability is hidden, by its full name or by the part
// before "=".
func (s *clientSession) isMasked(c string) bool {
	if s.masked == nil {
		return false
	}
	c = strings.ToUpper(c)
	family, _, _ := strings.Cut(c, "=")
	return s.masked[c] || s.masked[family]
}

// turnedOn reports whether a capability that is off by default is announced to
// this account's clients.
func (s *clientSession) turnedOn(c string) bool {
	return slices.Contains(s.optional, c) && !s.isMasked(c)
}
