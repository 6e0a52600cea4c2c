package access

import (
	"context"
	"encoding/hex"
	"errors"
	"net"
	"slices"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// historyName names the account's record that holds its History. Frozen, as is the JSON.
	historyName = "logins"
	maxRecent   = 20
	// maxPreserved bounds the logins that a preservation keeps. Later ones are only in the history.
	maxPreserved = 1000
	// Mail clients log in every few minutes, so one client is recorded once in recordEvery.
	recordEvery = time.Hour
	// A node writes at most writesPerSecond logins, and an account may use accountBurst of them
	// at once and then one a minute. Beyond maxWaiting, logins go unrecorded until they recur.
	writesPerSecond = 10
	accountBurst    = 20
	maxWaiting      = 20_000 // the clients of a failed node
	maxRemembered   = 20_000
)

// Client is one way in which somebody logs in to an account.
type Client struct {
	Protocol string `json:"protocol"`
	Remote   string `json:"remote"`        // IP address
	App      string `json:"app,omitempty"` // the name of the app password
}

// ReadsMail reports whether the client is a mail program that fetches messages.
func (c Client) ReadsMail() bool { return c.Protocol == "imap" || c.Protocol == "pop3" }

// Login is the latest recorded login of a client.
type Login struct {
	Client
	Time time.Time `json:"time"`
}

// History is what an account keeps about its logins.
type History struct {
	Recent []Login `json:"recent,omitempty"` // newest first
	// Apps has the last use of each app password by its id in hexadecimal.
	Apps map[string]time.Time `json:"apps,omitempty"`
}

// ReadHistory returns an account's history as this node knows it.
func ReadHistory(a *lookup.Account) (History, error) {
	h, _, err := lookup.ReadAccountRecord[History](a, historyName)
	return h, err
}

func formatAppID(id [16]byte) string { return hex.EncodeToString(id[:]) }

type loginKey struct {
	account    mailstore.AccountID
	credential [16]byte
	Client
}

type loginEvent struct {
	loginKey
	time time.Time
}

// Recorder writes logins to the accounts' histories in the background, and welcomes new users.
type Recorder struct {
	s       *Service
	waiting chan loginEvent
	wake    job.Signal
	pace    *rate.Limiter
	seen    *lru.Cache[loginKey, time.Time]
	limits  *lru.Cache[mailstore.AccountID, *rate.Limiter]
}

// NewRecorder returns a Recorder whose Step is to run as a job.
func (s *Service) NewRecorder() (*Recorder, error) {
	seen, err := lru.New[loginKey, time.Time](maxRemembered)
	if err != nil {
		return nil, err
	}
	limits, err := lru.New[mailstore.AccountID, *rate.Limiter](maxRemembered)
	if err != nil {
		return nil, err
	}
	return &Recorder{
		s:       s,
		waiting: make(chan loginEvent, maxWaiting),
		wake:    job.NewSignal(),
		pace:    rate.NewLimiter(writesPerSecond, accountBurst),
		seen:    seen,
		limits:  limits,
	}, nil
}

// RecordLogin notes a successful login. It does not block.
func (r *Recorder) RecordLogin(protocol string, remote net.Addr, id sasl.Identity) {
	e := loginEvent{
		loginKey: loginKey{account: id.Account, Client: Client{Protocol: protocol, App: id.App}},
		time:     r.s.Now().UTC().Truncate(time.Second),
	}
	if tcp, ok := remote.(*net.TCPAddr); ok {
		e.Remote = tcp.IP.String()
	}
	if id.App != "" {
		e.credential = id.Credentials[0]
	}
	if last, ok := r.seen.Get(e.loginKey); ok && e.time.Sub(last) < recordEvery {
		return
	}
	limit := rate.NewLimiter(rate.Every(time.Minute), accountBurst)
	if old, ok, _ := r.limits.PeekOrAdd(id.Account, limit); ok {
		limit = old
	}
	if !limit.AllowN(e.time, 1) {
		return
	}
	r.seen.Add(e.loginKey, e.time)
	select {
	case r.waiting <- e:
		r.wake.Send()
	default:
		r.seen.Remove(e.loginKey)
	}
}

// Wakeups returns the channel that signals work for Step.
func (r *Recorder) Wakeups() <-chan struct{} { return r.wake }

