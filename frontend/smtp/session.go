package smtp

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	gosasl "github.com/emersion/go-sasl"
	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// maxAuthFail is how many wrong logins a connection gets.
const maxAuthFail = 3

// sizeTolerance is by how much SIZE may exceed the real size. It is an estimate (RFC
// 1870 section 5), and Exim adds up to 1,023 bytes.
const sizeTolerance = 4 << 10

// session is a client's state from EHLO on. With BDAT, Data runs concurrently with
// commands, so mu guards the transaction.
type session struct {
	srv  *Server
	link *link
	conn *gosmtp.Conn
	opts *sasl.Options // this connection's; nil without AUTH

	user *sasl.Identity // the authenticated user

	limitLogged bool // a rate limit is logged once per session

	mu sync.Mutex
	tx *transaction
}

// transaction is one MAIL with its RCPTs.
type transaction struct {
	cfg  *Config // as it was at MAIL
	from string  // as for Return-Path, quoted where needed
	utf8 bool
	size int64
	to   []rcpt

	// For group addresses.
	continued int // the recipients that have continues set
	skipped   []skippedMember
	postponed map[mailstore.AccountID]bool // the accounts of deferred RCPTs; true if one named a group

	marked   bool // unauthenticated, with a local From
	impostor bool // its author may be forged, so it is not sent on
	hops     int  // Received fields

	isFromQueue bool   // see Server.Inject
	digest      string // see delivery.Message

	auth        mailauth.Result // zero unless the message was checked
	quarantined bool            // stored as junk
	filtered    []byte          // header fields from the junk filters
	vouched     bool            // it comes from a trusted forwarder
	// unconfirmed is the check of a message that may be sent on and whose client is trusted
	// only by default, or nil.
	unconfirmed  *mailauth.Result
	receivedBody []byte // see mailauth.Envelope
	removed      []byte // see forwardedMessage
	forward      *forwardedMessage

	// For mail that leaves the cluster.
	ret, envID string // RFC 3461
	requireTLS bool   // RFC 8689
	synced     bool   // the directory was current at some RCPT
	facts      *sign.Facts
	queued     *commit.Queued

	// For the trace: two fields of the header, and the junk filter's refusal.
	author, messageID, verdict string

	diverted      bool // some local recipients may get the message through the queue
	outsideAuthor bool // a user passes on a message from another provider's address
}

// rcpt is one accepted RCPT, or one member of its group address.
type rcpt struct {
	key     string // as the engine names it in StatusCollector
	address string // as given, for Delivered-To
	Recipient

	outside    bool         // it goes to relay or through the queue, as a rule to another provider
	relay      *queue.Route // the other server of a domain that is partly here, or nil
	original   string       // ORCPT
	notify     []string     // NOTIFY
	owner      *lookup.Account
	loopMark   string
	forwards   []string      // the addresses that get a copy
	byOperator bool          // the operator chose forwards
	ownTargets int           // of all the account's addresses
	prepaid    time.Duration // for the account's script

	returnPath string // the envelope sender of these copies

	returned bool // the address is the return path of a forwarded message
	// probe is set for a return path and a sender that is not null. Servers verify envelope
	// senders that way, so RCPT succeeds. No message is accepted, and Recipient is zero.
	probe bool
	junk  junk.Reason // why the message is junk for this recipient, or ""

	notForwarded string // the reason, for the trace

	isMember  bool // address is that of a group
	continues bool // it belongs to the same RCPT as the recipient before it
}

func (s *Server) newSession(c *gosmtp.Conn) (gosmtp.Session, error) {
	s.refreshDirectory()
	v, ok := c.Conn().(*view)
	if !ok {
		return nil, errLocal
	}
	ses := &session{srv: s, link: v.l, conn: c}
	if s.config().Role == Submission && (v.l.isSecure() || s.config().InsecureAuth) {
		// No channel binding: see docs/design/receiving.md.
		ses.opts = s.config().Auth
	}
	return ses, nil
}

// Reset forgets the transaction, not the login.
func (s *session) Reset() {
	s.link.receiving.Store(false)
	s.mu.Lock()
	s.tx = nil
	s.mu.Unlock()
}

// Logout ends the session.
func (s *session) Logout() error {
	s.Reset()
	return nil
}

// AuthMechanisms is announced in the reply to EHLO.
func (s *session) AuthMechanisms() []string {
	if s.opts == nil {
		return nil
	}
	return s.opts.Mechanisms()
}

