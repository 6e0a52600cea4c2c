package lookup

import (
	"context"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// CleanOutsideAddress is address.ParseTyped, and also refuses all domains of the cluster. That includes
// one that is elsewhere, because it is about to move here. It refuses the given hosts and the names below them too.
func (r *Reader) CleanOutsideAddress(ctx context.Context, text string, hosts []string) (string, error) {
	addr, err := address.ParseTyped(text)
	if err != nil {
		return "", err
	}
	served, err := r.HasDomain(ctx, address.FindDomain(addr))
	if err != nil {
		return "", err
	}
	isAtHost := func(host string) bool { return strings.HasSuffix("."+address.FindDomain(addr), "."+host) }
	if served || slices.ContainsFunc(hosts, isAtHost) {
		return "", mailstore.NewError(mailstore.ErrBadName, "%s is not an address at another provider", addr)
	}
	return addr, nil
}
