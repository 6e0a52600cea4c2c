package imap

import (
	"slices"
	"strings"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/mailstore/lookup"
)

// inRev2 lists the capabilities built into IMAP4rev2 (RFC 9051 appendix E). A client
// must not get a masked capability through IMAP4rev2.
var inRev2 = []goimap.Cap{
	goimap.CapBinary, goimap.CapEnable, goimap.CapESearch, goimap.CapIdle, goimap.CapListExtended,
	goimap.CapListStatus, goimap.CapLiteralMinus, goimap.CapMove, goimap.CapNamespace, goimap.CapSASLIR,
	goimap.CapSearchRes, goimap.CapSpecialUse, goimap.CapStatusSize, goimap.CapUIDPlus, goimap.CapUnselect,
}

// needs maps each capability to those that depend on it.
var needs = map[goimap.Cap][]goimap.Cap{
	goimap.CapACL:          {"RIGHTS", goimap.CapListMyRights},
	goimap.CapCondStore:    {goimap.CapQResync},
	goimap.CapEnable:       {goimap.CapQResync, goimap.CapUTF8Accept, goimap.CapUIDOnly},
	goimap.CapListExtended: {goimap.CapListStatus, goimap.CapListMetadata, goimap.CapListMyRights},
	goimap.CapESearch:      {goimap.CapMultiSearch},
	goimap.CapMetadata:     {goimap.CapListMetadata},
	goimap.CapSort:         {"CONTEXT=SORT"},
	goimap.CapSpecialUse:   {goimap.CapCreateSpecialUse},
}

// applyMask hides capabilities and their dependents from the client. The commands still
// work if a client uses them anyway. A leading "+" turns a capability on.
func (s *clientSession) applyMask(caps []string) {
	s.masked = nil
	caps, s.optional = lookup.SplitMask(caps)
	for _, c := range caps {
		s.hideCapability(goimap.Cap(c))
	}
	s.limitMessages()
}

// hideCapability masks an upper-case capability and those that depend on it.
func (s *clientSession) hideCapability(c goimap.Cap) {
	if s.masked[string(c)] || c == "IMAP4REV1" {
		return
	}
	if s.masked == nil {
		s.masked = make(map[string]bool)
	}
	s.masked[string(c)] = true
	for _, dependent := range needs[c] {
		s.hideCapability(dependent)
	}
	if slices.Contains(inRev2, c) {
		s.hideCapability("IMAP4REV2")
	}
}

// isMasked reports whether a capability is hidden, by its full name or by the part
// before "=".
func (s *clientSession) isMasked(c goimap.Cap) bool {
	if s.masked == nil {
		return false
	}
	name := strings.ToUpper(string(c))
	family, _, _ := strings.Cut(name, "=")
	return s.masked[name] || s.masked[family]
}

// turnedOn reports whether a capability that is off by default is announced to
// this account's clients.
func (s *clientSession) turnedOn(c goimap.Cap) bool {
	return slices.Contains(s.optional, string(c)) && !s.isMasked(c)
}
