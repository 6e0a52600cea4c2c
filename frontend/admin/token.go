package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/time/rate"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
)

// RemotePath is where the web listener serves the API.
const RemotePath = "/" + adminpbconnect.AdminName + "/"

// At each node a token may spend callBurst at once, and then callRate a second. A read costs 1.
// A change costs more, because its record stays in the audit log.
const (
	callBurst  = 10_000
	callRate   = 20
	changeCost = 20
	// remoteTime exceeds the timeout of each call.
	remoteTime = 90 * time.Second
)

type tokenKey struct{}

// isOperator reports whether a call came through the admin socket.
func isOperator(ctx context.Context) bool { return ctx.Value(tokenKey{}) == nil }

// findTokenID returns the ID of the token that makes a call, or "" for the operator.
func findTokenID(ctx context.Context) string {
	if t, ok := ctx.Value(tokenKey{}).(token.Token); ok {
		return t.ID()
	}
	return ""
}

func denyCall(format string, a ...any) error {
	return connect.NewError(connect.CodePermissionDenied, fmt.Errorf(format, a...))
}

// Remote returns the handler for the holders of tokens (RFC 6750 section 2.1). Serve it only by
// HTTPS. It checks the token before it reads the request.
func (s *Server) Remote() http.Handler {
	_, api := adminpbconnect.NewAdminHandler(s, connect.WithReadMaxBytes(64<<10),
		connect.WithCodec(strictJSON("json")), connect.WithCodec(strictJSON("json; charset=utf-8")),
		connect.WithInterceptors(s.explainOutages(), s.logCalls(), auditor{s.c.Audit},
			s.limitRequests(), s.refuseClosedAccounts(), errorMapper{}))
	var limiters tokenLimiters
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), remoteTime)
		defer cancel()
		if err := http.NewResponseController(w).SetWriteDeadline(time.Now().Add(remoteTime)); err != nil {
			s.c.Log.Debug("could not extend the deadline of an API call", "err", err)
		}
		w.Header().Set("Cache-Control", "no-store")
		t, err := s.admitCall(ctx, r, &limiters)
		if err != nil {
			s.refuseCall(w, r, err)
			return
		}
		admission.FromContext(ctx).RecordLogin()
		ctx = context.WithValue(ctx, tokenKey{}, t)
		ctx = context.WithValue(ctx, peerKey{}, audit.Who{Token: t.Name})
		api.ServeHTTP(w, r.WithContext(provision.ForToken(ctx, t.Domains)))
	})
}

// refuseCall answers a call that was not admitted.
func (s *Server) refuseCall(w http.ResponseWriter, r *http.Request, reason error) {
	if connect.CodeOf(reason) == connect.CodeUnauthenticated {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	if err := connect.NewErrorWriter().Write(w, r, reason); err != nil {
		s.c.Log.Debug("could not answer an API client", "err", err)
	}
}

// strictJSON is connect's codec of that name, but refuses unknown fields. A misspelled
// paid_until must not look like a recorded payment.
type strictJSON string

// Name implements connect.Codec.
func (c strictJSON) Name() string { return string(c) }

// Marshal implements connect.Codec.
func (strictJSON) Marshal(m any) ([]byte, error) { return protojson.Marshal(m.(proto.Message)) }

// Unmarshal implements connect.Codec.
func (strictJSON) Unmarshal(b []byte, m any) error { return protojson.Unmarshal(b, m.(proto.Message)) }

// tokenLimiters has a limiter for each name of a token that was used. Only the operator makes names.
type tokenLimiters struct{ byName sync.Map }

func (l *tokenLimiters) allowCall(name string, cost int) bool {
	limiter, _ := l.byName.LoadOrStore(name, rate.NewLimiter(callRate, callBurst))
	return limiter.(*rate.Limiter).AllowN(time.Now(), cost)
}

func (s *Server) admitCall(ctx context.Context, r *http.Request, limiters *tokenLimiters) (token.Token, error) {
	scheme, secret, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return token.Token{}, connect.NewError(connect.CodeUnauthenticated, errors.New(
			"send the header Authorization: Bearer TOKEN; see altmail token add"))
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	t, err := s.c.Tokens.Find(ctx, strings.TrimSpace(secret))
	need := rules[r.URL.Path].scope
	cost := changeCost
	if need == token.Read {
		cost = 1
	}
	switch {
	case errors.Is(err, token.ErrUnknown):
		return t, connect.NewError(connect.CodeUnauthenticated, err)
	case errors.Is(err, mailstore.ErrLoginsClosed):
		return t, connect.NewError(connect.CodeUnavailable, err)
	case err != nil:
		return t, apiError(err)
	case need == "":
		return t, denyCall("no token can make this call")
	case !slices.Contains(t.Scopes, need):
		return t, denyCall("this call needs a token with the scope %s", need)
	case !limiters.allowCall(t.Name, cost):
		return t, connect.NewError(connect.CodeResourceExhausted, errors.New(
			"too many calls with this token; repeat the call in a minute"))
	}
	return t, nil
}

// limitRequests refuses what a token may not ask for in a call that it may make.
func (s *Server) limitRequests() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			t, _ := ctx.Value(tokenKey{}).(token.Token)
			msg := req.Any().(proto.Message)
			if r, ok := msg.(*adminpb.CloseAccountRequest); ok && r.Now && !slices.Contains(t.Scopes, token.Erase) {
				return nil, denyCall("erasing at once needs a token with the scope %s", token.Erase)
			}
			err := s.refuseDuringPause(ctx, msg)
			if err != nil {
				return nil, err
			}
			if rules[req.Spec().Procedure].scope != token.Read {
				if err := s.c.Provision.Addresses.CheckCustomer(ctx, findNamedAccount(msg)); err != nil {
					return nil, apiError(err)
				}
			}
			return next(ctx, req)
		}
	}
}

func describeToken(t token.Token) *adminpb.APIToken {
	return &adminpb.APIToken{
		Name:    t.Name,
		Scopes:  t.Scopes,
		Domains: t.Domains,
		Created: formatMoment(t.Created),
		Expires: formatMoment(t.Expires),
	}
}

// AddAPIToken creates a token for the API on the web listener.
func (s *Server) AddAPIToken(ctx context.Context, r *adminpb.APITokenRequest) (*adminpb.APIToken, error) {
	secret, t, err := s.c.Tokens.Add(ctx, r.Name, r.Scopes, time.Duration(r.TtlSeconds)*time.Second, r.Domains...)
	out := describeToken(t)
	out.Token = secret
	return out, err
}

// ListAPITokens lists the tokens, without their secrets.
func (s *Server) ListAPITokens(
	ctx context.Context, _ *adminpb.ListAPITokensRequest,
) (*adminpb.ListAPITokensResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	all, err := s.c.Tokens.List(ctx)
	out := &adminpb.ListAPITokensResponse{}
	for _, t := range all {
		out.Tokens = append(out.Tokens, describeToken(t))
	}
	return out, err
}

// RevokeAPIToken ends a token at all nodes.
func (s *Server) RevokeAPIToken(ctx context.Context, r *adminpb.APITokenRequest) (*adminpb.RevokeAPITokenResponse, error) {
	found, err := s.c.Tokens.Revoke(ctx, r.Name)
	return &adminpb.RevokeAPITokenResponse{Revoked: found}, err
}
