package bucket

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/cluster/host/pace"
	"altmail.se/altmail/mailstore/backup/repo"
)

const (
	// firstAnswerTimeout limits the first download, with which a command opens the repository.
	// Later requests are repeated for minutes, because hours of work may depend on them.
	firstAnswerTimeout = 20 * time.Second
	// stallTimeout ends a connection on which no byte moves in either direction.
	stallTimeout = 2 * time.Minute
)

// newTransport returns minio-go's transport, but with a limit for a transfer that stalls.
func newTransport(secure bool, stall time.Duration) (*http.Transport, error) {
	t, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	t.MaxIdleConnsPerHost = max(t.MaxIdleConnsPerHost, repo.ParallelRequests)
	dial := t.DialContext
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return watchedConn{pace.WrapConn(conn), stall}, nil
	}
	return t, nil
}

// watchedConn moves both deadlines with each call, because a read for the response already waits
// during an upload.
type watchedConn struct {
	net.Conn
	stall time.Duration
}

func (c watchedConn) Read(b []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(c.stall)); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

func (c watchedConn) Write(b []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(c.stall)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}
