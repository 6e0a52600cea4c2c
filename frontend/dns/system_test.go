package dns

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// Package net asks only the silent server here, so the answer must be the spare's.
func TestFirstResolverIsSilent(t *testing.T) {
	_, spare := start(t, "node.example.net A 192.0.2.1")
	silent, err := net.ListenPacket("udp", "127.0.0.1:0")
	testkit.NoError(t, err)
	defer silent.Close()
	r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return dialWithSpares(ctx, network, silent.LocalAddr().String(), spare.Servers())
	}}
	addrs, err := r.LookupHost(t.Context(), "node.example.net.")
	if err != nil || !slices.Equal(addrs, []string{"192.0.2.1"}) {
		t.Errorf("%v, %v", addrs, err)
	}
}

func TestTimeoutOfEachServer(t *testing.T) {
	var r Resolver
	for _, server := range []string{"127.0.0.1:53", "192.0.2.1:53", "192.0.2.2:53"} {
		r.servers = append(r.servers, netip.MustParseAddrPort(server))
	}
	for i, first := range []time.Duration{queryTimeout, firstTimeout, queryTimeout} {
		if r.chooseTimeout(0, i) != first || r.chooseTimeout(1, i) != queryTimeout {
			t.Errorf("server %d gets %s and %s", i, r.chooseTimeout(0, i), r.chooseTimeout(1, i))
		}
	}
}
