// Package userpage serves the page on which users look after their own account. It is HTML
// with forms, without scripts, and shows no mail.
//
// A request names no account: it acts on that of its session. Each handler reads the form,
// calls package provision or access, and shows the result. docs/design/receiving.md has the
// reasons.
package userpage

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Path is where the page is served.
const Path = "/account/"

const (
	// The prefix makes browsers refuse the cookie from plain HTTP and from sibling hosts.
	cookieName = "__Host-altmail"
	protocol   = "web" // in logs and metrics
	// requestTime includes the pause of the throttle.
	requestTime = 40 * time.Second
	maxForm     = 64 << 10
	// An account may make requestBurst requests at a node, and then requestsPerSecond.
	requestBurst      = 200
	requestsPerSecond = 2
	maxLimiters       = 10_000
	// largeFormCost is for how many requests a form above maxForm counts. It bounds their memory.
	largeFormCost = 10
)

// Config holds the dependencies of the page.
type Config struct {
	Provision *provision.Rules
	Access    *access.Service
	Exporter  *export.Exporter
	// DescribeClientSettings returns the current settings for mail programs.
	DescribeClientSettings func() ClientSettings
	// Throttle, Counts and MailLog are those of the mail protocols. The last two may be nil.
	Throttle session.Throttle
	Counts   *auth.LoginCounts
	MailLog  *maillog.Log
	Log      *slog.Logger
}

type server struct {
	Config
	limiters *lru.Cache[mailstore.AccountID, *rate.Limiter]
}

// New returns the handler for SignUpPath and all paths below Path but StylePath. Serve it only by HTTPS.
func New(cfg Config) (http.Handler, error) {
	limiters, err := lru.New[mailstore.AccountID, *rate.Limiter](maxLimiters)
	if err != nil {
		return nil, err
	}
	s := &server{Config: cfg, limiters: limiters}
	mux := http.NewServeMux()
	for _, p := range pages {
		mux.HandleFunc("GET "+formatPattern(p.path), func(w http.ResponseWriter, r *http.Request) {
			s.serveRequest(w, r, p, nil)
		})
		for _, a := range p.actions {
			mux.HandleFunc("POST "+formatPattern(a.path), func(w http.ResponseWriter, r *http.Request) {
				s.serveRequest(w, r, p, &a)
			})
			if a.path != p.path { // for a reload, or a bookmark
				mux.Handle("GET "+Path+a.path, http.RedirectHandler(p.URL(), http.StatusSeeOther))
			}
		}
	}
	mux.HandleFunc("GET "+SignUpPath, func(w http.ResponseWriter, r *http.Request) {
		s.serveRequest(w, r, signUpPage, nil)
	})
	mux.HandleFunc("POST "+SignUpPath, func(w http.ResponseWriter, r *http.Request) {
		s.serveRequest(w, r, signUpPage, &action{run: signUp})
	})
	protected := http.NewCrossOriginProtection().Handler(mux)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy",
			"default-src 'none'; style-src 'self'; img-src data:; form-action 'self'; frame-ancestors 'none'; "+
				"base-uri 'none'")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-store")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		// With no-referrer, browsers would send "Origin: null".
		h.Set("Referrer-Policy", "same-origin")
		protected.ServeHTTP(w, r)
	}), nil
}

// request is one request with its answer. The templates read its exported fields.
type request struct {
	*server
	ctx    context.Context
	w      http.ResponseWriter
	r      *http.Request
	remote *net.TCPAddr
	cookie string
	// answered means that a handler has written the response itself.
	answered bool
	// itemName, if an action sets it, is the field "name" in the query of the page that shows its outcome.
	itemName string

	Page *page
	User *access.User // nil on public pages
	Data any          // the result of Page.load
	// Zone is the user's time zone, or nil on public pages.
	Zone *time.Location
	// Error is a sentence that says why the action was refused.
	Error string
	outcome
	window
	// Help is the link that follows Error, if it has a URL.
	Help brand.Link
}

var (
	errTooFast = errors.New("there were too many requests for this account; wait a minute")
	errForm    = errors.New("the form is damaged or too large")
)

func (s *server) serveRequest(w http.ResponseWriter, r *http.Request, p *page, a *action) {
	addr, _ := netip.ParseAddrPort(r.RemoteAddr)
	q := &request{server: s, w: w, r: r, remote: net.TCPAddrFromAddrPort(addr), Page: p}
	if c, err := r.Cookie(cookieName); err == nil {
		q.cookie = c.Value
	}
	q.restartClock()
	err := q.readRequest(a)
	admission.FromContext(q.ctx).RecordRequest()
	switch {
	case errors.Is(err, access.ErrNoSession):
		target := Path + "login"
		if q.cookie != "" && !strings.HasPrefix(q.cookie, visitorPrefix) {
			target += "?done=ended"
			q.setCookie("")
		}
		http.Redirect(w, r, target, http.StatusSeeOther)
	case err != nil:
		q.renderFailure(err)
	case a == nil:
		q.answerGet()
	default:
		q.runAction(a)
	}
}

// restartClock gives the rest of the request a context that lasts for requestTime.
func (q *request) restartClock() {
	ctx, cancel := context.WithTimeout(q.r.Context(), requestTime)
	context.AfterFunc(q.r.Context(), cancel)
	q.ctx = ctx
	q.extendDeadline(requestTime + 10*time.Second)
}

func (q *request) extendDeadline(d time.Duration) {
	if err := http.NewResponseController(q.w).SetWriteDeadline(time.Now().Add(d)); err != nil {
		q.Log.Debug("could not extend the deadline of a web request", "err", err)
	}
}

