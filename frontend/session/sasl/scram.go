package sasl

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
)

// scramExchange is the state of one SCRAM-SHA-256 exchange (RFC 7677).
type scramExchange struct {
	auth   Authenticator
	server *passwd.ScramServer

	// findVerifier sets these fields.
	id        Identity
	lock      Lock
	suspended error
}

// startSCRAM returns the first step of a SCRAM exchange.
func (o *Options) startSCRAM(plus bool) step {
	s := &scramExchange{auth: o.Auth}
	s.server = passwd.NewScramServer(passwd.ScramConfig{
		Lookup:      s.findVerifier,
		Canonical:   func(user string) string { return cmp.Or(s.id.Address, strings.ToLower(user)) },
		FakeSecret:  o.FakeSecret,
		Plus:        plus,
		PlusOffered: o.Binding != nil && (plus || o.Auth.OffersScram()),
		Binding:     o.Binding,
	})
	return s.handleMessage
}

// findVerifier implements passwd.ScramConfig.Lookup.
func (s *scramExchange) findVerifier(ctx context.Context, user string) (v *passwd.Verifier, err error) {
	v, s.lock, s.id, err = s.auth.Scram(ctx, user)
	if errors.Is(err, ErrCredentials) {
		return nil, passwd.ErrUnknownUser
	}
	if v != nil && errors.Is(err, mailstore.ErrSuspended) {
		// Reveal the suspension only to a client that knows the password.
		s.suspended = err
		return v, nil
	}
	return v, err
}

// handleMessage is the step for the client's first and final messages.
func (s *scramExchange) handleMessage(ctx context.Context, e *Exchange, msg []byte) ([]byte, step, error) {
	if msg == nil {
		return []byte{}, s.handleMessage, nil
	}
	out, done, err := s.server.Next(ctx, msg)
	e.user = s.server.Name()
	e.next = noSecret
	switch {
	case errors.Is(err, passwd.ErrProtocol):
		return nil, nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	case errors.Is(err, passwd.ErrBadCredentials), errors.Is(err, passwd.ErrBinding):
		return nil, nil, fmt.Errorf("%w: %w", ErrCredentials, err)
	case err != nil:
		return nil, nil, err
	case !done:
		e.next = scramProof
		return out, s.handleMessage, nil
	}

	// Acting as another user is not supported (RFC 5802 section 5.1, "a=").
	if actAs := s.server.AuthzID(); actAs != "" && actAs != s.server.Name() {
		return nil, nil, ErrCredentials
	}
	if s.suspended != nil {
		return nil, nil, s.suspended
	}
	if s.lock != nil {
		client := s.server.ClientKey()
		s.id.Key, err = s.lock.Open(&client)
		clear(client[:])
		if err != nil {
			return nil, nil, err
		}
	}
	return out, s.finishExchange, nil
}

// finishExchange takes the client's answer to the server's final message. That message is
// sent as a challenge, because neither SMTP nor IMAP carries additional data with success
// (RFC 4422 section 3). The answer should be empty, but Roundcube's Net_SMTP 1.12 sends NOOP. Both
// sides have given their proofs by then, so it is ignored.
func (s *scramExchange) finishExchange(_ context.Context, e *Exchange, _ []byte) ([]byte, step, error) {
	e.id = s.id
	return nil, nil, nil
}

// TLSBinding returns the channel bindings of a TLS connection: tls-exporter
// (RFC 9266), and tls-server-end-point (RFC 5929 section 4) if the certificate
// that was served is given.
func TLSBinding(state tls.ConnectionState, served *x509.Certificate) func(name string) ([]byte, bool) {
	return func(name string) ([]byte, bool) {
		switch {
		case name == "tls-exporter" && state.Version >= tls.VersionTLS13:
			b, err := state.ExportKeyingMaterial("EXPORTER-Channel-Binding", []byte{}, 32)
			return b, err == nil
		case name == "tls-server-end-point" && served != nil:
			switch served.SignatureAlgorithm {
			case x509.SHA384WithRSA, x509.SHA384WithRSAPSS, x509.ECDSAWithSHA384:
				h := sha512.Sum384(served.Raw)
				return h[:], true
			case x509.SHA512WithRSA, x509.SHA512WithRSAPSS, x509.ECDSAWithSHA512:
				h := sha512.Sum512(served.Raw)
				return h[:], true
			case x509.PureEd25519, x509.UnknownSignatureAlgorithm:
				return nil, false // undefined without a single hash function
			}
			h := sha256.Sum256(served.Raw)
			return h[:], true
		}
		return nil, false
	}
}
