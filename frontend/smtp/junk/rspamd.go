package junk

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
)

// maxReply bounds an answer of rspamd.
const maxReply = 1 << 20

// Dial connects to an address of the form host:port or unix:path.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// rspamd is a client of one worker of rspamd.
type rspamd struct{ transport *http.Transport }

func newRspamd(address string) rspamd {
	return rspamd{&http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return Dial(ctx, address) },
		// A POST that meets a closed idle connection could not be repeated.
		DisableKeepAlives:      true,
		DisableCompression:     true,
		MaxResponseHeaderBytes: 64 << 10,
	}}
}

// loan reads bytes until it is ended. The HTTP transport may go on reading a request
// after it has returned, when the buffer already holds another message.
type loan struct {
	mu sync.Mutex
	r  io.Reader
}

func (l *loan) Read(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.r == nil {
		return 0, io.ErrClosedPipe
	}
	return l.r.Read(p)
}

func (l *loan) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.r = nil
}

// response is an answer of rspamd. Its texts may quote the message, so they are never logged.
type response struct {
	status     int
	statusLine string
	body       []byte
}

// call posts a body, or makes a GET request if body is nil.
func (r rspamd) call(ctx context.Context, path string, h http.Header, body []byte) (response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil)
	if err != nil {
		return response{}, err
	}
	req.Header = h
	if body != nil {
		l := &loan{r: bytes.NewReader(body)}
		defer l.end()
		req.Method = http.MethodPost
		req.Body = io.NopCloser(l)
		req.ContentLength = int64(len(body))
	}
	resp, err := r.transport.RoundTrip(req)
	if err != nil {
		return response{}, hideAnswer(ctx, err)
	}
	defer resp.Body.Close()
	reply, err := io.ReadAll(io.LimitReader(resp.Body, maxReply))
	if err != nil {
		return response{}, fmt.Errorf("read rspamd's answer: %w", err)
	}
	return response{status: resp.StatusCode, statusLine: resp.Status, body: reply}, nil
}

// hideAnswer returns an error of the HTTP transport in a form that may be logged. The transport
// quotes a malformed header, and rspamd puts the Message-ID into its status line.
func hideAnswer(ctx context.Context, err error) error {
	if _, isNetwork := errors.AsType[*net.OpError](err); isNetwork {
		return err
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return errors.New("rspamd gave no valid answer")
}

// statusError is an unexpected HTTP status. The text of rspamd's answer is left out,
// because it may quote the message.
type statusError int

func (e statusError) Error() string { return fmt.Sprintf("rspamd answered with status %d", int(e)) }

func (r rspamd) probe(ctx context.Context) error {
	answer, err := r.call(ctx, "/ping", http.Header{}, nil)
	if err != nil {
		return err
	}
	if answer.status != http.StatusOK {
		return statusError(answer.status)
	}
	return nil
}

func (r rspamd) scan(ctx context.Context, m *Message) (finding, error) {
	// A control character would make the request invalid, which would let the sender bypass
	// the filter.
	h := http.Header{"Queue-Id": {m.ID}, "Helo": {sanitizeText(m.Helo)}, "From": {"<" + sanitizeText(m.From) + ">"}}
	if m.User != "" { // rspamd then skips SPF, DKIM and DMARC
		h.Set("User", sanitizeText(m.User))
	}
	if m.Client.IsValid() {
		h.Set("Ip", m.Client.Addr().String())
	}
	if name := m.Auth.ReverseDNS.Name; name != "" {
		h.Set("Hostname", name)
	}
	for _, to := range m.To {
		h.Add("Rcpt", "<"+sanitizeText(to.Address)+">")
	}
	answer, err := r.call(ctx, "/checkv2", h, m.Raw)
	if err != nil {
		return finding{}, err
	}
	if answer.status != http.StatusOK {
		return finding{}, statusError(answer.status)
	}
	return parseScan(answer.body)
}

func parseScan(reply []byte) (f finding, err error) {
	var answer struct {
		Action   string
		Score    float64
		Messages struct {
			SMTP string `json:"smtp_message"`
		}
	}
	if json.Unmarshal(reply, &answer) != nil {
		return f, errors.New("rspamd's answer is malformed")
	}
	switch answer.Action {
	case "no action":
	case "greylist":
		f.suspicious = true
	case "add header", "rewrite subject", "quarantine", "discard":
		f.Outcome = Outcome{Junk, ByRspamd}
	case "soft reject":
		f.Outcome = Outcome{Defer, ByRspamd}
	case "reject":
		f.Outcome = Outcome{Refuse, ByRspamd}
	default:
		return f, errors.New("rspamd's answer has no known action")
	}
	f.text = replyText(f.Action, answer.Messages.SMTP)
	f.fields = fmt.Appendf(nil, "X-Spam-Score: %.2f\r\n", min(max(answer.Score, -9999), 9999))
	return f, nil
}

// replyText returns a filter's text in a form that is safe in an SMTP reply, or a default.
func replyText(a Action, text string) string {
	text = strings.TrimSpace(strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return ' '
		}
		return r
	}, text[:min(len(text), 200)]))
	switch {
	case text != "" && !strings.Contains(text, "@"): // replies are logged, and logs hold no addresses
		return text
	case a == Defer:
		return "the mail filter deferred the message, try again later"
	}
	return "the mail filter refused the message"
}

// sanitizeText removes control characters and cuts a text that no valid name or address exceeds.
func sanitizeText(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return -1
		}
		return r
	}, s[:min(len(s), 512)])
}
