package web

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"html"
	"net/http"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/frontend/web/userpage"
	"altmail.se/altmail/mailstore/address"
)

// service is one way for a client to connect.
type service struct {
	port     int
	security string // as Thunderbird spells it
}

// settings are what a mail client needs. The names are escaped for HTML and XML.
type settings struct {
	domain, name, host string
	imap, pop3, smtp   []service // the best first (RFC 8314 section 3)
}

func (s *Server) describeSettings() settings {
	list := func(implicit, starttls int) []service {
		all := []service{{implicit, "SSL"}, {starttls, "STARTTLS"}}
		return slices.DeleteFunc(all, func(s service) bool { return s.port == 0 })
	}
	p, ports := s.cfg.Settings().Provider, s.cfg.Ports
	domain := cmp.Or(p.Domain, s.cfg.Host)
	return settings{
		domain: html.EscapeString(domain),
		name:   html.EscapeString(s.cfg.Brand.ReadProvider().ChooseName(domain)),
		host:   html.EscapeString(cmp.Or(p.MailHost, s.cfg.Host)),
		imap:   list(ports.IMAPS, ports.IMAP),
		pop3:   list(ports.POP3S, ports.POP3),
		smtp:   list(ports.Submissions, ports.Submission),
	}
}

// serveAutoconfig answers in Thunderbird's format. For a hosted domain Thunderbird also asks the
// domain of the MX host, so the file holds for any address.
func (s *Server) serveAutoconfig(w http.ResponseWriter, _ *http.Request) {
	c := s.describeSettings()
	var b strings.Builder
	fmt.Fprintf(&b, `<?xml version="1.0" encoding="UTF-8"?>
<clientConfig version="1.1">
  <emailProvider id="%[1]s">
    <domain>%[1]s</domain>
    <domain>%%EMAILDOMAIN%%</domain>
    <displayName>%[2]s</displayName>
    <displayShortName>%[2]s</displayShortName>
`, c.domain, c.name)
	write := func(element, protocol string, services []service) {
		for _, v := range services {
			fmt.Fprintf(&b, `    <%[1]s type="%[2]s">
      <hostname>%[3]s</hostname>
      <port>%[4]d</port>
      <socketType>%[5]s</socketType>
      <authentication>password-cleartext</authentication>
      <username>%%EMAILADDRESS%%</username>
    </%[1]s>
`, element, protocol, c.host, v.port, v.security)
		}
	}
	write("incomingServer", "imap", c.imap)
	write("incomingServer", "pop3", c.pop3)
	write("outgoingServer", "smtp", c.smtp)
	b.WriteString("  </emailProvider>\n</clientConfig>\n")
	s.writeDocument(w, "application/xml; charset=utf-8", b.String())
}

// isAddress reports whether text looks like a mail address and can stand in XML.
func isAddress(text string) bool {
	_, _, ok := address.Split(text)
	if !ok || len(text) > 254 || !utf8.ValidString(text) {
		return false
	}
	return !strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsGraphic(r) || unicode.IsSpace(r) })
}

