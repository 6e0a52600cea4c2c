package imap

import (
	"slices"
	"strconv"
	"strings"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
)

// loginCaps lists the capabilities announced after login. List only implemented ones.
var loginCaps = []goimap.Cap{
	goimap.CapEnable, goimap.CapIdle, goimap.CapUIDPlus, goimap.CapMove, goimap.CapNamespace,
	goimap.CapChildren, goimap.CapUnselect,
	goimap.CapSpecialUse, goimap.CapCreateSpecialUse, goimap.CapListExtended, goimap.CapListStatus,
	goimap.CapESearch, goimap.CapSearchRes, goimap.CapBinary,
	goimap.CapCondStore, goimap.CapQResync, goimap.CapStatusSize, goimap.CapObjectID,
	goimap.CapSaveDate, goimap.CapWithin, goimap.CapMultiAppend, goimap.CapUTF8Accept,
	goimap.CapSort, goimap.CapSortDisplay, goimap.CapESort, "CONTEXT=SEARCH", "CONTEXT=SORT",
	"THREAD=ORDEREDSUBJECT", "THREAD=REFERENCES", "THREAD=REFS", "PARTIAL", "I18NLEVEL=1", goimap.CapInProgress,
	goimap.CapQuota, "QUOTA=RES-STORAGE", "QUOTA=RES-MESSAGE", goimap.CapPreview, goimap.CapReplace,
	goimap.CapCatenate, goimap.CapUnauthenticate, goimap.CapNotify, goimap.CapMetadata, goimap.CapListMetadata,
	goimap.CapACL, "RIGHTS=kxte", goimap.CapListMyRights, goimap.CapMultiSearch, goimap.CapSearchFuzzy,
}

// capabilities returns the list for the state the session is in.
func (s *clientSession) capabilities() string {
	caps := []goimap.Cap{goimap.CapIMAP4rev1, goimap.CapIMAP4rev2, s.literalCapability(), goimap.CapID}
	if s.account == nil {
		caps = append(caps, goimap.CapSASLIR)
		if s.srv.config().TLS != nil && !s.tls && !s.isCompressed() {
			caps = append(caps, goimap.CapStartTLS)
		}
		if s.mayLogin() {
			for _, m := range s.saslOptions().Mechanisms() {
				caps = append(caps, goimap.AuthCap(m))
			}
		} else {
			caps = append(caps, goimap.CapLoginDisabled)
		}
		return joinCaps(caps)
	}
	caps = append(caps, loginCaps...)
	if !s.isCompressed() {
		caps = append(caps, "COMPRESS=DEFLATE")
	}
	for _, c := range s.optional {
		caps = append(caps, goimap.Cap(c))
	}
	caps = append(caps, goimap.CapAppendLimit+"="+goimap.Cap(strconv.FormatInt(s.srv.config().Limits.MessageSize, 10)))
	caps = slices.DeleteFunc(caps, s.isMasked)
	return joinCaps(caps)
}

func joinCaps(caps []goimap.Cap) string {
	var b strings.Builder
	for _, c := range caps {
		b.WriteString(" " + string(c))
	}
	return b.String()[1:]
}

// literalCapability returns the capability for non-synchronizing literals. LITERAL+ includes
// LITERAL-, and only one is announced (RFC 7888 section 5).
func (s *clientSession) literalCapability() goimap.Cap {
	if s.isMasked(goimap.CapLiteralPlus) {
		return goimap.CapLiteralMinus
	}
	return goimap.CapLiteralPlus
}

func cmdCapability(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	c.s.w.Untagged("CAPABILITY ").Raw(c.s.capabilities()).CRLF()
	return nil
}

// cmdEnable implements RFC 9051 section 6.3.1.
func cmdEnable(c *call) error {
	names := readCapabilities(c.args)
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	var enabled []goimap.Cap
	for _, name := range names {
		announced, ok := s.enableCapability(name)
		if ok && !slices.Contains(enabled, announced) {
			enabled = append(enabled, announced)
		}
	}
	s.w.UTF8 = s.utf8
	s.w.Untagged("ENABLED")
	for _, name := range enabled {
		s.w.SP().Raw(string(name))
	}
	s.w.CRLF()
	return nil
}

// readCapabilities reads the arguments of ENABLE, in upper case.
func readCapabilities(args *imapwire.Scanner) []goimap.Cap {
	var names []goimap.Cap
	for args.Err() == nil && args.Peek(' ') {
		args.SP()
		if args.AtEnd() {
			break
		}
		names = append(names, goimap.Cap(args.Word()))
		if len(names) > 100 {
			args.Fail("too many capabilities")
		}
	}
	if len(names) == 0 {
		args.Fail("expected a capability")
	}
	return names
}

// enableCapability turns on a capability, and returns its name as the server spells it. It returns
// false if the session cannot enable it, which is no error (RFC 9051 section 6.3.1).
func (s *clientSession) enableCapability(name goimap.Cap) (announced goimap.Cap, ok bool) {
	if s.isMasked(name) {
		return "", false
	}
	switch name {
	case "IMAP4REV2":
		s.rev2, s.utf8 = true, true
		return goimap.CapIMAP4rev2, true
	case goimap.CapUTF8Accept:
		s.utf8 = true
	case goimap.CapCondStore:
		s.enableCondstore()
	case goimap.CapQResync:
		// RFC 7162 section 3.2.3.
		s.enableCondstore()
		s.qresync = true
	case goimap.CapUIDOnly:
		if !s.turnedOn(name) {
			return "", false
		}
		s.enableUIDOnly()
	default:
		return "", false
	}
	return name, true
}

// enableCondstore is called by every command that is a "CONDSTORE enabling
// command" (RFC 7162 section 3.1).
func (s *clientSession) enableCondstore() {
	if s.condStore {
		return
	}
	s.condStore = true
	if s.box != nil {
		s.reportHighestModSeq(s.box.announcedModSeq())
	}
}

// enableCondstoreInOrder is enableCondstore for a pipelined command. The responses to earlier
// commands must not change.
func (s *clientSession) enableCondstoreInOrder() error {
	if !s.condStore {
		if err := s.finishPipeline(); err != nil {
			return err
		}
	}
	s.enableCondstore()
	return nil
}
