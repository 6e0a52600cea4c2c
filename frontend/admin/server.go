package admin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"sort"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/frontend/domain/acme"
	"altmail.se/altmail/frontend/domain/publish"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/rekey"
	"altmail.se/altmail/mailstore/upkeep"
)

// Probe is one check of /readyz. It returns nil when healthy.
type Probe struct {
	Name string
	Ask  func(ctx context.Context) error
}

// Config is what the admin API works with.
type Config struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Members *member.Manager
	Audit   *audit.Log
	Keys    *rekey.Keeper
	Clients *session.Cluster
	Offload *offload.Manager
	// Provision has the rules for accounts, addresses and domains.
	Provision *provision.Rules
	// Access has the rules for passwords and logins.
	Access   *access.Service
	Exporter *export.Exporter
	Tokens   token.Table
	// Billing applies the events of Stripe.
	Billing   *billing.Service
	Publisher *publish.Publisher
	MailLog   *maillog.Log
	// Upkeep checks this node's stores, and repairs them if asked.
	Upkeep *upkeep.Runner
	// KeySource changes where this node's unlock key comes from.
	KeySource func(ctx context.Context, r *adminpb.SetKeySourceRequest) (*adminpb.SetKeySourceResponse, error)
	// Routes holds the routes of outgoing mail.
	Routes       *queue.RouteTable
	Certificates *acme.Manager
	// Sieve tries scripts.
	Sieve *delivery.Runner
	// Overview returns the parts of cluster status that are the same on every node. It must not wait
	// for a majority.
	Overview func(context.Context) Overview
	Queue    *queue.Runner
	Settings Settings
	// Listeners are the addresses that this node listens on.
	Listeners []string
	// Left is called after this node has left its cluster: it is to stop.
	Left    func()
	Metrics prometheus.Gatherer
	Live    []Probe
	Ready   []Probe
	Log     *slog.Logger
}

// Server serves the admin API, health, metrics and profiles.
type Server struct {
	c       Config
	imports chan struct{} // batches of imports in memory
}

var _ adminpbconnect.AdminHandler = (*Server)(nil)

// New returns a Server.
func New(c Config) *Server { return &Server{c: c, imports: make(chan struct{}, maxImports)} }

// maxRequest bounds one request.
const maxRequest = 1 << 20

// API returns the handler for the admin socket, with all endpoints.
func (s *Server) API() http.Handler {
	mux := http.NewServeMux()
	interceptors := connect.WithInterceptors(
		s.explainOutages(), s.logCalls(), auditor{s.c.Audit}, expectAccount(), s.refuseClosedAccounts(), errorMapper{})
	mux.Handle(adminpbconnect.NewAdminHandler(s, connect.WithReadMaxBytes(maxRequest), interceptors))
	s.addMonitorRoutes(mux)
	return mux
}

// Observe returns the read-only handler for the loopback port.
func (s *Server) Observe() http.Handler {
	mux := http.NewServeMux()
	s.addMonitorRoutes(mux)
	return mux
}

func (s *Server) addMonitorRoutes(mux *http.ServeMux) {
	mux.Handle("GET /livez", probeHandler(s.c.Live))
	mux.Handle("GET /readyz", limitReports(probeHandler(s.c.Ready)))
	mux.Handle("GET /metrics", limitReports(promhttp.HandlerFor(s.serveMetrics(), promhttp.HandlerOpts{})))
	mux.Handle("GET /status", limitReports(http.HandlerFunc(s.serveStatus)))
	profiles := http.NewServeMux()
	profiles.HandleFunc("/debug/pprof/", pprof.Index)
	profiles.HandleFunc("/debug/pprof/profile", pprof.Profile)
	profiles.HandleFunc("/debug/pprof/trace", pprof.Trace)
	profiles.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.Handle("GET /debug/pprof/", limitProfiles(profiles))
}

// Listen opens the operator's socket, which only its owner may use.
func Listen(path string) (net.Listener, error) {
	return session.ListenUnix(path, 0o600)
}

func probeHandler(ps []Probe) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 5*time.Second)
		defer cancel()
		var lines []string
		bad := false
		for _, p := range ps {
			state := "ok"
			if err := p.Ask(ctx); err != nil {
				state = err.Error()
				bad = true
			}
			lines = append(lines, p.Name+": "+state)
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		if bad {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		for _, l := range lines {
			if _, err := fmt.Fprintln(w, l); err != nil {
				return
			}
		}
	}
}

// logCalls logs the procedure, duration and code of each unary call, but never its content.
// A call that succeeds is logged only at the debug level.
func (s *Server) logCalls() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			start := time.Now()
			resp, err := next(ctx, req)
			level := slog.LevelDebug
			if err != nil {
				level = slog.LevelInfo
			}
			s.c.Log.Log(ctx, level, "admin call",
				"procedure", req.Spec().Procedure, "took", time.Since(start), "code", connect.CodeOf(err).String())
			return resp, err
		}
	}
}

