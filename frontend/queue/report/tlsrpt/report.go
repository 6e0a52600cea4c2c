package tlsrpt

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/queue/report"
)

// lookUpDestinations returns the places where a domain wants its reports.
func (r *Reporter) lookUpDestinations(ctx context.Context, domain string) (req report.Request[row], err error) {
	if !hostName.MatchString(domain) {
		return req, nil
	}
	txt, _, err := r.cfg.DNS.TXT(ctx, "_smtp._tls."+domain)
	if err != nil && !errors.Is(err, dns.ErrNoDomain) {
		return req, err
	}
	return report.Request[row]{To: parseRecords(txt), Compose: buildLetter}, nil
}

// uploadReport posts a report (RFC 8460 section 5.4). It follows no redirect and reads no body.
func (r *Reporter) uploadReport(ctx context.Context, to *url.URL, from string, t tally) error {
	body, err := encodeGzipJSON(from, t)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to.String(), bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", mediaType)
	transport := &http.Transport{
		// The transport would let the dial and the handshake outlive the request.
		DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
			return r.dialChecked(ctx, address)
		},
		TLSHandshakeTimeout:    30 * time.Second,
		TLSClientConfig:        &tls.Config{RootCAs: r.cfg.Roots},
		DisableKeepAlives:      true,
		MaxResponseHeaderBytes: 16 << 10,
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("upload: %w", err)
	}
	if resp.StatusCode/100 != 2 {
		err = fmt.Errorf("upload: HTTP status %d", resp.StatusCode)
	}
	return errors.Join(err, resp.Body.Close())
}

// dialChecked connects to an address that it has checked, so a second DNS answer cannot lead it
// into a private network.
func (r *Reporter) dialChecked(ctx context.Context, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	addrs, _, err := r.cfg.DNS.Addrs(ctx, strings.ToLower(host))
	if err != nil {
		return nil, err
	}
	err = errors.New("the host has no public address")
	dialer := net.Dialer{Timeout: 10 * time.Second}
	for _, addr := range addrs {
		if !r.cfg.Forbidden(addr) {
			var conn net.Conn
			conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(addr.String(), port))
			if err == nil {
				return conn, nil
			}
		}
	}
	return nil, err
}
