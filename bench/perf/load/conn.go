package load

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

const (
	opTimeout  = 60 * time.Second // default for one operation
	smallReads = 4 << 10
	bulkReads  = 256 << 10
)

var (
	errMissed = errors.New("not announced in time")
	errSource = errors.New("the corpus could not be read")
)

func (t *Target) newDialer(addr string, mode TLSMode, buffer int) client.Dialer {
	d := client.Dialer{Timeout: opTimeout, StartTLS: mode == TLSStartTLS, Buffer: buffer}
	if d.StartTLS || mode == TLSImplicit {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			host = addr
		}
		d.TLS = &tls.Config{ServerName: host, InsecureSkipVerify: t.InsecureTLS, MinVersion: tls.VersionTLS12}
	}
	return d
}

// openSMTP connects and says hello. The connection is closed when ctx ends.
func (t *Target) openSMTP(ctx context.Context, addr string) (*client.SMTP, error) {
	name, err := os.Hostname()
	if err != nil || name == "" {
		name = "localhost"
	}
	return t.newDialer(addr, t.Delivery.TLS, smallReads).SMTP(ctx, addr, name, t.Delivery.Proto == LMTP)
}

// openIMAP connects and logs in, with AUTHENTICATE PLAIN if plain is set. The connection
// skims its responses, and is closed when ctx ends.
func (t *Target) openIMAP(ctx context.Context, addr string, a Account, plain bool, buffer int) (*client.IMAP, error) {
	c, err := t.newDialer(addr, t.IMAP.TLS, buffer).IMAP(ctx, addr)
	if err != nil {
		return nil, err
	}
	c.Skim = true
	if err := c.Login(a.user(), a.Password, plain); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// selectCommand returns the command that opens a mailbox; empty means INBOX.
func selectCommand(mailbox string) string { return "SELECT " + client.Quote(cmp.Or(mailbox, "INBOX")) }

// awaitExists reads until the server reports n messages. It returns errMissed when the
// read deadline passes.
func awaitExists(c *client.IMAP, n int) error {
	err := c.AwaitExists(n)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return errMissed
	}
	return err
}

// errorLabel returns the label under which an error is counted. Labels are bounded and
// contain no addresses.
func errorLabel(err error) string {
	if reply, ok := errors.AsType[*client.ReplyError](err); ok {
		return reply.Label()
	}
	step := ""
	if f, ok := errors.AsType[*client.ConnError](err); ok {
		step = f.Step + ": "
	}
	var ne net.Error
	switch {
	case errors.Is(err, context.Canceled):
		return step + "cancelled"
	case errors.Is(err, errMissed):
		return errMissed.Error()
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errors.As(err, &ne) && ne.Timeout():
		return step + "timeout"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return step + "connection closed"
	case errors.Is(err, syscall.ECONNREFUSED):
		return step + "connection refused"
	case errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return step + "connection reset"
	case errors.Is(err, client.ErrProtocol):
		return step + client.ErrProtocol.Error()
	}
	return step + "other error"
}