// serveProfile answers with a configuration profile for Apple's devices. Without an address,
// the device asks for it. A second profile for the same address replaces the first.
func (s *Server) serveProfile(w http.ResponseWriter, r *http.Request) {
	c := s.describeSettings()
	address := strings.TrimSpace(r.URL.Query().Get("emailaddress"))
	if len(c.imap) == 0 || len(c.smtp) == 0 {
		http.NotFound(w, r)
		return
	}
	if address != "" && !isAddress(address) {
		http.Error(w, "emailaddress must be a mail address, such as you@example.org", http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Disposition", `attachment; filename="mail.mobileconfig"`)
	s.writeDocument(w, "application/x-apple-aspen-config", c.formatProfile(html.EscapeString(address)))
}

// deriveUUID returns a UUID that depends only on a text (RFC 9562 section 5.8).
func deriveUUID(text string) string {
	h := sha256.Sum256([]byte(text))
	h[6] = h[6]&0x0f | 0x80 // version 8
	h[8] = h[8]&0x3f | 0x80 // the variant
	return fmt.Sprintf("%X-%X-%X-%X-%X", h[:4], h[4:6], h[6:8], h[8:10], h[10:16])
}

// formatProfile returns Apple's profile for an address, which is escaped and may be empty.
func (c settings) formatProfile(address string) string {
	title := cmp.Or(address, c.name)
	var b strings.Builder
	write := func(indent, key, kind string, value any) {
		fmt.Fprintf(&b, "%s<key>%s</key><%s>%v</%[3]s>\n", indent, key, kind, value)
	}
	describe := func(indent, kind string) {
		id := deriveUUID(kind + " " + c.host + " " + address)
		write(indent, "PayloadType", "string", kind)
		write(indent, "PayloadVersion", "integer", 1)
		write(indent, "PayloadIdentifier", "string", "se.altmail."+id)
		write(indent, "PayloadUUID", "string", id)
		write(indent, "PayloadDisplayName", "string", title)
	}
	b.WriteString(`<?xml version="1.0" encoding="UTF-8"?>
<!DOCTYPE plist PUBLIC "-//Apple//DTD PLIST 1.0//EN" "http://www.apple.com/DTDs/PropertyList-1.0.dtd">
<plist version="1.0"><dict>
`)
	describe("  ", "Configuration")
	write("  ", "PayloadOrganization", "string", c.name)
	b.WriteString("  <key>PayloadContent</key><array><dict>\n")
	const inner = "    "
	describe(inner, "com.apple.mail.managed")
	write(inner, "EmailAccountType", "string", "EmailTypeIMAP")
	write(inner, "EmailAccountDescription", "string", title)
	if address != "" {
		write(inner, "EmailAddress", "string", address)
	}
	writeServer := func(side string, port int) {
		write(inner, side+"HostName", "string", c.host)
		write(inner, side+"PortNumber", "integer", port)
		write(inner, side+"Authentication", "string", "EmailAuthPassword")
		if address != "" {
			write(inner, side+"Username", "string", address)
		}
		b.WriteString(inner + "<key>" + side + "UseSSL</key><true/>\n")
	}
	writeServer("IncomingMailServer", c.imap[0].port)
	writeServer("OutgoingMailServer", c.smtp[0].port)
	b.WriteString(inner + "<key>OutgoingPasswordSameAsIncomingPassword</key><true/>\n  </dict></array>\n</dict></plist>\n")
	return b.String()
}

// DescribeClientSettings returns what the pages tell users to enter in a mail program.
func (s *Server) DescribeClientSettings() userpage.ClientSettings {
	c := s.describeSettings()
	shown := userpage.ClientSettings{Host: html.UnescapeString(c.host), HasProfile: len(c.imap) > 0 && len(c.smtp) > 0}
	add := func(purpose string, services ...service) {
		for _, v := range services {
			security := strings.Replace(v.security, "SSL", "SSL/TLS", 1)
			shown.Services = append(shown.Services, userpage.Service{Purpose: purpose, Security: security, Port: v.port})
		}
	}
	add("Incoming mail (IMAP)", c.imap...)
	add("Incoming mail (POP3)", c.pop3...)
	add("Outgoing mail (SMTP)", c.smtp...)
	if port := s.cfg.Ports.ManageSieve; port != 0 {
		add("Filters (ManageSieve)", service{port, "STARTTLS"})
	}
	return shown
}

func (s *Server) servePage(w http.ResponseWriter, _ *http.Request) {
	page := userpage.FrontPage{
		Brand:        s.cfg.Brand.ReadProvider(),
		Settings:     s.DescribeClientSettings(),
		LinksAccount: s.cfg.Settings().HasUserPage,
	}
	page.Brand.Name = page.Brand.ChooseName(cmp.Or(s.cfg.Settings().Provider.Domain, s.cfg.Host))
	page.LinksSignUp = page.LinksAccount && s.cfg.Settings().HasSignUp
	text, err := page.FormatHTML()
	if err != nil {
		s.cfg.Log.Error("could not render the page with the mail settings", "err", err)
		http.Error(w, "The page could not be shown.", http.StatusInternalServerError)
		return
	}
	s.writeDocument(w, "text/html; charset=utf-8", text)
}
