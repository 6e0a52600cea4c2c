// Package web serves what other programs fetch from a mail provider by HTTP: the answers to
// ACME challenges, the MTA-STS policy, and the settings of mail clients. Package userpage and
// the billing API use its listeners. No answer needs JavaScript.
package web

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/web/userpage"
)

const (
	// requestTime bounds the handshake, the request and the response, each. A connection
	// carries one request. After a warning about the certificate, w3m 0.5.3 needs over 10 s to send it.
	requestTime = 30 * time.Second
	// acmeProtocol is the ALPN name of TLS-ALPN-01 (RFC 8737 section 6.2).
	acmeProtocol = "acme-tls/1"
)

// Challenges answers the challenges of a certificate authority.
type Challenges interface {
	// AnswerHTTP returns the key authorization of a token, or "" if it is unknown.
	AnswerHTTP(ctx context.Context, token string) (string, error)
	// AnswerALPN returns the certificate that proves a name.
	AnswerALPN(ctx context.Context, name string) (*tls.Certificate, error)
}

// Ports are the ports that mail clients connect to. A service that is off has 0.
type Ports struct{ IMAPS, IMAP, POP3S, POP3, Submissions, Submission, ManageSieve int }

// Settings are the settings that can change while the server runs.
type Settings struct {
	Provider domain.Provider
	// HasUserPage makes the first page link to the user's page, and HasSignUp also to the page for
	// signing up.
	HasUserPage, HasSignUp bool
}

// Config configures a Server.
type Config struct {
	// Settings returns the settings in effect.
	Settings func() Settings
	// Host is the server of mail clients while the provider has no MailHost.
	Host       string
	Ports      Ports
	TLS        *tls.Config
	Challenges Challenges
	// BehindProxy trusts the X-Forwarded-For and X-Forwarded-Proto of requests from loopback.
	BehindProxy bool
	// ProxySocket means that the proxy comes through a unix socket, so loopback is not trusted.
	ProxySocket bool
	Log         *slog.Logger
	// Brand supplies the provider's name and links.
	Brand brand.Source
}

// Server serves HTTP and HTTPS. The Host of a request does not change its answer, so it works
// behind any reverse proxy.
type Server struct {
	cfg  Config
	mux  *http.ServeMux
	http *http.Server
}

// New returns a server without listeners.
func New(cfg Config) *Server {
	mux := http.NewServeMux()
	s := &Server{cfg: cfg, mux: mux}
	mux.HandleFunc("GET /{$}", s.servePage)
	mux.HandleFunc("GET "+userpage.StylePath, userpage.ServeStyle)
	mux.HandleFunc("GET /.well-known/acme-challenge/{token}", s.serveChallenge)
	mux.HandleFunc("GET /.well-known/mta-sts.txt", s.servePolicy)
	mux.HandleFunc("GET /mail/config-v1.1.xml", s.serveAutoconfig)
	mux.HandleFunc("GET /.well-known/autoconfig/mail/config-v1.1.xml", s.serveAutoconfig)
	mux.HandleFunc("GET /mail.mobileconfig", s.serveProfile)
	s.http = &http.Server{
		Handler:        boundary.WrapHandler(mux),
		ReadTimeout:    requestTime,
		WriteTimeout:   requestTime,
		MaxHeaderBytes: 16 << 10,
		ConnContext:    admission.WithConn,
		ErrorLog:       slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug), // strangers cause these
	}
	s.http.SetKeepAlivesEnabled(false)
	return s
}

// ServePlain serves HTTP until Shutdown, after which it returns nil.
func (s *Server) ServePlain(l net.Listener) error { return s.serve(l) }

// ServeTLS is ServePlain for HTTPS.
func (s *Server) ServeTLS(l net.Listener) error {
	config := s.cfg.TLS.Clone()
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !slices.Equal(hello.SupportedProtos, []string{acmeProtocol}) {
			return nil, nil
		}
		cert, err := s.cfg.Challenges.AnswerALPN(hello.Context(), hello.ServerName)
		if err != nil {
			return nil, err
		}
		return &tls.Config{
			MinVersion:   tls.VersionTLS12,
			Certificates: []tls.Certificate{*cert},
			NextProtos:   []string{acmeProtocol},
		}, nil
	}
	return s.serve(tls.NewListener(l, config))
}

func (s *Server) serve(l net.Listener) error {
	if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Shutdown closes the listeners, and the connections once they are answered or a second has passed.
func (s *Server) Shutdown(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := s.http.Shutdown(ctx); err != nil {
		return errors.Join(err, s.http.Close())
	}
	return nil
}

func (s *Server) writeDocument(w http.ResponseWriter, mediaType, text string) {
	h := w.Header()
	h.Set("Content-Type", mediaType)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Security-Policy",
		"default-src 'none'; style-src 'self'; img-src data:; form-action 'self'; frame-ancestors 'none'")
	if _, err := io.WriteString(w, text); err != nil {
		s.cfg.Log.Debug("could not answer a web client", "err", err)
	}
}

func (s *Server) serveChallenge(w http.ResponseWriter, r *http.Request) {
	answer, err := s.cfg.Challenges.AnswerHTTP(r.Context(), r.PathValue("token"))
	switch {
	case err != nil:
		s.cfg.Log.Debug("could not look for a challenge", "err", err)
		http.Error(w, "this node cannot reach the others; try again", http.StatusServiceUnavailable)
	case answer == "":
		http.NotFound(w, r)
	default:
		s.writeDocument(w, "application/octet-stream", answer)
	}
}

func (s *Server) servePolicy(w http.ResponseWriter, r *http.Request) {
	p := s.cfg.Settings().Provider
	if p.Domain == "" {
		http.NotFound(w, r)
		return
	}
	policy, _ := p.FormatPolicy()
	s.writeDocument(w, "text/plain", policy)
}
