package source

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
)

// Times of a session.
const (
	// sessionIdle is after how long without a call a session ends.
	sessionIdle = time.Minute
	// groupMax is how long a session may take for the metadata of one group, and sessionMax
	// for all. They limit even an active session, because it pins the rows of every group
	// and expunged mail must leave the disk.
	groupMax   = 2 * time.Hour
	sessionMax = 12 * time.Hour
	// maxSessions bounds those of all grants; one grant has one.
	maxSessions = 4
	syncTimeout = 5 * time.Second
)

// Machine is a group's state on this node.
type Machine interface {
	View() (cluster.View, error)
	Level() uint32
}

// Bodies are the sealed bodies on this node and in the bucket: *offload.Manager.
type Bodies interface {
	Open(group cluster.GroupID, id cluster.BodyID) (*body.Handle, error)
	Verify(ctx context.Context, group cluster.GroupID, id cluster.BodyID) error
	Download(ctx context.Context, group cluster.GroupID, id cluster.BodyID) ([]byte, error)
	Complete(group cluster.GroupID) bool
}

// Ring is the part of *keyring.Ring that this package uses.
type Ring interface {
	rowseal.RootOpener
	Roots() map[keyring.Epoch][keyring.KeySize]byte
	CurrentRoot() keyring.Epoch
	IndexKey() ([keyring.KeySize]byte, bool)
	Identity() (keyPKCS8, certDER []byte, ok bool)
}

// Config configures a Server. Fields without a default are required.
type Config struct {
	Cluster string
	Node    cluster.NodeID
	Name    string // of the node
	CACert  []byte // DER
	Ring    Ring
	Groups  cluster.Groups
	Machine func(cluster.GroupID) (Machine, bool)
	Bodies  Bodies
	// FindBody returns a body if the state refers to it, wherever it is. An offloaded body never
	// counts as gone (O7).
	FindBody func(cluster.GroupID, cluster.BodyID) (b state.Body, found bool, err error)
	// Entries reads a group's log, as group.Group.Entries does. If it is nil, no logs are
	// given.
	Entries func(ctx context.Context, g cluster.GroupID, from, to uint64, fn func(*cluster.Entry) error) error
	// Members returns where the nodes are now.
	Members func() wire.Members
	// Directory holds the grants.
	Directory *directory.Machine
	// Audit, if set, records that the holder of a grant begins or continues a pull.
	// Nothing is served if it fails.
	Audit func(ctx context.Context, grant string, begins bool) error
	// Pulls, if set, records that the holder of a grant has completed a snapshot.
	Pulls *PullLog
	Log   *slog.Logger
}

// Server serves pullers. It is safe for concurrent use.
type Server struct {
	c Config

	mu       sync.Mutex
	sessions map[string]*session
	closed   bool
	stats    Stats
}

// Stats are counters since the start.
type Stats struct {
	Sessions    uint64 // begun
	Finished    uint64 // sessions that completed a snapshot
	Refused     uint64 // calls without a grant
	SealedBytes uint64 // metadata given
	Bodies      uint64 // given
	BodyBytes   uint64
	Gone        uint64 // bodies that were asked for and are expunged
	// Last is when a puller last completed a snapshot; zero if none has since startup.
	Last time.Time
}

// New returns a Server. Close it.
func New(c Config) *Server {
	if c.Audit == nil {
		c.Audit = func(context.Context, string, bool) error { return nil }
	}
	return &Server{c: c, sessions: map[string]*session{}}
}

// Stats returns the counters.
func (s *Server) Stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stats
}

func (s *Server) updateStats(fn func(*Stats)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn(&s.stats)
}

// Close ends the sessions.
func (s *Server) Close() error {
	s.mu.Lock()
	s.closed = true
	all := s.sessions
	s.sessions = map[string]*session{}
	s.mu.Unlock()
	var errs []error
	for _, x := range all {
		errs = append(errs, x.close())
	}
	return errors.Join(errs...)
}

