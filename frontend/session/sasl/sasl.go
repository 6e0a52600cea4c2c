package sasl

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"strings"
	"unicode/utf8"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/mailstore"
)

// MaxMessage bounds one message of an exchange, decoded; its base64 line is a third
// longer. A protocol that reads lines must allow that (RFC 4954 section 4 wants 12288
// bytes at least).
const MaxMessage = 48 << 10

// maxName bounds user names and passwords, in bytes.
const maxName = 1024

// Errors of an exchange. The Authenticator may also return cluster.ErrUnavailable and
// mailstore.ErrSuspended.
var (
	// ErrCredentials means that the name or the password is wrong, without revealing
	// which.
	ErrCredentials = errors.New("authentication failed")
	// ErrMalformed means that the client's message is invalid for the mechanism.
	ErrMalformed = errors.New("malformed SASL message")
	// ErrMechanism means that there is no such mechanism here.
	ErrMechanism = errors.New("unknown SASL mechanism")
)

// Identity describes an authenticated user.
type Identity struct {
	Account mailstore.AccountID
	Group   cluster.GroupID
	Address string // the account's own
	// Credentials lists the ids of the account's credentials at login. If one
	// disappears, the password was changed.
	Credentials [][16]byte
	// App names the app password that was used, if any. Credentials has only its id then.
	App string
	// Key reads the account's mail, where that is locked with the password.
	Key *keyring.LockKey
}

// Lock returns the key of a locked account, given the ClientKey derived from its
// password (RFC 5802 section 3).
type Lock interface {
	Open(client *[32]byte) (*keyring.LockKey, error)
}

// Authenticator verifies users. It is safe for concurrent use. Its methods return
// ErrCredentials for a wrong name or password, after equal work. They return
// mailstore.ErrSuspended after a correct password, and cluster.ErrUnavailable if they
// cannot confirm a negative answer (H8).
type Authenticator interface {
	Plain(ctx context.Context, user, password string) (Identity, error)
	// Scram returns the user's verifier and the account's lock (nil if none). It returns
	// ErrCredentials if there is no verifier. The exchange then continues with a fake
	// one, derived from Identity.Address if set, to hide whether the user exists. With
	// mailstore.ErrSuspended it also returns the verifier; the client sees that error
	// only after the proof.
	Scram(ctx context.Context, user string) (*passwd.Verifier, Lock, Identity, error)
	// OffersScram reports whether SCRAM is announced.
	OffersScram() bool
}

// The mechanisms, as the protocols announce them.
const (
	Plain       = "PLAIN"
	Login       = "LOGIN"
	ScramSHA256 = "SCRAM-SHA-256"
	ScramPlus   = "SCRAM-SHA-256-PLUS"
)

// Options holds the dependencies of an exchange.
type Options struct {
	Auth Authenticator
	// Binding returns the connection's data for a channel binding type (RFC
	// 5056), see TLSBinding; nil without TLS. With it, -PLUS is offered.
	Binding func(name string) ([]byte, bool)
	// FakeSecret derives the SCRAM salts of unknown users. It must be constant and equal
	// on all nodes, because a changing salt would reveal that the user does not exist.
	FakeSecret [32]byte
}

// Mechanisms returns what can be offered, the strongest first. Many clients try only the
// strongest, and only PLAIN and LOGIN work with every password. Start also accepts the others.
func (o *Options) Mechanisms() []string {
	if !o.Auth.OffersScram() {
		return []string{Plain, Login}
	}
	if o.Binding != nil {
		return []string{ScramPlus, ScramSHA256, Plain, Login}
	}
	return []string{ScramSHA256, Plain, Login}
}

// Exchange is one authentication in progress. It is not safe for concurrent use.
type Exchange struct {
	auth Authenticator
	step step
	id   Identity
	done bool
	user string
	next secret
}

// secret is the kind of proof in the client's next message.
type secret uint8

const (
	noSecret secret = iota
	nameAndPassword
	passwordOnly
	scramProof
)

// Credentials are one attempt at a user's password.
type Credentials struct {
	User     string
	Password []byte // nil if the mechanism does not reveal it
}