// readRequest reads the form and the session. The session comes last, so that a slow request
// cannot outlast a revocation. A large form needs a session before it is read, too.
func (q *request) readRequest(a *action) error {
	limit := int64(maxForm)
	mayBeLarge := q.r.ContentLength < 0 || q.r.ContentLength > maxForm
	if a != nil && a.large && mayBeLarge {
		if err := q.resumeSession(largeFormCost); err != nil {
			return err
		}
		limit += lookup.MaxScriptSize
	}
	if err := q.readForm(limit); err != nil {
		return err
	}
	if q.Page.public {
		return nil
	}
	q.User = nil
	return q.resumeSession(1)
}

func (q *request) readForm(limit int64) error {
	q.r.Body = http.MaxBytesReader(q.w, q.r.Body, limit)
	// ParseMultipartForm hides the error of ParseForm. Within the limit it writes no file.
	if q.r.ParseForm() != nil {
		return errForm
	}
	if err := q.r.ParseMultipartForm(limit); err != nil && !errors.Is(err, http.ErrNotMultipart) {
		return errForm
	}
	return nil
}

// resumeSession finds the user of the cookie, and charges the account for so many requests.
func (q *request) resumeSession(cost int) error {
	u, err := q.Access.ResumeSession(q.ctx, q.cookie)
	if err != nil {
		return err
	}
	if err := q.chargeRequests(u.Account.ID(), cost); err != nil {
		return err
	}
	admission.FromContext(q.ctx).RecordLogin()
	q.Zone, err = u.Account.FindTimeZone()
	if err != nil {
		return err
	}
	q.User = u
	return u.Account.Sync(q.ctx)
}

// admitRequest charges a request to the account whose secret it has shown.
func (s *server) admitRequest(id mailstore.AccountID) error { return s.chargeRequests(id, 1) }

func (s *server) chargeRequests(id mailstore.AccountID, n int) error {
	limiter := rate.NewLimiter(requestsPerSecond, requestBurst)
	if old, ok, _ := s.limiters.PeekOrAdd(id, limiter); ok {
		limiter = old
	}
	if !limiter.AllowN(time.Now(), n) {
		return errTooFast
	}
	return nil
}

// setCookie gives the browser a session, or takes it away. The cookie names no port, and the
// nodes share a host name, so it is valid at all of them.
func (q *request) setCookie(value string) {
	c := &http.Cookie{
		Name:     cookieName,
		Value:    value,
		Path:     "/",
		Secure:   true,
		HttpOnly: true,
		SameSite: http.SameSiteLaxMode,
	}
	q.cookie = value
	if value == "" {
		c.MaxAge = -1
	}
	q.w.Header().Set("Set-Cookie", c.String())
}

// applyAction makes an action's change. If that can send mail elsewhere, it is undone when the
// account was reclaimed meanwhile, even if the action reports an error.
func (q *request) applyAction(a *action) error {
	actionErr := a.run(q)
	if a.routes {
		if err := q.Access.UndoIfReclaimed(q.ctx, q.User); err != nil {
			return err
		}
	}
	return actionErr
}

// runAction checks the password if the action needs it, applies the action and answers the request.
func (q *request) runAction(a *action) {
	if a.confirm {
		if err := q.checkPassword(q.User, q.Access.ConfirmPassword); err != nil {
			q.renderPage(err)
			return
		}
	}
	if a.routes {
		// A client that hangs up must not leave a change with an unknown outcome.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(q.ctx), requestTime)
		defer cancel()
		q.ctx = ctx
	}
	err := q.applyAction(a)
	switch {
	case q.answered:
	case err != nil:
		q.outcome = outcome{}
		q.renderPage(err)
	case q.outcome != outcome{}:
		if q.Secret != nil {
			q.Notice = cmp.Or(q.Notice, a.done)
		}
		q.redirectToOutcome()
	default:
		http.Redirect(q.w, q.r, q.Page.URL()+"?done="+a.path, http.StatusSeeOther)
	}
}

func (q *request) redirectTo(path string) {
	q.answered = true
	http.Redirect(q.w, q.r, Path+path, http.StatusSeeOther)
}

// throttleGuess runs check, which tests a secret, as an attempt to log in. Its wait for a turn does not
// count against requestTime.
func (q *request) throttleGuess(name, guess string, check func(context.Context) error) error {
	q.extendDeadline(2*auth.MaxWait + requestTime)
	defer q.restartClock()
	ctx, stop := admission.FromContext(q.ctx).WatchLogin(q.r.Context())
	defer stop()
	credentials := sasl.Credentials{User: name, Password: []byte(guess)}
	return q.Throttle.Try(ctx, q.remote, credentials, func(rank auth.Rank) (sasl.Identity, error) {
		return sasl.Identity{}, check(auth.WithRank(ctx, rank))
	})
}

// recordLogin logs and counts an attempt, like those of the mail protocols.
func (q *request) recordLogin(name string, id sasl.Identity, err error) {
	if err == nil {
		admission.FromContext(q.ctx).RecordLogin()
	}
	q.Counts.Add(protocol, q.remote, id, err)
	auth.LogLogin(q.MailLog, protocol, q.remote, name, id, err)
}

var errPassword = errors.New("your password is wrong")

// checkPassword runs check on the form's password, as an attempt to log in. It guards the actions that
// would let the thief of a session keep or destroy the account.
func (q *request) checkPassword(u *access.User, check func(context.Context, *access.User, string) error) error {
	name := u.Login.Address
	password := q.r.PostFormValue("password")
	err := q.throttleGuess(name, password, func(ctx context.Context) error {
		return check(ctx, u, password)
	})
	if err != nil {
		q.recordLogin(name, sasl.Identity{}, err)
	}
	if errors.Is(err, sasl.ErrCredentials) {
		return errPassword
	}
	return err
}
