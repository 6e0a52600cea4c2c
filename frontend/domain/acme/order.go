package acme

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	wire "github.com/mholt/acmez/v3/acme"
)

const (
	// orderTime bounds a whole order, and proofTime the wait for the authority's check. Some
	// authorities leave an unreachable name pending for ever.
	orderTime = 3 * time.Minute
	proofTime = time.Minute
	// maxResponse and maxChain bound what an authority can make a node hold, in bytes.
	maxResponse = 1 << 20
	maxChain    = 64 << 10
)

// newClient returns a client of the authority at a directory URL.
func (m *Manager) newClient(directory string) *wire.Client {
	return &wire.Client{
		Directory:   directory,
		UserAgent:   "altmail",
		PollTimeout: proofTime,
		HTTPClient:  &http.Client{Transport: transport{m}, Timeout: 30 * time.Second},
	}
}

// transport bounds responses and notes Retry-After, which acmez drops from a 429.
type transport struct{ m *Manager }

// retryAfterKey is the context key of a *time.Time that receives the Retry-After of an error.
type retryAfterKey struct{}

// RoundTrip implements http.RoundTripper.
func (t transport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Scheme != "https" {
		return nil, errors.New("the authority refers to a URL without https")
	}
	roots, err := t.m.cfg.Roots()
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Transport{
		DialContext:            t.m.cfg.Dial,
		TLSClientConfig:        &tls.Config{RootCAs: roots},
		TLSHandshakeTimeout:    30 * time.Second,
		DisableKeepAlives:      true,
		MaxResponseHeaderBytes: maxResponse,
	}).RoundTrip(req)
	if err != nil {
		return nil, err
	}
	resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponse)
	if at, ok := req.Context().Value(retryAfterKey{}).(*time.Time); ok && resp.StatusCode >= 400 {
		if when, ok := parseRetryAfter(resp.Header.Get("Retry-After")); ok {
			*at = when
		}
	}
	return resp, nil
}

// parseRetryAfter reads a number of seconds or a date (RFC 9110 section 10.2.3).
func parseRetryAfter(value string) (time.Time, bool) {
	if seconds, err := strconv.ParseUint(value, 10, 31); err == nil {
		return time.Now().Add(time.Duration(seconds) * time.Second), true
	}
	date, err := http.ParseTime(value)
	return date, err == nil
}

// isProblem reports whether the authority answered with one of the given problem types.
func isProblem(err error, types ...string) bool {
	p, ok := errors.AsType[wire.Problem](err)
	return ok && slices.Contains(types, p.Type)
}

// isRefusal reports whether the authority refused a request for its content.
func isRefusal(err error) bool {
	p, ok := errors.AsType[wire.Problem](err)
	return ok && p.Status/100 == 4 && p.Status != http.StatusTooManyRequests
}

// proofError is a failed validation, which authorities count strictly.
type proofError struct {
	challenge string
	cause     error
}

func (e *proofError) Error() string { return e.challenge + ": " + e.cause.Error() }

// openAccount returns the account of the leader's key, which it registers if necessary.
func (l *leader) openAccount(ctx context.Context) (wire.Account, error) {
	if a := l.account.Load(); a != nil {
		return *a, nil
	}
	got, err, _ := l.registering.Do("", func() (any, error) { return l.registerAccount(ctx) })
	return got.(wire.Account), err
}

// registerAccount finds or creates the account at the authority, and updates its contact.
func (l *leader) registerAccount(ctx context.Context) (wire.Account, error) {
	want := wire.Account{PrivateKey: l.accountKey.signer, TermsOfServiceAgreed: true}
	if l.settings.Contact != "" {
		want.Contact = []string{"mailto:" + l.settings.Contact}
	}
	a, err := l.client.NewAccount(ctx, want)
	if isProblem(err, wire.ProblemTypeInvalidContact, wire.ProblemTypeUnsupportedContact) {
		l.cfg.Log.Warn("the certificate authority refuses provider.contact; registering without it", "err", err)
		want.Contact = nil
		a, err = l.client.NewAccount(ctx, want)
	}
	if isProblem(err, wire.ProblemTypeUnauthorized) && strings.Contains(err.Error(), "deactivated") {
		err = errors.Join(err, l.abandonKeys(ctx))
	}
	if err != nil {
		return wire.Account{}, fmt.Errorf("register the account: %w", err)
	}
	if want.Contact != nil && len(a.Contact) > 0 && !slices.Equal(a.Contact, want.Contact) {
		update := wire.Account{PrivateKey: a.PrivateKey, Location: a.Location, Contact: want.Contact}
		if _, err := l.client.UpdateAccount(ctx, update); err != nil {
			l.cfg.Log.Warn("could not give the certificate authority the new provider.contact", "err", err)
		}
	}
	l.account.Store(&a)
	return a, nil
}

