package sendmail

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/mail"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// A local user may write to maxRecipients at once, and then to one more per recipientEvery.
const (
	maxRecipients  = 100
	recipientEvery = time.Minute
)

const (
	// maxWaiting bounds a user's requests, so that the listener has connections left for others.
	maxWaiting = 64
	// A request has turnTime to wait for the user's earlier ones, then readTime for its message and
	// commitTime for the cluster. The client waits for sendTime.
	turnTime, readTime, commitTime = 80 * time.Second, 10 * time.Second, 20 * time.Second
	sendTime                       = 2 * time.Minute
)

// Settings are the settings that a Server reads for each message.
type Settings struct {
	Host       string // the node's host name
	Domain     string // signs; if empty or not a domain of the cluster, the postmaster's
	Contact    string // receives the mail for local names; if empty or unknown, the postmaster
	MaxMessage int64  // bytes
}

// Server queues the messages of local users under the default postmaster's account, which
// gets their bounces. All exported fields are required.
type Server struct {
	Settings func() Settings
	// User returns the name of the user that sent a request.
	User      func(context.Context) string
	Directory smtp.Directory
	Lookup    *lookup.Reader
	Commit    *commit.Writer
	Runner    *queue.Runner
	Keys      *sign.Keys
	MailLog   *maillog.Log

	users sync.Map // of *share, by name
}

// share bounds one user: one message in memory, and a rate of recipients. The spool has a rate of
// its own, so that the backlog of an outage does not get new mail refused.
type share struct {
	waiting    atomic.Int32
	turn       chan struct{}
	live, kept *rate.Limiter
}

var userName = regexp.MustCompile(`^\w[\w-]*(\.[\w-]+)*$`)

// cleanUser returns the name under which a user sends. Ids without a name share one limit, because
// a user may own thousands of them.
func cleanUser(name string) string {
	if len(name) > 32 || !userName.MatchString(name) {
		return "unknown"
	}
	return name
}

func (s *Server) findShare(user string) *share {
	v, _ := s.users.LoadOrStore(user, &share{
		turn: make(chan struct{}, 1),
		live: rate.NewLimiter(rate.Every(recipientEvery), maxRecipients),
		kept: rate.NewLimiter(rate.Every(recipientEvery), maxRecipients),
	})
	return v.(*share)
}

// ServeHTTP answers a request of Send.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	user := cleanUser(s.User(r.Context()))
	w.Header().Set("Connection", "close")
	conn := http.NewResponseController(w)
	if err := s.acceptMessage(conn, r, user); err != nil {
		writeRefusal(w, conn, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// writeRefusal answers a request that has failed.
func writeRefusal(w http.ResponseWriter, conn *http.ResponseController, err error) {
	// Otherwise net/http would wait for the rest of the message, outside the user's share.
	deadlineErr := conn.SetReadDeadline(time.Now())
	e, ok := errors.AsType[*Error](errors.Join(err, deadlineErr))
	if !ok {
		e = &Error{exUnconfirmed, "the cluster did not confirm the message; see altmail cluster status: " + err.Error()}
	}
	http.Error(w, e.Text, statuses[e.Code])
}

func (s *Server) acceptMessage(conn *http.ResponseController, r *http.Request, user string) error {
	if err := conn.SetWriteDeadline(time.Now().Add(sendTime)); err != nil {
		return err
	}
	own := s.findShare(user)
	busy := refuse(exUnavailable, "the node is busy with other mail of the user %s; nothing was sent", user)
	defer own.waiting.Add(-1)
	if own.waiting.Add(1) > maxWaiting {
		return busy
	}
	select {
	case own.turn <- struct{}{}:
		defer func() { <-own.turn }()
	case <-time.After(turnTime):
		return busy
	}
	cfg := s.Settings()
	if r.ContentLength < 0 || r.ContentLength > cfg.MaxMessage {
		return refuse(exData, "the message is larger than limits.message_size (%d bytes); nothing was sent", cfg.MaxMessage)
	}
	if err := conn.SetReadDeadline(time.Now().Add(readTime)); err != nil {
		return err
	}
	text, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	if err := conn.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	q := r.URL.Query()
	o := &Options{To: q["to"], From: q.Get("from"), Name: q.Get("name"), HeaderRecipients: q.Has("t")}
	return s.submitMessage(r.Context(), cfg, user, own.live, &submission{ID: q.Get("id"), Options: o, text: text})
}

// submitMessage checks a user's message, charges its recipients to limit, and queues it.
func (s *Server) submitMessage(ctx context.Context, cfg Settings, user string, limit *rate.Limiter, m *submission) error {
	ctx, cancel := cluster.WithStallTimeout(ctx, commitTime)
	defer cancel()
	o := m.Options
	account, g, err := s.findOrigin(ctx, cfg, user)
	if err != nil {
		return err
	}
	raw := normalizeText(m.text)
	to, err := g.resolveRecipients(listRecipients(o, raw))
	if err != nil {
		return err
	}
	if !limit.AllowN(time.Now(), len(to)) {
		return refuse(exUnavailable, "the user %s has reached the limit of %d recipients and one more per minute; "+
			"nothing was sent. For more, submit with an account on port 465", user, maxRecipients)
	}
	if !slices.ContainsFunc(to, func(a mailstore.Addressee) bool { return !s.isUnknown(ctx, a.Address) }) {
		return refuse(exNoUser, "%s does not exist; nothing was sent", to[0].Address)
	}
	op := deriveOp(g, m.ID)
	raw, err = g.rewriteHeader(raw, o, mailstore.NewEntryID(0, op, 0).QueueID(), time.Now())
	if err != nil {
		return refuse(exData, "%v; nothing was sent", err)
	}
	if int64(len(raw)) > cfg.MaxMessage {
		return refuse(exData, "the encoded message is larger than limits.message_size (%d bytes); nothing was sent", cfg.MaxMessage)
	}
	return s.queueMessage(ctx, op, account, g, to, raw)
}

// deriveOp returns the operation id of a submission. No user can choose that of another operation.
func deriveOp(g origin, id string) (op cluster.OpID) {
	if id == "" {
		return commit.NewOp()
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "sendmail %s@%s %s", g.user, g.host, id))
	copy(op[:], sum[:])
	return op
}

// findOrigin returns the postmaster's account and the names for a user's mail.
func (s *Server) findOrigin(ctx context.Context, cfg Settings, user string) (mailstore.AccountID, origin, error) {
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return 0, origin{}, err
	}
	t, err := s.Lookup.Postmaster()
	if errors.Is(err, mailstore.ErrNoAddress) {
		return 0, origin{}, refuse(exConfig, "local mail needs a default postmaster; choose one with altmail domain postmaster")
	}
	if err != nil {
		return 0, origin{}, err
	}
	a, err := s.Lookup.Open(ctx, t.Account)
	if err != nil {
		return 0, origin{}, err
	}
	g := origin{user: user, host: strings.ToLower(cfg.Host), domain: address.FindDomain(a.Address())}
	ours, err := s.Lookup.HasDomain(ctx, cfg.Domain)
	if err != nil {
		return 0, origin{}, err
	}
	if ours {
		g.domain = cfg.Domain
	}
	g.operator = cfg.Contact
	if g.operator == "" || s.isUnknown(ctx, g.operator) {
		g.operator = "postmaster@" + g.domain
	}
	g.hostIsOurs, err = s.Lookup.HasDomain(ctx, g.host)
	if err != nil {
		return 0, origin{}, err
	}
	return t.Account, g, nil
}