// Auth begins an authentication.
func (s *session) Auth(mech string) (gosasl.Server, error) {
	s.mu.Lock()
	busy := s.tx != nil
	s.mu.Unlock()
	switch {
	case s.srv.config().Role != Submission:
		return nil, gosmtp.ErrAuthUnsupported
	case busy:
		return nil, errAuthInTx // RFC 4954 section 4
	case s.opts == nil:
		return nil, errAuthPlain
	}
	x, err := s.opts.Start(mech)
	if err != nil {
		return nil, authReply(err)
	}
	return &authentication{s, x}, nil
}

type authentication struct {
	s *session
	x *sasl.Exchange
}

func (a *authentication) Next(response []byte) ([]byte, bool, error) {
	challenge, done, err := a.stepExchange(response)
	if err != nil {
		r := authReply(err)
		if r == errBadAuth || r == errDisabled {
			a.s.srv.stats.authFailed.Add(1)
			a.s.link.authFail++
			if a.s.link.authFail >= maxAuthFail {
				// The engine's own reply is dropped behind this one.
				a.s.link.bye(421, "4.7.0 too many failed logins")
			}
		}
		return nil, false, a.s.addHelp(r, err)
	}
	if done {
		id, ok := a.x.Identity()
		if !ok {
			return nil, false, errAuthOut
		}
		a.s.user = &id
		a.s.link.admitted.RecordLogin()
		a.s.srv.stats.authOK.Add(1)
	}
	return challenge, done, nil
}

// stepExchange passes a client message to the exchange, through the throttle if the
// message tests a password.
func (a *authentication) stepExchange(response []byte) (challenge []byte, done bool, err error) {
	srv := a.s.srv
	remote := srv.config().Servers.FindRemote(a.s.link.remote, netip.Addr{})
	ctx, stop := a.s.link.admitted.WatchLogin(srv.ctx)
	defer stop()
	check := func(rank auth.Rank) (id sasl.Identity, err error) {
		challenge, done, err = a.x.Next(auth.WithRank(auth.WithProtocol(ctx, "submission"), rank), response)
		id, _ = a.x.Identity()
		return id, err
	}
	if credentials, ok := a.x.ParseCredentials(response); ok && srv.config().Throttle != nil {
		err = srv.config().Throttle.Try(ctx, remote, credentials, check)
	} else {
		_, err = check(auth.Known)
	}
	id, loggedIn := a.x.Identity()
	if loggedIn && !srv.countAgainstAccount(a.s.link, id.Account) {
		err = mailstore.ErrLimit
	}
	if done || err != nil {
		srv.config().Logins.Add("submission", remote, id, err)
		auth.LogLogin(srv.config().MailLog, "submission", remote, a.x.User(), id, err)
	}
	return challenge, done, err
}

// Mail begins a transaction.
func (s *session) Mail(from string, opts *gosmtp.MailOptions) error {
	err := s.startTransaction(from, opts)
	if err != nil {
		s.logRefused("", from, "", err)
		s.traceRefusal(&transaction{from: from}, "", "", err)
	}
	return s.explainRefusal(err)
}

func (s *session) startTransaction(from string, opts *gosmtp.MailOptions) error {
	s.mu.Lock()
	nested := s.tx != nil
	s.mu.Unlock()
	cfg := s.srv.config()
	switch {
	case nested:
		return errNested // RFC 5321 section 4.1.4
	case cfg.Role == Submission && s.user == nil:
		return errAuthFirst
	case opts.Size > cfg.MaxMessage+sizeTolerance:
		return errTooBig // RFC 1870 section 6.1
	case opts.RequireTLS && !s.link.isSecure():
		return errRequireTLS
	case len(opts.EnvelopeID) > maxORCPT:
		return errParameter
	}
	from, answer := s.completeSender(from)
	if answer != nil {
		return answer
	}
	tx := &transaction{
		cfg:        cfg,
		utf8:       opts.UTF8,
		size:       opts.Size,
		ret:        string(opts.Return),
		envID:      opts.EnvelopeID,
		requireTLS: opts.RequireTLS,
	}
	if from != "" {
		local, domain, ok := cleanPath(from, opts.UTF8)
		if !ok {
			if _, _, ok := cleanPath(from, true); ok {
				return errNeedUTF8
			}
			return errSender
		}
		tx.from = address.Quote(local, domain)
	}
	if cfg.Role == Submission {
		if err := s.maySend(from); err != nil {
			return err
		}
	}
	s.mu.Lock()
	s.tx = tx
	s.mu.Unlock()
	return nil
}

// checkLogin returns errRevoked if the session has a login that is no longer valid.
func (s *session) checkLogin() *gosmtp.SMTPError {
	cfg := s.srv.config()
	if s.user == nil || cfg.StillValid == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	isValid, err := cfg.StillValid(ctx, *s.user)
	if err != nil {
		return routeReply(cfg.Role, err)
	}
	if !isValid {
		return errRevoked
	}
	return nil
}

