package lookup

import (
	"slices"
	"strings"

	"altmail.se/altmail/mailstore/address"
)

// CleanSender returns the form in which Preferences.Blocked holds an address or a domain: the key of
// address.Parse, or the result of address.CleanDomain. Its error is mailstore.ErrNoAddress.
func CleanSender(sender string) (string, error) {
	local, domain, isAddress := address.Split(sender)
	if !isAddress {
		return address.CleanDomain(sender)
	}
	_, key, err := address.ParseParts(strings.Trim(local, `"`), domain)
	return key, err
}

// Blocks reports whether the user has blocked an address, the address without its +tag, its domain,
// or a domain above that.
func (p Preferences) Blocks(addr string) bool {
	has := func(entry string) bool {
		_, found := slices.BinarySearch(p.Blocked, entry)
		return found
	}
	domain := address.FindDomain(addr)
	// An address with an invalid local part still has a domain.
	if key, err := CleanSender(addr); err == nil {
		local, _, _ := address.Split(key)
		untagged, _, _ := strings.Cut(local, "+")
		if has(key) || has(untagged+"@"+domain) {
			return true
		}
	}
	for domain != "" {
		if has(domain) {
			return true
		}
		_, domain, _ = strings.Cut(domain, ".")
	}
	return false
}

// IsNoticeSender reports whether an address is one from which the provider sends notices: postmaster
// or mailer-daemon at a domain of the operator. No user can block those.
func (r *Reader) IsNoticeSender(addr string) (bool, error) {
	local, _, _ := address.Split(addr)
	domain := address.FindDomain(addr)
	isRole := strings.EqualFold(local, "postmaster") || strings.EqualFold(local, "mailer-daemon")
	if !isRole || domain == "" {
		return false, nil
	}
	return r.IsOperatorDomain(domain)
}
