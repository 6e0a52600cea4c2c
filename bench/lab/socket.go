package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"time"
)

// busyTime limits a request that a busy node must answer too.
const busyTime = 2 * time.Minute

// clockPath is the clock endpoint on the admin socket of a build with the tag faults.
const clockPath = "/faults/clock"

// makeSocketClient returns a client of the node's admin socket. It needs no closing.
func (n *Node) makeSocketClient(timeout time.Duration) *http.Client {
	return &http.Client{
		Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				var d net.Dialer
				return d.DialContext(ctx, "unix", n.Socket)
			},
		},
		Timeout: timeout,
	}
}

// CallAdmin makes a call of the admin API with arguments, which may be nil, and decodes its JSON into
// reply. That takes far less CPU time than a command.
func (n *Node) CallAdmin(ctx context.Context, call string, arguments map[string]any, reply any) error {
	if arguments == nil {
		arguments = map[string]any{}
	}
	request, err := json.Marshal(arguments)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://node/altmail.admin.v1.Admin/"+call, bytes.NewReader(request))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := n.makeSocketClient(busyTime).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		reason, err := io.ReadAll(resp.Body)
		return errors.Join(fmt.Errorf("%s at %s: %s: %s", call, n.Name, resp.Status, reason), err)
	}
	return json.NewDecoder(resp.Body).Decode(reply)
}

// SaveProfile writes one of the node's profiles, such as "heap?gc=1", into a file.
func (n *Node) SaveProfile(ctx context.Context, profile, path string) error {
	data, err := n.readPage(ctx, "/debug/pprof/"+profile)
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}

// readPage returns the answer to a GET request on the node's admin socket.
func (n *Node) readPage(ctx context.Context, target string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://node"+target, nil)
	if err != nil {
		return nil, err
	}
	resp, err := n.makeSocketClient(busyTime).Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s at %s: %s", target, n.Name, resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// AskSocket sends one request to the node's admin socket and returns its status.
func (n *Node) AskSocket(ctx context.Context, method, target string) (int, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://node"+target, nil)
	if err != nil {
		return 0, err
	}
	resp, err := n.makeSocketClient(10 * time.Second).Do(req)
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
