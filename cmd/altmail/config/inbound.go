package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
)

// Inbound limits each client of port 25 and authenticates its mail.
type Inbound struct {
	RecipientsPerMinute int64    `toml:"recipients_per_minute" comment:"Recipients per minute from one client, averaged over five minutes; more are deferred. 0 means no limit."`
	BytesPerMinute      Size     `toml:"bytes_per_minute" comment:"Bytes of mail per minute from one client, averaged over five minutes; more are deferred. 0 means no limit."`
	Exempt              []string `toml:"exempt" comment:"Addresses or networks to which recipients_per_minute and bytes_per_minute do not apply, such as your own relays."`
	UnknownRecipients   int      `toml:"unknown_recipients" comment:"After this many unknown recipients a client is slowed, and after five times as many deferred; 20 a minute are forgotten. 0 means off, for use behind a relay."`

	Authenticate bool     `toml:"authenticate" comment:"Check SPF, DKIM, DMARC and reverse DNS through outbound.resolver, and write Authentication-Results."`
	Trusted      []string `toml:"trusted" comment:"Addresses or networks whose mail is not checked, such as your own relays. If it is not set, loopback is trusted, but its forgeries are not forwarded and cause a warning."`
	AuthservID   string   `toml:"authserv_id" comment:"The cluster's name in Authentication-Results; it must be the same on all nodes. Default: hostname without its first label."`
	DMARCReports bool     `toml:"dmarc_reports" comment:"Send daily DMARC reports (RFC 9990) to domains that ask for them."`

	// TrustedByDefault is set by Load if the file does not set Trusted.
	TrustedByDefault bool `toml:"-"`
}

func defaultInbound() Inbound {
	// No private network: behind source NAT or a proxy, every client has a private address.
	return Inbound{
		RecipientsPerMinute: 1200,
		BytesPerMinute:      100 << 20,
		UnknownRecipients:   20,
		Exempt:              []string{"127.0.0.1", "::1"},
		Trusted:             []string{"127.0.0.1", "::1"},
		Authenticate:        true,
		DMARCReports:        true,
	}
}

// ExemptPrefixes returns the networks of Exempt.
func (in Inbound) ExemptPrefixes() ([]netip.Prefix, error) {
	return parsePrefixes(in.Exempt, "to exempt all clients, set the limits to 0")
}

// TrustedPrefixes returns the networks of Trusted.
func (in Inbound) TrustedPrefixes() ([]netip.Prefix, error) {
	return parsePrefixes(in.Trusted, "to trust all clients, set authenticate = false")
}

// ServiceName returns the cluster's name in Authentication-Results. The default is the
// same for mx1.example.org and mx2.example.org.
func (c *Config) ServiceName() string {
	name := c.Host()
	if _, parent, _ := strings.Cut(name, "."); strings.Contains(parent, ".") {
		name = parent
	}
	return cmp.Or(c.Inbound.AuthservID, name)
}

var serviceName = regexp.MustCompile(`^([A-Za-z0-9._-]{0,252}[A-Za-z0-9])?$`)

func (in Inbound) check() error {
	if _, err := in.TrustedPrefixes(); err != nil {
		return fmt.Errorf("inbound.trusted: %w", err)
	}
	if !serviceName.MatchString(in.AuthservID) {
		return errors.New("inbound.authserv_id: must be a DNS name in ASCII form")
	}
	if in.RecipientsPerMinute < 0 {
		return errors.New("inbound.recipients_per_minute: must be 0 or more")
	}
	if in.UnknownRecipients < 0 || in.UnknownRecipients > 1_000_000 {
		return errors.New("inbound.unknown_recipients: must be between 0 and 1000000")
	}
	if _, err := in.ExemptPrefixes(); err != nil {
		return fmt.Errorf("inbound.exempt: %w", err)
	}
	return nil
}
