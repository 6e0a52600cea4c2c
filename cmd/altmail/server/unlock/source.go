// Package unlock obtains the key that opens a node's keyring, and moves that key between
// a file and the other members, which then keep it in escrow (see package escrow).
package unlock

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/systemd"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/mailstore/escrow"
)

// Source returns the source of the unlock key that the configuration names.
// It calls passphrase only for key.source = "passphrase".
func Source(ctx context.Context, cfg *config.Config, passphrase func() ([]byte, error)) keyring.Source {
	switch cfg.Key.Source {
	case "passphrase":
		return keyring.PassphraseSource{Read: passphrase}
	case "credential":
		return keyring.CredentialSource{Name: cfg.Key.Credential}
	case config.SourcePeers:
		return peerSource{ctx, cfg.DataDir}
	}
	return keyring.FileSource{Path: cfg.Key.File}
}

// peerSource asks the other members once for this node's unlock key. Commands that run
// outside the node use it.
type peerSource struct {
	ctx context.Context
	dir string
}

func (peerSource) Method() keyring.Method { return keyring.MethodKey }

func (s peerSource) UnlockKey(keyring.Params) (key [keyring.KeySize]byte, err error) {
	receipt, err := escrow.ReadReceipt(s.dir)
	if err != nil {
		return key, fmt.Errorf("%w: %w", keyring.ErrKeySource, err)
	}
	key, err = receipt.Ask(s.ctx, dialGuest)
	if err != nil {
		return key, fmt.Errorf("%w: %w; if no other node is running, altmail key unlock --out FILE writes a key file for key.source = \"file\"", keyring.ErrKeySource, err)
	}
	return key, nil
}

func dialGuest(ctx context.Context, addr, proto string, ca [32]byte, cert *tls.Certificate) (net.Conn, error) {
	c, err := transport.DialGuest(ctx, addr, proto, ca, cert)
	if err != nil {
		return nil, err // avoid a typed nil in the interface
	}
	return c, nil
}

// WaitSource provides the unlock key of a node that starts: it asks until a member
// answers, or until a person brings the key (altmail key unlock).
type WaitSource struct {
	Context context.Context
	Config  *config.Config
	Log     *slog.Logger
	Removed error // returned if the node is no longer a member
}

// askEvery is the time between two rounds. Others may be starting, too.
const askEvery = 2 * time.Second

// Method implements keyring.Source.
func (WaitSource) Method() keyring.Method { return keyring.MethodKey }

// UnlockKey implements keyring.Source.
func (s WaitSource) UnlockKey(keyring.Params) (key [keyring.KeySize]byte, err error) {
	fail := func(err error) ([keyring.KeySize]byte, error) {
		return key, fmt.Errorf("%w: %w", keyring.ErrKeySource, err)
	}
	receipt, err := escrow.ReadReceipt(s.Config.DataDir)
	if err != nil {
		return fail(err)
	}
	ca, err := receipt.Fingerprint()
	if err != nil {
		return fail(err)
	}
	given, stop, err := s.listen()
	if err != nil {
		return fail(err)
	}
	defer stop()
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	logged := false
	for {
		key, err = receipt.Ask(s.Context, dialGuest)
		if err == nil {
			s.Log.Info("another member gave the unlock key")
			return key, nil
		}
		if errors.Is(err, cluster.ErrNotMember) && member.WasRemoved(s.Context, receipt.Node, ca, receipt.Nodes...) {
			return key, s.Removed
		}
		if !logged {
			s.Log.Warn("waiting for the unlock key from another member, or by altmail key unlock", "err", err)
			logged = true
		}
		// Otherwise systemd would treat the wait as a hung start.
		systemd.Notify("STATUS=waiting for the unlock key\nEXTEND_TIMEOUT_USEC=60000000")
		select {
		case <-s.Context.Done():
			return fail(context.Cause(s.Context))
		case key = <-given:
			s.Log.Info("an operator provided the unlock key")
			return key, nil
		case <-tick.C:
		}
	}
}

// Path is the URL path at which a waiting node accepts its unlock key.
const Path = "/unlock"

// listen accepts the key on the admin socket. It refuses a key that does not open the
// keyring and keeps waiting.
func (s WaitSource) listen() (given <-chan [keyring.KeySize]byte, stop func(), err error) {
	l, err := admin.Listen(s.Config.AdminSocket())
	if err != nil {
		return nil, nil, err
	}
	keys := make(chan [keyring.KeySize]byte, 1)
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+Path, func(w http.ResponseWriter, r *http.Request) { s.receiveKey(w, r, keys) })
	mux.HandleFunc("/", s.refuseCall)
	srv := admin.NewHTTPServer(mux, false)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			s.Log.Error("could not serve the admin socket", "err", err)
		}
	}()
	stop = func() {
		// The client that sent the key is still waiting for the response.
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if err := srv.Shutdown(ctx); err != nil {
			s.Log.Warn("could not close the admin socket", "err", err)
		}
		<-done
	}
	return keys, stop, nil
}

// receiveKey sends the key in a request to keys, if it opens the keyring.
func (s WaitSource) receiveKey(w http.ResponseWriter, r *http.Request, keys chan<- [keyring.KeySize]byte) {
	b, err := io.ReadAll(io.LimitReader(r.Body, keyring.KeySize+1))
	defer clear(b)
	if err != nil || len(b) != keyring.KeySize {
		http.Error(w, "not an unlock key", http.StatusBadRequest)
		return
	}
	key := [keyring.KeySize]byte(b)
	ring, err := keyring.Open(s.Config.KeyringPath(), keyring.KeySource(key))
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	ring.Close()
	select {
	case keys <- key:
	default: // a key was already received
	}
	w.WriteHeader(http.StatusNoContent)
}

var errWaiting = errors.New("the node waits for its unlock key: start another node, or run altmail key unlock")

// refuseCall answers any other request with errWaiting, in the protocol of the request.
func (s WaitSource) refuseCall(w http.ResponseWriter, r *http.Request) {
	rpc := connect.NewErrorWriter()
	if !rpc.IsSupported(r) {
		http.Error(w, errWaiting.Error(), http.StatusServiceUnavailable)
		return
	}
	if err := rpc.Write(w, r, connect.NewError(connect.CodeUnavailable, errWaiting)); err != nil {
		s.Log.Warn("could not answer a call on the admin socket", "err", err)
	}
}
