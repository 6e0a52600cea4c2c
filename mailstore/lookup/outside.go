package lookup

import (
	"context"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// CheckOutsideAddress returns mailstore.ErrBadName for an address in any domain of the cluster. That includes
// one that is elsewhere, because it is about to move here. It refuses the given hosts and the names below them too.
func (r *Reader) CheckOutsideAddress(ctx context.Context, addr string, hosts []string) error {
	domain := address.FindDomain(addr)
	served, err := r.HasDomain(ctx, domain)
	if err != nil {
		return err
	}
	isAtHost := func(host string) bool { return strings.HasSuffix("."+domain, "."+host) }
	if served || slices.ContainsFunc(hosts, isAtHost) {
		return mailstore.NewError(mailstore.ErrBadName, "%s is not an address at another provider", addr)
	}
	return nil
}
