package imap

import (
	"slices"
	"strings"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// maxKeywords bounds the keywords of one command.
const maxKeywords = 64

// parseFlags turns the flags of a command into bits and keywords.
func parseFlags(flags []string) (bits mailstore.Flags, keywords []string, err error) {
	for _, f := range flags {
		if !strings.HasPrefix(f, `\`) {
			if err := lookup.CheckKeyword(f); err != nil {
				return 0, nil, no(goimap.ResponseCodeCannot, "Keyword is not allowed")
			}
			if slices.ContainsFunc(keywords, func(k string) bool { return strings.EqualFold(k, f) }) {
				continue
			}
			keywords = append(keywords, f)
			if len(keywords) > maxKeywords {
				return 0, nil, no(goimap.ResponseCodeLimit, "Too many keywords")
			}
			continue
		}
		bit, ok := findSystemFlag(f)
		if !ok {
			// RFC 9051 section 2.3.2: \Recent cannot be set, and names with a
			// backslash are for those defined there.
			return 0, nil, &imapwire.SyntaxError{Text: "No such system flag"}
		}
		bits |= bit
	}
	return bits, keywords, nil
}

// findSystemFlag returns the bit of a system flag, whatever the case of its name.
func findSystemFlag(name string) (mailstore.Flags, bool) {
	for _, sys := range systemFlags {
		if strings.EqualFold(name, string(sys.name)) {
			return sys.bit, true
		}
	}
	return 0, false
}

// usualKeywords lists keywords that many clients share (RFC 5788, RFC 9051 section
// 2.3.2). Every FLAGS response lists them before the keywords in use.
var usualKeywords = []goimap.Flag{goimap.FlagForwarded, goimap.FlagMDNSent, goimap.FlagJunk, goimap.FlagNotJunk, goimap.FlagPhishing}

// maxListed bounds the bytes of the keywords in a FLAGS response: clients have limits
// for a line.
const maxListed = 8000

// reportKeywords writes FLAGS and PERMANENTFLAGS (RFC 9051 sections 7.3.5 and 7.1).
// Keywords belong to the account, so one used in one mailbox is offered in the others.
func (s *clientSession) reportKeywords(used []string) {
	b := s.box
	words := make([]string, 0, len(usualKeywords)+len(used))
	for _, usual := range usualKeywords {
		k := string(usual)
		same := func(u string) bool { return strings.EqualFold(u, k) }
		if i := slices.IndexFunc(used, same); i >= 0 {
			k = used[i] // as it is spelled in FETCH responses
		}
		words = append(words, k)
	}
	for _, k := range used {
		if !slices.Contains(words[:len(usualKeywords)], k) {
			words = append(words, k)
		}
	}
	list := []byte(flagTexts[mailstore.AllFlags])
	for _, k := range words {
		if len(list)+len(k) > maxListed {
			break
		}
		list = append(append(list, ' '), k...)
	}
	text := string(list)
	s.w.Untagged("FLAGS (").Raw(text).Raw(")").CRLF()
	may := permanentFlags(b.rights)
	comment := "Permitted"
	switch {
	case b.readOnly:
		text, comment = "", "Read-only"
	case !b.rights.Has(mailstore.RightWrite): // RFC 4314 section 5.1.1
		text = flagTexts[may]
	default:
		text = flagTexts[may] + strings.TrimPrefix(text, flagTexts[mailstore.AllFlags]) + " " + string(goimap.FlagWildcard)
	}
	s.w.Status("*", goimap.StatusResponseTypeOK, withArgs(codePermanentFlags, "(%s)", text), comment)
	slices.Sort(words)
	b.keywords = words
}

// knowsKeywords reports whether the keywords were announced to the client.
func (b *view) knowsKeywords(ks []string) bool {
	for _, k := range ks {
		if _, ok := slices.BinarySearch(b.keywords, k); !ok {
			return false
		}
	}
	return true
}