// explainOutages applies explainOutage to the error of each unary call.
func (s *Server) explainOutages() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			resp, err := next(ctx, req)
			return resp, s.explainOutage(ctx, req.Spec().Procedure, err)
		}
	}
}

// expectAccount makes a call fail if its address does not belong to the account in its field
// account_id. The handler of a stream passes that field on itself.
func expectAccount() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			if msg, ok := req.Any().(interface{ GetAccountId() string }); ok {
				ctx = provision.ExpectAccount(ctx, msg.GetAccountId())
			}
			return next(ctx, req)
		}
	}
}

// errorMapper applies apiError to what a handler returns. It is the innermost interceptor, so that
// the others see the code.
type errorMapper struct{}

// WrapUnary implements connect.Interceptor.
func (errorMapper) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		return resp, apiError(err)
	}
}

// WrapStreamingClient implements connect.Interceptor; there is no client here.
func (errorMapper) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor.
func (errorMapper) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return apiError(next(ctx, conn))
	}
}

// apiError gives an error of a lower package its code in the API. An error that has a code keeps it.
func apiError(err error) error {
	code := connect.CodeUnknown
	var coded *connect.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &coded):
		return err
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, context.DeadlineExceeded):
		code = connect.CodeUnavailable
	case errors.Is(err, mailstore.ErrNoAccount), errors.Is(err, mailstore.ErrNoAddress), errors.Is(err, member.ErrNoNode):
		code = connect.CodeNotFound
	case errors.Is(err, mailstore.ErrExists), errors.Is(err, member.ErrNameTaken):
		code = connect.CodeAlreadyExists
	case errors.Is(err, mailstore.ErrBadName), errors.Is(err, mailstore.ErrTooBig), errors.Is(err, acme.ErrUnknownName),
		errors.Is(err, passwd.ErrFormat), errors.Is(err, passwd.ErrWeak), errors.Is(err, passwd.ErrPassword):
		code = connect.CodeInvalidArgument
	case errors.Is(err, provision.ErrObjection):
		code = connect.CodePermissionDenied
	case errors.Is(err, mailstore.ErrReadOnly):
		code = connect.CodeFailedPrecondition
		err = fmt.Errorf("%w; end that first, with altmail account set --paid-until or altmail account reopen", err)
	case errors.Is(err, mailstore.ErrImporting):
		code = connect.CodeFailedPrecondition
		err = fmt.Errorf("%w; run it again, or end it with --abandon", err)
	case err == mailstore.ErrNotPermitted: // the state machine gives no reason
		code = connect.CodeFailedPrecondition
		err = fmt.Errorf("%w; if the account is suspended, first run: altmail account resume", err)
	case errors.Is(err, cluster.ErrQuorum), errors.Is(err, mailstore.ErrNotPermitted), errors.Is(err, cluster.ErrRefused),
		errors.Is(err, mailstore.ErrSuspended), errors.Is(err, mailstore.ErrLocked), errors.Is(err, member.ErrRemoved),
		errors.Is(err, commit.ErrUnsupported):
		code = connect.CodeFailedPrecondition
	case errors.Is(err, mailstore.ErrLimit), errors.Is(err, mailstore.ErrOverQuota):
		code = connect.CodeResourceExhausted
	case errors.Is(err, mailstore.ErrConflict):
		code = connect.CodeAborted
	case errors.Is(err, mailstore.ErrBucket):
		code = connect.CodeAborted
		err = fmt.Errorf("%w; see altmail bucket status, then try again", err)
	}
	return connect.NewError(code, err)
}

// Stats answers with every sample of the metrics, sorted by name. The values of a sample's labels
// are appended to its name, each after a dot. A histogram or summary gives only its count and sum.
func (s *Server) Stats(ctx context.Context, _ *adminpb.StatsRequest) (*adminpb.StatsResponse, error) {
	families, err := s.c.Metrics.Gather()
	if err != nil {
		return nil, err
	}
	out := &adminpb.StatsResponse{}
	add := func(name string, v float64) {
		out.Stats = append(out.Stats, &adminpb.StatsResponse_Stat{Name: name, Value: v})
	}
	for _, family := range families {
		for _, m := range family.Metric {
			name := family.GetName()
			for _, label := range m.Label {
				name += "." + label.GetValue()
			}
			switch {
			case m.Counter != nil:
				add(name, m.Counter.GetValue())
			case m.Gauge != nil:
				add(name, m.Gauge.GetValue())
			case m.Untyped != nil:
				add(name, m.Untyped.GetValue())
			case m.Histogram != nil:
				add(name+".count", float64(m.Histogram.GetSampleCount()))
				add(name+".sum", m.Histogram.GetSampleSum())
			case m.Summary != nil:
				add(name+".count", float64(m.Summary.GetSampleCount()))
				add(name+".sum", m.Summary.GetSampleSum())
			}
		}
	}
	sort.Slice(out.Stats, func(i, j int) bool { return out.Stats[i].Name < out.Stats[j].Name })
	return out, nil
}
