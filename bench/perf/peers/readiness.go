package peers

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/load"
)

func port(addr string) string {
	_, p, _ := net.SplitHostPort(addr)
	return p
}

// writeKey writes a private key as PKCS #8.
func writeKey(path string, k *ecdsa.PrivateKey) error {
	der, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		return err
	}
	return os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600)
}

// waitLogins waits until the server accepts deliveries and every account can log in
// and select INBOX, which also makes Dovecot create it. It checks every
// address. running returns an error if the server has exited.
func waitLogins(ctx context.Context, t *load.Target, running func() error) error {
	ctx, cancel := context.WithTimeout(ctx, 60*time.Second)
	defer cancel()
	for _, addr := range t.Delivery.Addrs {
		if err := waitFor(ctx, running, func() error { return probeDelivery(ctx, addr, t.Delivery.Proto) }); err != nil {
			return fmt.Errorf("%s: delivery at %s: %w", t.Name, addr, err)
		}
	}
	for _, addr := range t.IMAP.Addrs {
		for i, a := range t.Accounts {
			if i > 0 && addr != t.IMAP.Addrs[0] {
				break // one login shows that a further node serves
			}
			if err := waitFor(ctx, running, func() error { return probeLogin(addr, a) }); err != nil {
				return fmt.Errorf("%s: login at %s: %w", t.Name, addr, err)
			}
		}
	}
	return nil
}

func waitFor(ctx context.Context, running func() error, try func() error) error {
	var last error
	err := process.Poll(ctx, 20*time.Millisecond, func() (bool, error) {
		if err := running(); err != nil {
			return false, err
		}
		last = try()
		return last == nil, nil
	})
	if errors.Is(err, ctx.Err()) && last != nil {
		return fmt.Errorf("%w: %w", err, last)
	}
	return err
}

// prober opens the connections that check whether a server is ready.
var prober = client.Dialer{Timeout: 10 * time.Second}

// probeDelivery checks that an SMTP or LMTP server answers.
func probeDelivery(ctx context.Context, addr string, proto load.Proto) error {
	c, err := prober.SMTP(ctx, addr, "localhost", proto == load.LMTP)
	if err != nil {
		return err
	}
	c.Quit()
	return nil
}

// probeLogin checks that an account can log in and select INBOX.
func probeLogin(addr string, a load.Account) error {
	c, err := client.DialIMAP(addr, cmp.Or(a.User, a.Address), a.Password, prober.Timeout)
	if err != nil {
		return err
	}
	_, err = c.Do("SELECT INBOX")
	return errors.Join(err, c.Logout())
}
