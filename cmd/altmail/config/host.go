package config

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
)

// Listener is an address that a node listens on, and the key that sets it.
type Listener struct{ Key, Addr string }

// Listeners returns all addresses of the node except the admin socket.
func (c *Config) Listeners() []Listener {
	var out []Listener
	add := func(key string, addrs ...string) {
		for _, a := range addrs {
			out = append(out, Listener{key, a})
		}
	}
	add("cluster.listen", c.Cluster.Listen)
	add("smtp.listen", c.SMTP.Listen...)
	add("submission.listen", c.Submission.Listen...)
	add("submissions.listen", c.Submissions.Listen...)
	add("lmtp.listen", c.LMTP.Listen...)
	add("imap.listen", c.IMAP.Listen...)
	add("imaps.listen", c.IMAPS.Listen...)
	add("pop3.listen", c.POP3.Listen...)
	add("pop3s.listen", c.POP3S.Listen...)
	add("managesieve.listen", c.ManageSieve.Listen...)
	add("web.listen", c.Web.Listen...)
	add("web.plain", c.Web.Plain...)
	if c.Admin.HTTP != "" {
		add("admin.http", c.Admin.HTTP)
	}
	return out
}

// Load reads the certificate and its key.
func (t TLS) Load() (*tls.Certificate, error) {
	c, err := tls.LoadX509KeyPair(t.CertFile, t.KeyFile)
	if _, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, fmt.Errorf("tls: %w", err)
	}
	if err != nil {
		return nil, fmt.Errorf("tls.cert_file and tls.key_file are invalid or do not belong together (%w)", err)
	}
	return &c, nil
}