// attempt is one order for one name.
type attempt struct {
	*leader
	record     nameRecord
	challenges []string // the types that the nodes answer, the preferred one first
	acct       wire.Account
	open       openOrder
	spent      bool // the open order cannot give a usable certificate
}

// obtainCertificate finishes the name's open order or a new one, and returns the certificate with its
// time of renewal.
func (a *attempt) obtainCertificate(ctx context.Context) (cert issued, renewAt time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, orderTime)
	defer cancel()
	a.acct, err = a.openAccount(ctx)
	if err != nil {
		return issued{}, time.Time{}, err
	}
	order, err := a.openOrder(ctx)
	if err != nil {
		return issued{}, time.Time{}, err
	}
	if order.Status == wire.StatusPending || order.Status == wire.StatusInvalid {
		for _, url := range order.Authorizations {
			if err := a.proveName(ctx, url); err != nil {
				return issued{}, time.Time{}, err
			}
		}
	}
	order, err = a.finishOrder(ctx, order)
	if err != nil {
		return issued{}, time.Time{}, err
	}
	chains, err := a.client.GetCertificateChain(ctx, a.acct, order.Certificate)
	if err != nil {
		return issued{}, time.Time{}, err
	}
	cert, err = parseChain(chains[0].ChainPEM, a.record.Name, a.key.digest, time.Now())
	if err != nil {
		a.spent = true
		return issued{}, time.Time{}, err
	}
	cert.Directory = a.settings.Directory
	return cert, chooseRenewal(cert, chains[0].RenewalInfo), nil
}

// chooseRenewal returns the time at which two thirds of the lifetime have passed, or an earlier
// one that the authority suggests (RFC 9773). A suggestion cannot cause a loop of orders.
func chooseRenewal(cert issued, info *wire.RenewalInfo) time.Time {
	life := cert.Expires.Sub(cert.Obtained)
	wait := life / 3 * 2
	if info != nil && info.HasWindow() {
		shortest := min(life/3, time.Hour)
		suggested := max(info.SelectedTime.Sub(cert.Obtained), shortest)
		wait = min(wait, suggested)
	}
	return cert.Obtained.Add(wait)
}

// openOrder resumes the stored order, or places and stores a new one.
func (a *attempt) openOrder(ctx context.Context) (wire.Order, error) {
	name := a.record.Name
	orders, err := a.readOrders()
	if err != nil {
		return wire.Order{}, err
	}
	a.open = orders[name]
	if a.open.Directory == a.settings.Directory {
		order, err := a.client.GetOrder(ctx, a.acct, wire.Order{Location: a.open.URL})
		if !isRefusal(err) { // it may have expired, or belong to a former account
			a.cfg.Log.Info("resuming the order of a certificate", "name", name)
			return order, err
		}
	}
	dir, err := a.client.GetDirectory(ctx)
	if err != nil {
		return wire.Order{}, err
	}
	want := wire.Order{Identifiers: []wire.Identifier{{Type: "dns", Value: name}}}
	if dir.Meta != nil {
		// Other profiles of Let's Encrypt omit the common name, which some clients need.
		if _, ok := dir.Meta.Profiles["classic"]; ok {
			want.Profile = "classic"
		}
	}
	if old := a.record.Current; dir.RenewalInfo != "" && old.Directory == a.settings.Directory {
		leaf, err := x509.ParseCertificate(old.Chain[0])
		if err != nil {
			return wire.Order{}, err
		}
		want.Replaces, err = wire.ARIUniqueIdentifier(leaf)
		if err != nil {
			return wire.Order{}, err
		}
	}
	order, err := a.client.NewOrder(ctx, a.acct, want)
	_, answered := errors.AsType[wire.Problem](err)
	if want.Replaces != "" && answered && !isProblem(err, wire.ProblemTypeRateLimited) {
		want.Replaces = "" // the certificate may be of another account, or replaced already
		order, err = a.client.NewOrder(ctx, a.acct, want)
	}
	if err != nil {
		return order, err
	}
	a.open = openOrder{Directory: a.settings.Directory, URL: order.Location}
	return order, a.putOrder(ctx, name, a.open)
}