// Step writes the logins that wait. One that fails is recorded when it recurs.
func (r *Recorder) Step(ctx context.Context) (job.Result, error) {
	count := len(r.waiting)
	accounts := job.NewBatch(ctx, "account", time.Minute)
	for range count {
		e := <-r.waiting
		isWritten := accounts.Do(e.account, func(ctx context.Context) error {
			if err := r.pace.Wait(ctx); err != nil {
				return err
			}
			err := r.writeLogin(ctx, e)
			if errors.Is(err, mailstore.ErrNoAccount) {
				return nil // it has been erased meanwhile
			}
			return err
		})
		if !isWritten {
			r.seen.Remove(e.loginKey)
		}
	}
	return job.Result{Idle: count == 0}, accounts.Err()
}

func (r *Recorder) writeLogin(ctx context.Context, e loginEvent) error {
	a, err := r.s.Lookup.Open(ctx, e.account)
	if err != nil {
		return err
	}
	if err := r.preserveLogin(ctx, a, Login{e.Client, e.time}); err != nil {
		return err
	}
	err = commit.ChangeAccountRecord(ctx, r.s.Commit, e.account, historyName, func(h *History) error {
		l, err := r.s.Lookup.Credentials(a)
		if err != nil {
			return err
		}
		h.addLogin(e, l)
		return nil
	})
	if err != nil || !e.ReadsMail() {
		return err
	}
	return r.s.Notifier.WelcomeUser(ctx, a)
}

// preserveLogin adds a login to the record of a preserved account, with the recent ones that it may
// displace from the history. The record has the first login of each client and day.
func (r *Recorder) preserveLogin(ctx context.Context, a *lookup.Account, login Login) error {
	info, err := r.s.Lookup.AccountByID(a.ID())
	if err != nil || !info.Preserved {
		return err
	}
	history, err := ReadHistory(a)
	if err != nil {
		return err
	}
	return commit.ChangeAccountRecord(ctx, r.s.Commit, a.ID(), lookup.RecordPreservedLogins, func(kept *[]Login) error {
		for _, l := range append(history.Recent, login) {
			if len(*kept) < maxPreserved && !slices.ContainsFunc(*kept, l.isSameClientAndDay) {
				*kept = append(*kept, l)
			}
		}
		return nil
	})
}

func (l Login) isSameClientAndDay(other Login) bool {
	const day = 24 * time.Hour
	return l.Client == other.Client && l.Time.Truncate(day).Equal(other.Time.Truncate(day))
}

// addLogin changes nothing if another node has recorded the client within recordEvery.
func (h *History) addLogin(e loginEvent, l *lookup.Login) {
	if i := slices.IndexFunc(h.Recent, func(l Login) bool { return l.Client == e.Client }); i >= 0 {
		_, used := h.Apps[formatAppID(e.credential)]
		if e.time.Sub(h.Recent[i].Time) < recordEvery && (e.App == "" || used) {
			return
		}
		h.Recent = slices.Delete(h.Recent, i, i+1)
	}
	h.Recent = slices.Insert(h.Recent, 0, Login{e.Client, e.time})
	h.Recent = h.Recent[:min(len(h.Recent), maxRecent)]
	apps := map[string]time.Time{}
	for _, p := range l.Apps {
		id := formatAppID(p.ID)
		if p.ID == e.credential {
			apps[id] = e.time
		} else if last, ok := h.Apps[id]; ok {
			apps[id] = last
		}
	}
	h.Apps = apps
}

// DescribeAccess returns, for encoding/json, what this package stores about an account, without secrets.
// It leaves out the logins for whose time includes returns false.
func (s *Service) DescribeAccess(a *lookup.Account, includes func(time.Time) bool) (any, error) {
	u, err := s.loadUser(a)
	if err != nil {
		return nil, err
	}
	sessions := []Login{}
	for _, x := range s.dropExpired(u.record.Sessions) {
		sessions = append(sessions, Login{Client{Protocol: "web", Remote: x.Remote}, x.Began})
	}
	history, err := ReadHistory(a)
	if err != nil {
		return nil, err
	}
	apps, err := s.ListApps(a)
	if err != nil {
		return nil, err
	}
	for i := range apps {
		if !includes(apps[i].LastUse) {
			apps[i].LastUse = time.Time{}
		}
	}
	isOutside := func(l Login) bool { return !includes(l.Time) }
	return map[string]any{
		"app_passwords": apps,
		"sessions":      slices.DeleteFunc(sessions, isOutside),
		"recent":        slices.DeleteFunc(append([]Login{}, history.Recent...), isOutside),
		"totp":          u.HasTOTP(),
		"recovery_code": u.HasRecoveryCode(),

		"recovery_address":             u.RecoveryAddress(),
		"unconfirmed_recovery_address": u.UnconfirmedAddress(),
	}, nil
}
