// Package adminclient connects to the admin socket of a node.
package adminclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
)

// baseURL begins the address of each request. Its host has no meaning.
const baseURL = "http://altmail"

// Dial returns the admin API behind a socket. Its errors carry an exit code.
func Dial(path string) (adminpbconnect.AdminClient, error) {
	hc, err := newHTTPClient(path)
	if err != nil {
		return nil, err
	}
	return adminpbconnect.NewAdminClient(hc, baseURL), nil
}

// newHTTPClient returns a client whose requests go to a socket. Its errors carry an exit code.
func newHTTPClient(path string) (*http.Client, error) {
	err := unix.Access(path, unix.W_OK)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, exit.Errorf(exit.Unavailable, "the node is not running (no %s)", path)
	case errors.Is(err, os.ErrPermission):
		return nil, exit.Errorf(exit.NotAllowed,
			"only root and the node's user may open %s; for monitoring, use altmail cluster status --http", path)
	case err != nil:
		return nil, exit.Errorf(exit.Unavailable, "%s: %w", path, err)
	}
	hc := &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			var d net.Dialer
			conn, err := d.DialContext(ctx, "unix", path)
			if errors.Is(err, unix.ECONNREFUSED) { // it was killed
				err = fmt.Errorf("the node is not running (nobody answers at %s)", path)
			}
			return conn, err
		},
	}}
	return hc, nil
}

// FetchReadiness returns the lines of /readyz from the node behind a socket, and whether all of its
// checks pass. It waits at most 8 s. Its errors carry an exit code.
func FetchReadiness(ctx context.Context, socket string) (checks string, isReady bool, err error) {
	hc, err := newHTTPClient(socket)
	if err != nil {
		return "", false, err
	}
	hc.Timeout = 8 * time.Second // the node gives its checks 5 s
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, baseURL+"/readyz", nil)
	if err != nil {
		return "", false, err
	}
	resp, err := hc.Do(req)
	if err != nil {
		return "", false, exit.With(exit.Unavailable, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err != nil {
		return "", false, exit.With(exit.Unavailable, err)
	}
	return string(b), resp.StatusCode == http.StatusOK, nil
}

// FetchStatus asks the node behind a socket for the cluster's status. It waits at most 3 s.
func FetchStatus(ctx context.Context, socket string) (*adminpb.ClusterStatusResponse, error) {
	a, err := Dial(socket)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	return a.ClusterStatus(ctx, &adminpb.ClusterStatusRequest{})
}