// proveName answers a challenge of an authorization, unless that is valid already.
func (a *attempt) proveName(ctx context.Context, url string) error {
	authz, err := a.client.GetAuthorization(ctx, a.acct, url)
	if err != nil {
		return err
	}
	switch authz.Status {
	case wire.StatusValid:
		return nil
	case wire.StatusPending:
		if err := a.beginChallenge(ctx, authz); err != nil {
			return err
		}
	}
	authz, err = a.client.PollAuthorization(ctx, a.acct, authz)
	if err == nil {
		return nil
	}
	a.spent = true
	for _, c := range authz.Challenges {
		if c.Error != nil {
			reason := cmp.Or(c.Error.Detail, c.Error.Type)
			return &proofError{c.Type, errors.New(reason)}
		}
	}
	return &proofError{cmp.Or(a.open.Challenge, a.challenges[0]), err}
}

// beginChallenge gives all nodes the answer to a challenge, and asks the authority to check it.
func (a *attempt) beginChallenge(ctx context.Context, authz wire.Authorization) error {
	challenge := a.chooseChallenge(authz.Challenges)
	if challenge.Type == "" || len(challenge.KeyAuthorization) > 1024 {
		return fmt.Errorf("the authority offers no usable challenge of the types %v; set both web.listen and web.plain",
			a.challenges)
	}
	a.open.Challenge = challenge.Type
	a.open.Token = challenge.Token
	a.open.Answer = challenge.KeyAuthorization
	if err := a.putOrder(ctx, a.record.Name, a.open); err != nil {
		return err
	}
	if challenge.Status != wire.StatusPending {
		return nil
	}
	_, err := a.client.InitiateChallenge(ctx, a.acct, challenge)
	if isProblem(err, wire.ProblemTypeMalformed) {
		return nil // the former leader may have begun it, which the poll will show
	}
	return err
}

// chooseChallenge prefers the type that the open order has begun. It returns zero if none fits.
func (a *attempt) chooseChallenge(offered []wire.Challenge) wire.Challenge {
	for _, kind := range append([]string{a.open.Challenge}, a.challenges...) {
		for _, c := range offered {
			if c.Type == kind {
				return c
			}
		}
	}
	return wire.Challenge{}
}

// finishOrder sends the certificate request if that is still to do, and waits for the certificate.
func (a *attempt) finishOrder(ctx context.Context, order wire.Order) (_ wire.Order, err error) {
	for {
		order, err = a.client.GetOrder(ctx, a.acct, order)
		if err != nil {
			return wire.Order{}, err
		}
		switch order.Status {
		case wire.StatusValid:
			return order, nil
		case wire.StatusReady:
			request := &x509.CertificateRequest{DNSNames: []string{a.record.Name}}
			if len(a.record.Name) <= 64 { // RFC 5280 appendix A.1
				request.Subject.CommonName = a.record.Name
			}
			csr, err := x509.CreateCertificateRequest(rand.Reader, request, a.key.signer)
			if err != nil {
				return order, err
			}
			return a.client.FinalizeOrder(ctx, a.acct, order, csr)
		case wire.StatusPending, wire.StatusProcessing:
			select {
			case <-ctx.Done():
				return order, fmt.Errorf("the order stays %s: %w", order.Status, ctx.Err())
			case <-time.After(time.Second):
			}
		default:
			a.spent = true
			return order, fmt.Errorf("the order is %s: %v", order.Status, order.Error)
		}
	}
}

// parseChain decodes the authority's answer and checks that it can be served under name with
// the key of a digest.
func parseChain(text []byte, name string, key []byte, now time.Time) (issued, error) {
	cert := issued{Key: key, Obtained: now.UTC()}
	if len(text) > maxChain {
		return issued{}, errors.New("the authority's certificate chain is too long")
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		cert.Chain = append(cert.Chain, block.Bytes)
	}
	if len(cert.Chain) == 0 {
		return issued{}, errors.New("the authority sent no certificate")
	}
	leaf, err := x509.ParseCertificate(cert.Chain[0])
	if err != nil {
		return issued{}, err
	}
	if digest := sha256.Sum256(leaf.RawSubjectPublicKeyInfo); !bytes.Equal(digest[:], key) {
		return issued{}, errors.New("the authority's certificate is for another key")
	}
	cert.Expires = leaf.NotAfter
	if !now.Before(cert.Expires) {
		return issued{}, errors.New("the authority's certificate has expired; check this node's clock")
	}
	return cert, leaf.VerifyHostname(name)
}
