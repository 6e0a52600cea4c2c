// Package sendmail takes mail from the programs of a node's host, such as cron. Send passes
// a message to the node's Server over a unix socket that every local user can open. The
// server trusts only the user name that the kernel reports. While the node is down or has no
// majority, Send leaves the message in a spool, from which the server takes it later.
package sendmail

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
)

const (
	// SocketVariable names the environment variable with the path of the socket. A node
	// without it opens none.
	SocketVariable = "ALTMAIL_SENDMAIL_SOCKET"
	// DefaultSocket is the path that the systemd unit sets.
	DefaultSocket = "/run/altmail-sendmail/socket"

	// maxInput is above every limits.message_size, in bytes.
	maxInput = 64 << 20
)

// Error is a refusal with its exit code (sysexits.h).
type Error struct {
	Code int
	Text string
}

func (e *Error) Error() string { return e.Text }

// There is no EX_TEMPFAIL, because callers such as PHP take it to mean "queued".
const (
	exUsage       = 64
	exData        = 65
	exNoUser      = 67
	exUnavailable = 69
	exConfig      = 78
	// exUnconfirmed marks the failures after which Send keeps the message. It never returns this code.
	exUnconfirmed = 75
)

func refuse(code int, format string, a ...any) error { return &Error{code, fmt.Sprintf(format, a...)} }

// Options are the command line of sendmail.
type Options struct {
	To               []string // address lists
	From, Name       string   // -f or -r, and -F
	HeaderRecipients bool     // -t
	IgnoreDots       bool     // -i or -oi
	NoMessage        bool     // -bi, -I or -q: there is nothing to do
	SMTP             bool     // -bs
}

// ParseArgs reads the flags of Postfix's sendmail(1), which may be grouped and may follow
// recipients. Its errors are of the type *Error.
func ParseArgs(args []string) (*Options, error) {
	o := &Options{}
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		if arg == "--" {
			o.To = append(o.To, args...)
			break
		}
		if !strings.HasPrefix(arg, "-") {
			o.To = append(o.To, arg)
			continue
		}
		rest, err := o.parseFlagGroup(arg, args)
		if err != nil {
			return nil, err
		}
		args = rest
	}

	hasRecipients := len(o.To) > 0 || o.HeaderRecipients
	needsRecipients := !o.NoMessage && !o.SMTP
	if hasRecipients && !needsRecipients {
		return nil, refuse(exUsage, "-bi, -bs, -I and -q take no recipients and no -t; nothing was sent")
	}
	if !hasRecipients && needsRecipients {
		return nil, refuse(exUsage, "name a recipient, such as root, or use -t")
	}
	return o, nil
}

// parseFlagGroup applies the flags of an argument such as "-tif". The value of the last flag may be
// the next argument, so it takes the arguments that follow and returns those that it has not used.
func (o *Options) parseFlagGroup(group string, args []string) ([]string, error) {
	flags := group[1:]
	for flags != "" {
		flag := flags[0]
		flags = flags[1:]
		value := ""
		switch {
		case strings.IndexByte(flagsWithoutValue, flag) >= 0:
			// The value stays empty.
		case strings.IndexByte(flagsWithValue, flag) < 0:
			return nil, refuse(exUsage, "unknown flag %s; see altmail help sendmail", group)
		case flags != "" || flag == 'q': // the value of -q is optional
			value = flags
			flags = ""
		case len(args) > 0:
			value = args[0]
			args = args[1:]
		default:
			return nil, refuse(exUsage, "-%c needs a value; see altmail help sendmail", flag)
		}
		if err := o.applyFlag(flag, value); err != nil {
			return nil, err
		}
	}
	return args, nil
}

// These are the letters of the flags that ParseArgs accepts.
const (
	flagsWithValue    = "ABCFLNORVXbefhopqr"
	flagsWithoutValue = "GIUimntv"
)

