package main

import (
	"context"
	"net"
	"net/http"

	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
)

// adminAt returns a client of the admin API at a node's socket. It keeps no idle
// connections, so it needs no closing.
func adminAt(socket string) adminpbconnect.AdminClient {
	return adminpbconnect.NewAdminClient(&http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}, "http://altmail")
}