// Grant returns what the holder of a key may do, or grant.ErrRefused.
func (s *Server) Grant(spki []byte) (grant.BackupGrant, error) {
	r := s.c.Directory.Read()
	row, _, err := r.ClusterRecord(grant.Record)
	if err := errors.Join(err, r.Close()); err != nil {
		return grant.BackupGrant{}, err
	}
	list, err := rowseal.OpenRecord[[]grant.BackupGrant](s.c.Ring, grant.Record, row.Value)
	if err != nil {
		return grant.BackupGrant{}, err
	}
	g, err := grant.ByKey(list, spki)
	if err != nil {
		s.updateStats(func(t *Stats) { t.Refused++ })
	}
	return g, err
}

// Admit decides for the cluster port whether the holder of a key may connect.
func (s *Server) Admit(spki []byte) error {
	_, err := s.Grant(spki)
	return err
}

type keyType struct{}

// Serve serves one connection of a puller until it ends. The grant is asked for
// at every call, so that a revoked one ends at once.
func (s *Server) Serve(ctx context.Context, conn net.Conn, spki []byte) {
	ended := make(chan struct{})
	var once sync.Once
	end := func() { once.Do(func() { close(ended) }) }
	h := &http.Server{
		Handler:           boundary.WrapHandler(s.routes()),
		ReadHeaderTimeout: 10 * time.Second,
		ReadTimeout:       sessionIdle,
		IdleTimeout:       sessionIdle,
		BaseContext:       func(net.Listener) context.Context { return context.WithValue(ctx, keyType{}, spki) },
		ErrorLog:          slog.NewLogLogger(s.c.Log.Handler(), slog.LevelDebug),
		ConnState: func(_ net.Conn, st http.ConnState) {
			if st == http.StateClosed {
				end()
			}
		},
	}
	l := &oneListener{conn: conn, ended: ended}
	if err := h.Serve(l); err != nil && !errors.Is(err, errOneConn) {
		s.c.Log.Debug("backup connection", "err", err)
	}
	if err := h.Close(); err != nil {
		s.c.Log.Debug("backup connection", "err", err)
	}
}

// oneListener accepts one connection, then nothing until that has ended.
type oneListener struct {
	conn  net.Conn
	given bool
	ended chan struct{}
}

var errOneConn = errors.New("the connection has ended")

func (l *oneListener) Accept() (net.Conn, error) {
	if !l.given {
		l.given = true
		return l.conn, nil
	}
	<-l.ended
	return nil, errOneConn
}

func (l *oneListener) Close() error   { return nil }
func (l *oneListener) Addr() net.Addr { return l.conn.LocalAddr() }

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/status", s.requireGrant(s.serveStatus))
	mux.HandleFunc("POST /v1/open", s.requireGrant(s.openSession))
	mux.HandleFunc("GET /v1/head", s.requireGrant(s.serveKeys))
	mux.HandleFunc("GET /v1/chunks", s.requireGrant(s.serveChunkIDs))
	mux.HandleFunc("POST /v1/sealed", s.requireGrant(s.serveChunks))
	mux.HandleFunc("GET /v1/bodies", s.requireGrant(s.serveBodyList))
	mux.HandleFunc("GET /v1/log", s.requireGrant(s.serveLog))
	mux.HandleFunc("POST /v1/finish", s.requireGrant(s.finishSession))
	mux.HandleFunc("POST /v1/confirm", s.requireGrant(s.confirmPull))
	mux.HandleFunc("POST /v1/fetch", s.requireGrant(s.serveFetch))
	return mux
}

type handler func(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant) error

// badRequest is a call that this protocol does not have.
type badRequest struct{ what string }

func (b badRequest) Error() string { return b.what }

// requireGrant returns a handler that serves only the holders of a grant.
func (s *Server) requireGrant(h handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		spki, _ := r.Context().Value(keyType{}).([]byte)
		g, err := s.Grant(spki)
		if err != nil {
			s.answerError(w, r, &g, err)
			return
		}
		if r.URL.Path != "/v1/status" {
			if err := s.c.Audit(r.Context(), g.Name, r.URL.Path == "/v1/open"); err != nil {
				s.answerError(w, r, &g, err)
				return
			}
		}
		if err := h(&writer{ResponseWriter: w, c: http.NewResponseController(w)}, r, &g); err != nil {
			s.answerError(w, r, &g, err)
		}
	}
}