// maySend returns an error if the authenticated user may not send as from, which is ""
// for the null sender.
func (s *session) maySend(from string) error {
	answer := s.checkLogin()
	if answer == errRevoked {
		// A session allows only one AUTH (RFC 4954 section 4), so close it.
		s.link.bye(421, "4.7.0 "+errRevoked.Message)
	}
	if answer != nil {
		return answer
	}
	cfg := s.srv.config()
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	if from == "" {
		from = s.user.Address // may this account send at all?
	}
	own, err := cfg.Directory.Owns(ctx, s.user.Account, from)
	if err != nil {
		return routeReply(cfg.Role, err)
	}
	if !own {
		return errNotOwn
	}
	return nil
}

// Rcpt adds a recipient.
func (s *session) Rcpt(to string, opts *gosmtp.RcptOptions) error {
	s.mu.Lock()
	tx := s.tx
	s.mu.Unlock()
	if tx == nil {
		return errSequence
	}
	to = s.completeRecipient(to)
	if err := s.applyRateLimits(); err != nil {
		if !s.limitLogged {
			s.limitLogged = true
			s.logRefused("", tx.from, to, err)
		}
		s.traceRefusal(tx, "", to, err)
		return err
	}
	if err := s.addRecipient(tx, to, opts); err != nil {
		return s.refuseRecipient(tx, to, err)
	}
	s.srv.config().limiter.countRecipient(s.link.origin, time.Now())
	return nil
}

// refuseRecipient records the refusal of a recipient and returns the reply.
func (s *session) refuseRecipient(tx *transaction, to string, err error) error {
	s.logRefused("", tx.from, to, err)
	s.traceRefusal(tx, "", to, err)
	switch err {
	case errUnknown, errClosed, errRelay, errMayBeAway:
		s.srv.config().limiter.countUnknown(s.link.origin, time.Now())
	case errNoRelay:
		return newReply(550, 5, 7, 1, errNoRelay.Message+": nothing was sent to "+to)
	}
	return err
}

func (s *session) addRecipient(tx *transaction, to string, opts *gosmtp.RcptOptions) error {
	cfg := tx.cfg
	if len(tx.to)-tx.continued >= cfg.MaxRecipients {
		return errTooMany
	}
	local, domain, ok := cleanPath(to, tx.utf8)
	if !ok {
		if _, _, ok := cleanPath(to, true); ok {
			return errNeedUTF8
		}
		return errRecipient
	}
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	r := rcpt{key: to, address: address.Quote(local, domain), original: opts.OriginalRecipient}
	if len(r.original) > maxORCPT {
		return errParameter
	}
	for _, n := range opts.Notify {
		r.notify = append(r.notify, string(n))
	}
	if err := s.resolveRecipient(ctx, tx, &r, local, domain); err != nil {
		s.srv.stats.refused.Add(1)
		answer := routeReply(cfg.Role, err)
		if errors.Is(err, context.DeadlineExceeded) {
			answer = errQuorum
		}
		if answer == errLocal {
			cfg.Log.Error("smtp: could not look up a recipient", "err", err)
		}
		return answer
	}
	if r.Members == nil { // otherwise addMembers has added them
		tx.to = append(tx.to, r)
	}
	return nil
}

// resolveRecipient finds out where a recipient's mail goes, and whether it can be taken now.
func (s *session) resolveRecipient(ctx context.Context, tx *transaction, r *rcpt, local, domain string) error {
	if err := s.routeOutside(ctx, tx, r, local, domain); err != nil || r.outside {
		return err
	}
	err := s.routeRecipient(ctx, tx, r, local, domain)
	if errors.Is(err, mailstore.ErrNoAddress) {
		// The lookup has caught up, and may have learnt that the domain is no longer here.
		if err := s.routeOutside(ctx, tx, r, local, domain); err != nil || r.outside {
			return err
		}
	}
	if err != nil {
		return tx.deferIfElsewhere(r.address, err)
	}
	if len(tx.to) > 0 && r.probe != tx.to[0].probe {
		return errProbeApart // one reply to the message could not serve both
	}
	if r.probe {
		return nil
	}
	if r.Members != nil {
		return s.addMembers(ctx, tx, r)
	}
	if err := s.admitAccount(ctx, tx, r); err != nil {
		tx.recordPostponed(r.Account, false)
		return err
	}
	return nil
}

// admitAccount defers a local recipient for which this node has no disk space or no time.
func (s *session) admitAccount(ctx context.Context, tx *transaction, r *rcpt) error {
	if err := tx.cfg.Deliverer.CheckReserve(ctx, r.Group, r.Account); err != nil {
		return err
	}
	return s.admitDelivery(tx, r)
}
