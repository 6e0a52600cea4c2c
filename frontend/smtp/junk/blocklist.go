package junk

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/dns"
)

// listTimeout bounds the wait for a blocklist.
const listTimeout = 3 * time.Second

var (
	// listCodes are the answers that mean "listed" (RFC 5782 section 2.1). An expired
	// zone may answer every name with the address of a web server.
	listCodes = netip.MustParsePrefix("127.0.0.0/8")
	// Lists answer with errorCodes or blockedCode if they refuse to serve the resolver.
	errorCodes  = netip.MustParsePrefix("127.255.255.0/24")
	blockedCode = netip.MustParseAddr("127.0.0.1")
)

// blocklist is a DNS blocklist of client addresses (RFC 5782).
type blocklist struct {
	dns  *dns.Resolver
	zone string
}

// name returns the last three labels of the zone. An access key may precede them.
func (b blocklist) name() string {
	labels := strings.Split(b.zone, ".")
	return strings.Join(labels[max(len(labels)-3, 0):], ".")
}

func (b blocklist) scan(ctx context.Context, m *Message) (finding, error) {
	listed, err := b.isListed(ctx, m.Client.Addr())
	if err != nil {
		return finding{}, err
	}
	if !listed {
		return finding{}, nil
	}
	return finding{text: b.name()}, nil
}

// probe asks for the address that no list may contain (RFC 5782 section 5).
func (b blocklist) probe(ctx context.Context) error {
	_, err := b.isListed(ctx, blockedCode)
	return err
}

// IsListed reports whether the blocklist of a zone has an address. An error means that the list
// gave no usable answer.
func IsListed(ctx context.Context, resolver *dns.Resolver, zone string, a netip.Addr) (bool, error) {
	return blocklist{resolver, zone}.isListed(ctx, a)
}

func (b blocklist) isListed(ctx context.Context, client netip.Addr) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	codes, err := b.query(ctx, client)
	if err != nil {
		return false, err
	}
	if len(codes) == 0 {
		return false, nil
	}
	for _, code := range codes {
		if !listCodes.Contains(code) || errorCodes.Contains(code) || code == blockedCode {
			return false, fmt.Errorf("it answers with the error code %s", code)
		}
	}
	// A list that has shut down may list everybody. The resolver caches this answer.
	if codes, _ := b.query(ctx, blockedCode); len(codes) > 0 {
		return false, errors.New("it lists every address")
	}
	return true, nil
}

func (b blocklist) query(ctx context.Context, client netip.Addr) ([]netip.Addr, error) {
	var name []byte
	for _, c := range slices.Backward(client.AsSlice()) {
		if client.Is4() {
			name = fmt.Appendf(name, "%d.", c)
		} else {
			name = fmt.Appendf(name, "%x.%x.", c&15, c>>4)
		}
	}
	codes, _, err := b.dns.Family(ctx, string(name)+b.zone, false)
	if err != nil && !errors.Is(err, dns.ErrNoDomain) {
		// The resolver's error may contain the zone's access key.
		return nil, errors.New("the DNS lookup failed")
	}
	return codes, nil
}