// ParseCredentials returns the attempt that Next would check for msg, or false if msg cannot
// test a password. Password is a part of msg.
func (e *Exchange) ParseCredentials(msg []byte) (Credentials, bool) {
	switch {
	case msg == nil || e.next == noSecret:
		return Credentials{}, false
	case e.next == scramProof:
		return Credentials{User: e.user}, true
	case e.next == passwordOnly:
		return Credentials{e.user, msg}, true
	}
	_, rest, _ := bytes.Cut(msg, []byte{0})
	user, password, ok := bytes.Cut(rest, []byte{0})
	if ok { // otherwise the second field may be the password
		e.user = string(user)
	}
	return Credentials{e.user, password}, ok
}

// User returns the name that the client has given so far. It is not verified.
func (e *Exchange) User() string { return e.user }

// step takes one client message and returns the next challenge and step; a
// nil step ends the exchange.
type step func(ctx context.Context, e *Exchange, msg []byte) (challenge []byte, next step, err error)

// Start begins an exchange. The mechanism name is compared without case.
func (o *Options) Start(mechanism string) (*Exchange, error) {
	e := &Exchange{auth: o.Auth}
	switch strings.ToUpper(mechanism) {
	case Plain:
		e.step, e.next = stepPlain, nameAndPassword
	case Login:
		e.step = loginName
	case ScramSHA256:
		e.step = o.startSCRAM(false)
	case ScramPlus:
		if o.Binding == nil {
			return nil, ErrMechanism
		}
		e.step = o.startSCRAM(true)
	default:
		return nil, ErrMechanism
	}
	return e, nil
}

// Next takes the client's message and returns the challenge to send, or done.
// The first call may have a nil message, which stands for no initial response
// (RFC 4422 section 3); an empty one is not nil. After done or an error the
// exchange is over.
func (e *Exchange) Next(ctx context.Context, msg []byte) (challenge []byte, done bool, err error) {
	if e.step == nil || len(msg) > MaxMessage {
		e.step = nil
		return nil, false, ErrMalformed
	}
	challenge, e.step, err = e.step(ctx, e, msg)
	if err != nil {
		e.step, e.id = nil, Identity{}
		return nil, false, err
	}
	if e.step == nil {
		e.done = true
		return nil, true, nil
	}
	return challenge, false, nil
}

// Identity returns the authenticated user. ok is false until Next has reported done.
func (e *Exchange) Identity() (id Identity, ok bool) { return e.id, e.done }

// DecodeResponse decodes a client's base64. An empty response is a slice that is not nil.
func DecodeResponse(text []byte) ([]byte, error) {
	b, err := base64.StdEncoding.AppendDecode([]byte{}, text)
	if err != nil {
		return nil, ErrMalformed
	}
	return b, nil
}

// stepPlain takes authzid NUL authcid NUL password (RFC 4616 section 2).
func stepPlain(ctx context.Context, e *Exchange, msg []byte) ([]byte, step, error) {
	if msg == nil {
		return []byte{}, stepPlain, nil
	}
	fields := bytes.Split(msg, []byte{0})
	if len(fields) != 3 {
		return nil, nil, ErrMalformed
	}
	actAs, user, password := fields[0], fields[1], fields[2]
	if len(user) == 0 || len(password) == 0 {
		return nil, nil, ErrMalformed
	}
	// Acting as another user is not supported.
	if len(actAs) != 0 && !bytes.Equal(actAs, user) {
		return nil, nil, ErrCredentials
	}
	return nil, nil, e.checkPassword(ctx, user, password)
}

func (e *Exchange) checkPassword(ctx context.Context, user, password []byte) (err error) {
	if len(user) > maxName || len(password) > maxName || !utf8.Valid(user) {
		return ErrCredentials
	}
	e.id, err = e.auth.Plain(ctx, string(user), string(password))
	return err
}

// loginName asks for the name, and for the password after that. Clients
// compare the prompts.
func loginName(_ context.Context, e *Exchange, msg []byte) ([]byte, step, error) {
	if msg == nil {
		return []byte("Username:"), loginName, nil
	}
	if len(msg) == 0 {
		return nil, nil, ErrMalformed
	}
	user := bytes.Clone(msg)
	e.user, e.next = string(user), passwordOnly
	return []byte("Password:"), func(ctx context.Context, e *Exchange, msg []byte) ([]byte, step, error) {
		if len(msg) == 0 || bytes.IndexByte(msg, 0) >= 0 || bytes.IndexByte(user, 0) >= 0 {
			return nil, nil, ErrMalformed
		}
		return nil, nil, e.checkPassword(ctx, user, msg)
	}, nil
}