// resolveRecipients returns the distinct recipients of the envelope.
func (g origin) resolveRecipients(list []mail.Address) (to []mailstore.Addressee, err error) {
	if len(list) == 0 || len(list) > maxRecipients {
		return nil, refuse(exUsage, "the message has %d recipients; name 1 to %d", len(list), maxRecipients)
	}
	for _, a := range list {
		if g.isLocalName(a.Address) {
			a.Address = g.operator
		}
		local, _, _ := address.Cut(a.Address)
		domain := address.FindDomain(a.Address)
		addr := local + "@" + domain
		if !isValidAddress(addr) {
			return nil, refuse(exData, "%q is not a mail address; nothing was sent", a.Address)
		}
		if !slices.ContainsFunc(to, func(b mailstore.Addressee) bool { return b.Address == addr }) {
			to = append(to, mailstore.Addressee{Address: addr})
		}
	}
	return to, nil
}

// isValidAddress reports whether an address can be sent as it is, without quotes.
func isValidAddress(addr string) bool {
	const maxAddress = 254 // RFC 5321 section 4.5.3.1.3
	local, _, _ := address.Split(addr)
	return address.IsPlainLocalPart(local) && len(addr) <= maxAddress && isPlain(addr)
}

// isUnknown reports whether the cluster certainly lacks an address of its own domains. The queue
// retries or returns what cannot be delivered, so one recipient does not keep mail from the others.
func (s *Server) isUnknown(ctx context.Context, addr string) bool {
	ours, err := s.Lookup.IsDeliveredHere(addr)
	if err != nil {
		return isAddressError(err)
	}
	if !ours {
		return false
	}
	local, domain, _ := address.Split(addr)
	_, err = s.Directory.Route(ctx, local, domain, 0)
	return isAddressError(err)
}

// isAddressError reports whether an error means that an address does not or cannot exist.
func isAddressError(err error) bool {
	return errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, mailstore.ErrBadName)
}

func (s *Server) queueMessage(ctx context.Context, op cluster.OpID, account mailstore.AccountID, g origin, to []mailstore.Addressee, raw []byte) error {
	fields, err := s.Keys.Sign(g.domain, raw)
	if err != nil {
		return err
	}
	m, err := ingest.Message(slices.Concat(fields, raw))
	if err != nil {
		return refuse(exData, "%v; nothing was sent", err)
	}
	m.Arrival.Service = "sendmail"
	facts := sign.Inspect(raw)
	out := s.Runner.Outgoing(account, mailstore.Envelope{
		From:        g.formatSender(),
		To:          to,
		Report:      true,
		EightBit:    facts.EightBit,
		UTF8:        facts.UTF8,
		TLSOptional: facts.TLSOptional,
	})
	// Half of the account's queue stays free for the cluster's own mail.
	out.Limits.Entries -= out.Limits.Entries / 2
	out.Limits.Bytes -= out.Limits.Bytes / 2
	_, _, err = s.Commit.Send(ctx, op, &m, out, nil)
	if errors.Is(err, mailstore.ErrOverQuota) {
		return refuse(exUnavailable, "too much local mail waits in the queue; nothing was sent. See altmail queue list")
	}
	if err != nil {
		return err
	}
	s.MailLog.Line("local mail queued", slog.String("user", g.user),
		slog.Int("recipients", len(to)), slog.Int("size", len(raw)))
	return nil
}
