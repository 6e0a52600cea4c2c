package lab

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"
)

// clockPath is the clock endpoint on the admin socket of a build with the tag faults.
const clockPath = "/faults/clock"

// AskSocket sends one request to the node's admin socket and returns its status.
func (n *Node) AskSocket(ctx context.Context, method, target string) (int, error) {
	c := http.Client{
		Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				var d net.Dialer
				return d.DialContext(ctx, "unix", n.Socket)
			},
		},
		Timeout: 10 * time.Second,
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://node"+target, nil)
	if err != nil {
		return 0, err
	}
	resp, err := c.Do(req)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}

// CanSetClock reports whether the node runs a build with the tag faults.
func (n *Node) CanSetClock(ctx context.Context) (bool, error) {
	code, err := n.AskSocket(ctx, http.MethodGet, clockPath)
	return code == http.StatusOK, err
}

// SetClock sets the offset of the node's clock, and its drift in seconds per second. A restart
// corrects the clock.
func (n *Node) SetClock(offset time.Duration, drift float64) error {
	q := url.Values{"offset": {offset.String()}, "drift": {fmt.Sprint(drift)}}
	code, err := n.AskSocket(context.Background(), http.MethodPost, clockPath+"?"+q.Encode())
	if err != nil {
		return err
	}
	if code != http.StatusOK {
		return fmt.Errorf("the clock of %s cannot be set: status %d", n.Name, code)
	}
	return nil
}
