package config

import (
	"fmt"
	"net/netip"
)

// Login configures the logins of IMAP, POP3, submission and ManageSieve.
type Login struct {
	TrustedServers []string `toml:"trusted_servers" comment:"Addresses or networks of your own webmail and calendar servers, which log in for their visitors. Their failed logins count by the visitor's address if they send it in IMAP's ID, and otherwise by user name. See docs/webmail.md."`
	OfferSCRAM     bool     `toml:"offer_scram" comment:"Announce SCRAM-SHA-256 beside PLAIN and LOGIN, unless an active account has an imported hash. Many clients then choose it, and fail with an app password or a locked account. A client that asks for it unannounced always gets it."`
}

// TrustedPrefixes returns the networks of the trusted servers.
func (l Login) TrustedPrefixes() ([]netip.Prefix, error) {
	return parsePrefixes(l.TrustedServers, "with it any client could choose its address")
}

func (l Login) check() error {
	if _, err := l.TrustedPrefixes(); err != nil {
		return fmt.Errorf("login.trusted_servers: %w", err)
	}
	return nil
}