// answerError logs a failed call and answers with the status that fits the error.
func (s *Server) answerError(w http.ResponseWriter, r *http.Request, g *grant.BackupGrant, err error) {
	s.c.Log.Info("backup call failed", "call", r.URL.Path, "grant", g.Name, "err", err)
	code := http.StatusInternalServerError
	var bad badRequest
	switch {
	case errors.Is(err, grant.ErrRefused):
		code = http.StatusForbidden
	case errors.As(err, &bad):
		code = http.StatusBadRequest
	case errors.Is(err, errNoSession):
		code = http.StatusGone
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, cluster.ErrStopped), errors.Is(err, errBusy):
		code = http.StatusServiceUnavailable
	}
	http.Error(w, err.Error(), code)
}

// writer remembers whether an answer has begun: then an error is its last
// frame. A puller that does not read for as long as a session may be idle is
// cut off.
type writer struct {
	http.ResponseWriter
	c     *http.ResponseController
	begun bool
}

func (w *writer) Write(b []byte) (int, error) {
	w.begun = true
	if err := w.c.SetWriteDeadline(time.Now().Add(sessionIdle)); err != nil {
		return 0, err
	}
	return w.ResponseWriter.Write(b)
}

// endStream ends a stream of frames. An error becomes the last frame if the answer has begun,
// and is returned otherwise.
func endStream(w http.ResponseWriter, err error) error {
	if err == nil {
		return wire.Write(w, wire.KindEnd)
	}
	if x, ok := w.(*writer); ok && x.begun {
		return wire.Write(w, wire.KindError, []byte(err.Error()))
	}
	return err
}

func writeJSON(w http.ResponseWriter, v any) error {
	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(v)
}

func (s *Server) serveStatus(w http.ResponseWriter, r *http.Request, _ *grant.BackupGrant) error {
	st := wire.Status{Cluster: s.c.Cluster, Node: s.c.Node.String(), Complete: true, Members: s.c.Members().Nodes}
	for _, g := range append([]cluster.GroupID{cluster.Directory}, s.c.Groups.Mail()...) {
		if x, ok := s.c.Groups.Group(g); ok && x.IsLeader() {
			st.Leads++
		}
		if g != cluster.Directory && !s.c.Bodies.Complete(g) {
			st.Complete = false
		}
	}
	return writeJSON(w, st)
}

// findSession finds the session that a call is for.
func (s *Server) findSession(r *http.Request, g *grant.BackupGrant) (*session, error) {
	s.mu.Lock()
	x := s.sessions[g.Name]
	s.mu.Unlock()
	if x == nil || x.id != r.URL.Query().Get("session") || !x.touch() {
		return nil, errNoSession
	}
	return x, nil
}

func (s *Server) findGroup(r *http.Request, g *grant.BackupGrant) (*session, *pinned, error) {
	x, err := s.findSession(r, g)
	if err != nil {
		return nil, nil, err
	}
	n, err := strconv.ParseUint(r.URL.Query().Get("group"), 10, 32)
	if err != nil {
		return nil, nil, badRequest{"no group"}
	}
	for _, p := range x.groups {
		if p.id == cluster.GroupID(n) {
			return x, p, nil
		}
	}
	return nil, nil, badRequest{"no such group"}
}

// signer returns this node's key and certificate.
func (s *Server) signer() (ed25519.PrivateKey, []byte, error) {
	der, cert, ok := s.c.Ring.Identity()
	if !ok {
		return nil, nil, errors.New("the node has no certificate")
	}
	k, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, nil, errors.New("cannot parse the node's private key")
	}
	key, ok := k.(ed25519.PrivateKey)
	if !ok {
		return nil, nil, fmt.Errorf("the node's private key has the unsupported type %T", k)
	}
	return key, cert, nil
}
