package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strings"

	"altmail.se/altmail/mailstore/address"
)

// Provider is the provider's identity in DNS, and towards users and their mail clients.
type Provider struct {
	Domain   string `toml:"domain" comment:"The provider's own mail domain, in ASCII form. Customers' DNS records refer to it."`
	MailHost string `toml:"mail_host" comment:"The name that has the addresses of all nodes, for mail clients and MX records. Default: mail. and the domain."`
	Contact  string `toml:"contact" comment:"Address that is notified of problems, best at another provider. The certificate authority gets it too."`
	MTASTS   string `toml:"mta_sts" comment:"Mode of the MTA-STS policy (RFC 8461): enforce, testing or none."`
	UserPage bool   `toml:"user_page" comment:"Serve the page on which users look after their accounts, at /account/ of the web listener."`

	Name       string `toml:"name" comment:"The name that users see on their page, in notices and in mail clients. Default: the domain."`
	SupportURL string `toml:"support_url" comment:"Where users get help: an https URL, or mailto: and an address."`
	TermsURL   string `toml:"terms_url" comment:"The https URL of the terms of service."`
	PrivacyURL string `toml:"privacy_url" comment:"The https URL of the privacy policy."`
	PaymentURL string `toml:"payment_url" comment:"The https URL at which users pay or manage a subscription, such as the login link of Stripe's customer portal."`

	ExtraHosts       []string `toml:"extra_hosts,omitempty" comment:"Further names of the mail host for mail clients, such as imap.example.net, in any domain. Each gets a certificate and a DNS record."`
	FormerHosts      []string `toml:"former_hosts,omitempty" comment:"Earlier mail hosts, which the MTA-STS policy still allows. config set adds them; unset this when no MX record names them."`
	UncheckedDomains []string `toml:"unchecked_domains,omitempty" comment:"Domains whose DNS records cluster status does not warn about."`
	BackupWithin     Duration `toml:"backup_within" comment:"cluster status warns if no backup was pulled for this long. 0s means never."`
}

// Host returns the name that all nodes share, or "" without a domain.
func (p Provider) Host() string {
	if p.Domain == "" {
		return ""
	}
	return cmp.Or(p.MailHost, "mail."+p.Domain)
}

// ACME configures automatic certificates (RFC 8555).
type ACME struct {
	Directory string `toml:"directory" comment:"URL of the authority's directory. Setting it accepts the authority's terms. Default: no automatic certificates."`
}

// Web lists the addresses of the web listener.
type Web struct {
	Listen []string `toml:"listen" comment:"Addresses to listen on for HTTPS, each as host:port."`
	Plain  []string `toml:"plain" comment:"Addresses to listen on for HTTP: port 80, or behind another web server a port on loopback or unix:/path."`

	BehindProxy bool `toml:"behind_proxy" comment:"A web server on this host sets X-Forwarded-For and X-Forwarded-Proto in every request that it passes on. If plain has a unix socket, only that is trusted, and otherwise all of loopback."`
}

// IsWebListener reports whether a key or service belongs to Web. A node starts even if another
// program has such a port, because a web server may win it at boot and mail does not need it.
func IsWebListener(key string) bool { return key == "web" || strings.HasPrefix(key, "web.") }

// ParseContact returns a typed address in the form for provider.contact. That is ASCII, because
// certificate authorities and mail servers without SMTPUTF8 must take it.
func ParseContact(text string) (string, error) {
	contact, err := address.ParseTyped(text)
	if err != nil || !address.IsASCII(contact) {
		return "", fmt.Errorf("%.80q is not a mail address; type one such as you@example.org", text)
	}
	return contact, nil
}

// isContact reports whether a text is a result of ParseContact, apart from its case.
func isContact(text string) bool {
	contact, err := ParseContact(text)
	return err == nil && strings.EqualFold(contact, text) && address.IsASCII(text)
}

func (p Provider) check() error {
	switch {
	case p.Domain != "" && !address.IsHostName(p.Domain):
		return fmt.Errorf("provider.domain: %q is not a domain in lower-case ASCII form, such as example.net", p.Domain)
	case p.MailHost != "" && !address.IsHostName(p.MailHost):
		return fmt.Errorf("provider.mail_host: %q is not a host name in lower-case ASCII form, "+
			"such as mail.example.net", p.MailHost)
	case p.Contact != "" && !isContact(p.Contact):
		return fmt.Errorf("provider.contact: %q is not a mail address, such as you@example.org", p.Contact)
	case p.MTASTS != "enforce" && p.MTASTS != "testing" && p.MTASTS != "none":
		return fmt.Errorf("provider.mta_sts: %q is not one of enforce, testing, none", p.MTASTS)
	}
	for _, domain := range p.UncheckedDomains {
		if !address.IsHostName(domain) {
			return fmt.Errorf("provider.unchecked_domains: %q is not a domain in lower-case ASCII form, "+
				"such as example.org", domain)
		}
	}
	for _, host := range p.FormerHosts {
		if !address.IsHostName(host) {
			return fmt.Errorf("provider.former_hosts: %q is not a host name in lower-case ASCII form, "+
				"such as mail.example.net", host)
		}
	}
	return p.checkExtraHosts()
}

// maxExtraHosts bounds provider.extra_hosts, because each name can add lines to cluster status.
const maxExtraHosts = 100

func (p Provider) checkExtraHosts() error {
	if len(p.ExtraHosts) > maxExtraHosts {
		return fmt.Errorf("provider.extra_hosts: at most %d names are allowed", maxExtraHosts)
	}
	for _, host := range p.ExtraHosts {
		if !address.IsHostName(host) {
			return fmt.Errorf("provider.extra_hosts: %q is not a host name in lower-case ASCII form, "+
				"such as imap.example.net", host)
		}
	}
	return nil
}

func (a ACME) check() error {
	if a.Directory == "" {
		return nil
	}
	u, err := url.Parse(a.Directory)
	if err != nil || u.Scheme != "https" || u.Host == "" || u.User != nil {
		return errors.New("acme.directory: must be an https URL without a password, such as " + LetsEncrypt)
	}
	return nil
}

// LetsEncrypt is the ACME directory that altmail setup uses by default.
const LetsEncrypt = "https://acme-v02.api.letsencrypt.org/directory"

// PublicAddrs returns the parsed Addresses.
func (c *Config) PublicAddrs() ([]netip.Addr, error) {
	var out []netip.Addr
	for _, s := range c.Addresses {
		a, err := netip.ParseAddr(s)
		if err != nil || a.Zone() != "" || a.IsUnspecified() || a.IsMulticast() {
			return nil, fmt.Errorf("addresses: %q is not the IP address of a host", s)
		}
		out = append(out, a.Unmap())
	}
	return out, nil
}