// applyFlag sets the option of a flag. It ignores the flags that mean nothing here.
func (o *Options) applyFlag(flag byte, value string) error {
	switch {
	case flag == 'f', flag == 'r':
		o.From = value
	case flag == 'F':
		o.Name = value
	case flag == 't':
		o.HeaderRecipients = true
	case flag == 'i', flag == 'o' && value == "i":
		o.IgnoreDots = true
	case flag == 'I', flag == 'q', flag == 'b' && value == "i":
		o.NoMessage = true
	case flag == 'b' && value == "s":
		o.SMTP = true
	case flag == 'b' && value == "p":
		return refuse(exUsage, "to see the queue, run altmail queue list")
	case flag == 'b' && value != "m":
		return refuse(exUsage, "-b%s is not supported; pass the message on standard input, with -t or recipients", value)
	}
	return nil
}

// isFinalDot reports whether a line has only a dot.
func isFinalDot(line []byte) bool { return string(line) == ".\n" || string(line) == ".\r\n" }

// ReadInput reads a message up to the end of r or, without IgnoreDots, a line with only a dot.
func (o *Options) ReadInput(r io.Reader) ([]byte, error) {
	var text []byte
	chunk := make([]byte, 64<<10)
	lineStart := 0
	for len(text) <= maxInput {
		n, err := r.Read(chunk)
		for part := range bytes.Lines(chunk[:n]) {
			text = append(text, part...)
			if part[len(part)-1] != '\n' {
				break
			}
			if !o.IgnoreDots && isFinalDot(text[lineStart:]) {
				return text[:lineStart], nil
			}
			lineStart = len(text)
		}
		if errors.Is(err, io.EOF) {
			return text, nil
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, refuse(exData, "the message is larger than %d MiB; nothing was sent", maxInput>>20)
}

// submission is one message with its arguments.
type submission struct {
	// ID is random. It keeps a message whose confirmation was lost from being queued twice.
	ID      string
	Options *Options
	text    []byte
}

// Send passes a message to the node behind a socket. Without an error, a majority of the nodes has
// the message on disk, or else kept is set and the message is in the spool.
func Send(ctx context.Context, socket string, o *Options, text []byte) (kept bool, err error) {
	m := &submission{ID: rand.Text(), Options: o, text: text}
	err = postMessage(ctx, socket, m)
	failure, ok := errors.AsType[*Error](err)
	if !ok || failure.Code != exUnconfirmed {
		return false, err
	}
	err = keepMessage(FindSpool(socket), m)
	if err != nil {
		return false, refuse(exUnavailable, "%v. The message could not be kept: %v", failure, err)
	}
	return true, nil
}

func postMessage(ctx context.Context, socket string, m *submission) error {
	o := m.Options
	ctx, cancel := context.WithTimeout(ctx, sendTime)
	defer cancel()
	query := url.Values{"to": o.To, "from": {o.From}, "name": {o.Name}, "id": {m.ID}}
	if o.HeaderRecipients {
		query.Set("t", "")
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://altmail/?"+query.Encode(), bytes.NewReader(m.text))
	if err != nil {
		return err
	}
	req.Header.Set("Expect", "100-continue") // so that an early refusal can be read
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return refuse(exUnconfirmed, "the node is not running; see systemctl status altmail (%v)", err)
	}
	defer conn.Close()
	transport := http.Transport{
		ExpectContinueTimeout: sendTime,
		DialContext:           func(context.Context, string, string) (net.Conn, error) { return conn, nil },
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return refuse(exUnconfirmed, "the node did not confirm the message: %v", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusNoContent {
		return nil
	}
	reason, err := io.ReadAll(io.LimitReader(resp.Body, 4096))
	if err != nil {
		return refuse(exUnavailable, "the node refused the message: %v", err)
	}
	code := exUnavailable
	for c, status := range statuses {
		if status == resp.StatusCode {
			code = c
		}
	}
	return refuse(code, "%s", bytes.TrimSpace(reason))
}

// statuses maps exit codes to the HTTP statuses that carry them.
var statuses = map[int]int{
	exUsage:       http.StatusBadRequest,
	exData:        http.StatusUnprocessableEntity,
	exNoUser:      http.StatusNotFound,
	exUnavailable: http.StatusServiceUnavailable,
	exConfig:      http.StatusPreconditionFailed,
	exUnconfirmed: http.StatusGatewayTimeout,
}
