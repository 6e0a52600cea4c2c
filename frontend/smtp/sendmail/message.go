package sendmail

import (
	"bytes"
	"cmp"
	"fmt"
	"net/mail"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/address"
)

var (
	fieldStart = regexp.MustCompile(`^[!-9;-~]+[ \t]*:`)
	lineEnds   = strings.NewReplacer("\r\n", "\r\n", "\r", "\r\n", "\n", "\r\n", "\x00", "")
)

// normalizeText turns the output of a program into a message: lines end in CRLF, NUL and an
// mbox separator are dropped, and the first line that is no header field begins the body.
func normalizeText(text []byte) []byte {
	raw := []byte(lineEnds.Replace(string(text)))
	if bytes.HasPrefix(raw, []byte("From ")) && !fieldStart.Match(raw) {
		_, raw, _ = bytes.Cut(raw, []byte("\n"))
	}
	at := 0
	for line := range bytes.Lines(raw) {
		if line[0] == '\r' {
			break
		}
		folded := at > 0 && (line[0] == ' ' || line[0] == '\t')
		if !folded && !fieldStart.Match(line) {
			return slices.Insert(raw, at, '\r', '\n')
		}
		at += len(line)
	}
	return raw
}

// parseList returns the addresses of a list. Local names have no domain.
func parseList(value []byte) (out []mail.Address) {
	for _, a := range message.ParseAddresses(value) {
		if a.Host != nil && len(a.Mailbox) > 0 {
			out = append(out, mail.Address{
				Name:    string(a.Name),
				Address: strings.TrimSuffix(string(a.Mailbox)+"@"+string(a.Host), "@"),
			})
		}
	}
	return out
}

// listRecipients returns the recipients of the arguments and, for -t, those of the header.
func listRecipients(o *Options, raw []byte) (out []mail.Address) {
	for _, arg := range o.To {
		out = append(out, parseList([]byte(arg))...)
	}
	if !o.HeaderRecipients {
		return out
	}
	prefix := ""
	for _, name := range []string{"Resent-To", "Resent-Cc", "Resent-Bcc"} {
		if message.Lookup(raw, name) != nil {
			prefix = "resent-"
		}
	}
	for f := range message.Fields(raw) {
		switch strings.ToLower(string(f.Name)) {
		case prefix + "to", prefix + "cc", prefix + "bcc":
			out = append(out, parseList(f.Value)...)
		}
	}
	return out
}

// origin is the local user that sends a message, on its host.
type origin struct {
	user, host string
	domain     string // signs the message
	hostIsOurs bool   // host is also a mail domain of the cluster
	operator   string // receives the mail for local names
}

// formatSender returns the user's address. It is aligned with the signing domain (RFC 7489
// section 3.1.1), and no customer can have it.
func (g origin) formatSender() string {
	if strings.HasSuffix(g.host, "."+g.domain) && !g.hostIsOurs {
		return g.user + "@" + g.host
	}
	return "postmaster+" + g.user + "@" + g.domain
}

// isLocalName reports whether an address names a user of the host.
func (g origin) isLocalName(addr string) bool {
	_, domain, found := address.Cut(strings.ToLower(addr))
	if !found || !strings.Contains(domain, ".") || domain == "localhost.localdomain" {
		return true
	}
	return domain == g.host && !g.hostIsOurs
}

// rewriteHeader makes the local user the only originator of a message, so that nobody can send as
// somebody else (P11). The author that the program asked for becomes the display name and the
// Reply-To. The queue id in the Received field tells messages apart that are otherwise equal, which
// an account would take for duplicates.
func (g origin) rewriteHeader(raw []byte, o *Options, id string, now time.Time) ([]byte, error) {
	// Prepare repairs field names, so it must run before they are compared.
	options := sign.Options{Domain: g.host, Now: now}
	raw, _, err := sign.Prepare(raw, options)
	if err != nil {
		return nil, err
	}
	var author mail.Address
	asked := slices.Concat(parseList(message.Lookup(raw, "From")), parseList([]byte(o.From)))
	if len(asked) > 0 {
		author = asked[0]
	}
	label, _, _ := strings.Cut(g.host, ".")
	from := mail.Address{Name: g.user + " on " + label, Address: g.formatSender()}
	// An encoded word or an at sign could show another address in a mail client.
	name := cmp.Or(author.Name, o.Name)
	if name != "" && name != g.user && len(name) <= 64 && isPlain(name) && !strings.ContainsAny(name, "@=") {
		from.Name = name + " (" + from.Name + ")"
	}
	out := fmt.Appendf(nil, "Received: by %s (altmail, from user %s) id %s;\r\n\t%s\r\nFrom: %s\r\n",
		g.host, g.user, id, now.Format(time.RFC1123Z), &from)
	if !g.isLocalName(author.Address) && isPlain(author.Address) && message.Lookup(raw, "Reply-To") == nil {
		out = fmt.Appendf(out, "Reply-To: %s\r\n", &mail.Address{Address: author.Address})
	}
	at := 0
	for f := range message.Fields(raw) {
		at += len(f.Raw)
		switch strings.ToLower(string(f.Name)) {
		case "from", "sender", "resent-from", "resent-sender":
			out = append(append(out, "X-Original-"...), f.Raw...)
		case "to", "cc":
			out = append(out, g.qualifyField(f)...)
		default:
			out = append(out, f.Raw...)
		}
	}
	out, _, err = sign.Prepare(append(out, raw[at:]...), options)
	return out, err
}

// qualifyField replaces local names by the operator's address. Otherwise the next server might
// append its own domain and break the signature.
func (g origin) qualifyField(f message.Field) []byte {
	var list []string
	changed := false
	for _, a := range parseList(f.Value) {
		if g.isLocalName(a.Address) {
			a = mail.Address{Name: a.Address, Address: g.operator}
			changed = true
		}
		if isPlain(a.Address) {
			list = append(list, a.String())
		}
	}
	if !changed {
		return f.Raw
	}
	return fmt.Appendf(nil, "%s: %s\r\n", f.Name, strings.Join(list, ",\r\n\t"))
}

func isPlain(s string) bool { return !strings.ContainsFunc(s, unicode.IsControl) }
