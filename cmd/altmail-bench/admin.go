package main

import (
	"context"
	"net"
	"net/http"

	"connectrpc.com/connect"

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

// callAdmin calls one method of the admin API.
func callAdmin[Req, Resp any](ctx context.Context, f func(context.Context, *connect.Request[Req]) (*connect.Response[Resp], error), req *Req) (*Resp, error) {
	resp, err := f(ctx, connect.NewRequest(req))
	if err != nil {
		return nil, err
	}
	return resp.Msg, nil
}
