package escrow

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

const (
	guestName = "altmail escrow"
	askTime   = 5 * time.Second // for one member
	maxAnswer = 4 << 10
)

// Dial connects to a member as a guest. transport.DialGuest is one.
type Dial func(ctx context.Context, addr, proto string, fingerprint [32]byte, cert *tls.Certificate) (net.Conn, error)

// Ask asks the members of a receipt, one after the other, for the node's unlock
// key. The error says what each answered.
func (r *Receipt) Ask(ctx context.Context, dial Dial) (key [keyring.KeySize]byte, err error) {
	if len(r.Nodes) == 0 {
		return key, errors.New("no other node is known to hold the unlock key; use altmail key unlock")
	}
	var errs []error
	for _, addr := range r.Nodes {
		key, err = r.requestKey(ctx, dial, addr)
		if err == nil {
			return key, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", addr, err))
	}
	return key, fmt.Errorf("no member gave the unlock key: %w", errors.Join(errs...))
}

func (r *Receipt) requestKey(ctx context.Context, dial Dial, addr string) (key [keyring.KeySize]byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	ca, err := r.Fingerprint()
	if err != nil {
		return key, err
	}
	cert, err := pki.GuestCertificate(r.Key, guestName, time.Now())
	if err != nil {
		return key, err
	}
	conn, err := dial(ctx, addr, Proto, ca, cert)
	if err != nil {
		return key, err
	}
	defer conn.Close()
	if d, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(d); err != nil {
			return key, err
		}
	}
	b, err := io.ReadAll(io.LimitReader(conn, maxAnswer))
	defer clear(b)
	if err != nil {
		return key, err
	}
	var a answer
	if err := json.Unmarshal(b, &a); err != nil {
		return key, errors.New("invalid reply")
	}
	defer clear(a.Key)
	if a.Refused != "" {
		return key, fmt.Errorf("refused: %s", a.Refused)
	}
	if len(a.Key) != keyring.KeySize {
		return key, fmt.Errorf("the reply has a key of the wrong size (%d bytes)", len(a.Key))
	}
	return [keyring.KeySize]byte(a.Key), nil
}
