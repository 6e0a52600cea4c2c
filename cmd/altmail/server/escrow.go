package server

import (
	"context"
	"crypto/subtle"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/escrow"
)

// peerSource asks the other members once for this node's unlock key. Commands that run
// outside the node use it.
type peerSource struct {
	ctx context.Context
	dir string
}

func (peerSource) Method() keyring.Method { return keyring.MethodKey }

func (s peerSource) UnlockKey(keyring.Params) (key [keyring.KeySize]byte, err error) {
	t, err := escrow.ReadReceipt(s.dir)
	if err == nil {
		if key, err = t.Ask(s.ctx, dialGuest); err != nil {
			err = fmt.Errorf("%w; if no other node is running, altmail key unlock --write FILE writes a key file for key.source = \"file\"", err)
		}
	}
	if err != nil {
		return key, fmt.Errorf("%w: %w", keyring.ErrKeySource, err)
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

// waitSource is peerSource for a node that starts: it asks until a member
// answers, or until a person brings the key (altmail key unlock).
type waitSource struct {
	ctx context.Context
	cfg *config.Config
	log *slog.Logger
}

// askEvery is the time between two rounds. Others may be starting, too.
const askEvery = 2 * time.Second

func (waitSource) Method() keyring.Method { return keyring.MethodKey }

func (s waitSource) UnlockKey(keyring.Params) (key [keyring.KeySize]byte, err error) {
	fail := func(err error) ([keyring.KeySize]byte, error) {
		return key, fmt.Errorf("%w: %w", keyring.ErrKeySource, err)
	}
	t, err := escrow.ReadReceipt(s.cfg.DataDir)
	if err != nil {
		return fail(err)
	}
	ca, err := t.Fingerprint()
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
	for said := false; ; {
		if key, err = t.Ask(s.ctx, dialGuest); err == nil {
			s.log.Info("another member gave the unlock key")
			return key, nil
		}
		if errors.Is(err, cluster.ErrNotMember) && member.WasRemoved(s.ctx, t.Node, ca, t.Nodes...) {
			return key, removedError(s.cfg)
		}
		if !said {
			s.log.Warn("waiting for the unlock key from another member, or by altmail key unlock", "err", err)
			said = true
		}
		// Otherwise systemd would treat the wait as a hung start.
		notify("STATUS=waiting for the unlock key\nEXTEND_TIMEOUT_USEC=60000000")
		select {
		case <-s.ctx.Done():
			return fail(context.Cause(s.ctx))
		case key = <-given:
			s.log.Info("an operator provided the unlock key")
			return key, nil
		case <-tick.C:
		}
	}
}

// UnlockPath is the URL path at which a waiting node accepts its unlock key.
const UnlockPath = "/unlock"

// listen accepts the key on the admin socket. It refuses a key that does not open the
// keyring and keeps waiting.
func (s waitSource) listen() (given <-chan [keyring.KeySize]byte, stop func(), err error) {
	l, err := admin.Listen(s.cfg.AdminSocket())
	if err != nil {
		return nil, nil, err
	}
	ch := make(chan [keyring.KeySize]byte, 1)
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+UnlockPath, func(w http.ResponseWriter, r *http.Request) {
		b, err := io.ReadAll(io.LimitReader(r.Body, keyring.KeySize+1))
		defer clear(b)
		if err != nil || len(b) != keyring.KeySize {
			http.Error(w, "not an unlock key", http.StatusBadRequest)
			return
		}
		key := [keyring.KeySize]byte(b)
		ring, err := keyring.Open(s.cfg.KeyringPath(), keyring.KeySource(key))
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		ring.Close()
		select {
		case ch <- key:
		default: // a key was already received
		}
		w.WriteHeader(http.StatusNoContent)
	})
	waits := errors.New("the node waits for its unlock key: start another node, or run altmail key unlock")
	rpc := connect.NewErrorWriter()
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if !rpc.IsSupported(r) {
			http.Error(w, waits.Error(), http.StatusServiceUnavailable)
		} else if err := rpc.Write(w, r, connect.NewError(connect.CodeUnavailable, waits)); err != nil {
			s.log.Warn("the operator's socket", "err", err)
		}
	})
	srv := admin.NewHTTPServer(mux, false)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			s.log.Error("the operator's socket", "err", err)
		}
	}()
	return ch, func() {
		// The client that sent the key is still waiting for the response.
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if err := srv.Shutdown(ctx); err != nil {
			s.log.Warn("the operator's socket", "err", err)
		}
		<-done
	}, nil
}

// newEscrow creates the server that gives other members their unlock keys.
func (n *Node) newEscrow() *escrow.Server {
	return escrow.NewServer(escrow.Config{
		Ring:    n.ring,
		Setting: func() ([]byte, error) { return n.lookup.Setting(escrow.Setting) },
		Member: func(id cluster.NodeID) (name, addr string, ok bool) {
			nodes, err := n.members.Store.Nodes()
			if err != nil {
				return "", "", false
			}
			for _, m := range nodes {
				if m.ID == id {
					return m.Name, m.Address, true
				}
			}
			return "", "", false
		},
		Released: func(name string) { n.bg.Go(func() { n.recordRelease(name) }) },
		Log:      n.log,
	})
}

// recordRelease records that a key was released, retrying until it succeeds. It runs
// after the release: following a power loss, there is no majority to commit the record
// until the second node has its key.
func (n *Node) recordRelease(name string) {
	t := time.NewTicker(askEvery)
	defer t.Stop()
	for {
		err := n.audit.Limited(n.ctx, audit.Event{Verb: "key release", Object: name, Outcome: audit.Done})
		if err == nil {
			return
		}
		select {
		case <-n.ctx.Done():
			n.log.Error("could not record the release of an unlock key in the audit log", "node", name, "err", err)
			return
		case <-t.C:
		}
	}
}

// escrowGuest lets members without their unlock key in at the port between
// nodes.
func (n *Node) escrowGuest() *transport.Guest {
	return &transport.Guest{
		Proto: escrow.Proto,
		Admit: func(spki []byte) error {
			if !n.wired.Load() {
				return errNotWired
			}
			return n.escrow.Admit(spki)
		},
		Serve: func(ctx context.Context, c net.Conn, spki []byte) { n.escrow.Serve(ctx, c, spki) },
	}
}

// otherAddrs lists where the other members are reached.
func (n *Node) otherAddrs() ([]string, error) {
	nodes, err := n.members.Store.Nodes()
	var out []string
	for _, m := range nodes {
		if m.ID != n.port.Self() && !m.Leaving {
			out = append(out, m.Address)
		}
	}
	return out, err
}

// refreshReceipt keeps the addresses in this node's receipt current.
func (n *Node) refreshReceipt() {
	t := time.NewTicker(time.Minute)
	defer t.Stop()
	for {
		addrs, err := n.otherAddrs()
		if err == nil {
			err = escrow.Refresh(n.cfg.DataDir, addrs)
		}
		if err != nil {
			n.log.Error("could not update this node's unlock receipt", "err", err)
		}
		select {
		case <-n.ctx.Done():
			return
		case <-t.C:
		}
	}
}

// changeSource changes where this node's unlock key comes from.
func (n *Node) changeSource(ctx context.Context, r *adminpb.SetKeySourceRequest) (*adminpb.SetKeySourceResponse, error) {
	switch r.Source {
	case config.SourcePeers:
		return n.giveAway(ctx, r.Recipients)
	case config.SourceFile:
		return n.takeBack(ctx)
	}
	return nil, fmt.Errorf("%w: the key source must be peers or file", cluster.ErrRefused)
}

// giveAway hands the unlock key to the other members. Each step may be repeated:
// until the keyring is sealed anew the former key opens it, and from then on the
// members have the new one.
func (n *Node) giveAway(ctx context.Context, recipients []string) (*adminpb.SetKeySourceResponse, error) {
	to, err := grant.Recipients(recipients)
	if err != nil {
		return nil, err
	}
	addrs, err := n.otherAddrs()
	if err != nil {
		return nil, err
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w: there is no other member to keep the key", cluster.ErrRefused)
	}
	pkcs8, spki, err := escrow.GuestKey(n.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	id := n.local.Identity()
	var key [keyring.KeySize]byte
	defer clear(key[:])
	err = n.changeEscrow(ctx, func(list []escrow.Held) ([]escrow.Held, error) {
		h, ok := escrow.Of(list, id.Node)
		if !ok || n.inFile(h.Unlock) {
			if key, err = keyring.NewUnlockKey(); err != nil {
				return nil, err
			}
			h = escrow.Held{Node: id.Node, Unlock: key[:], Created: time.Now().UnixMilli()}
		}
		// Keep an existing key, because the keyring may be sealed under it.
		key = [keyring.KeySize]byte(h.Unlock)
		h.Guest = spki
		return escrow.Put(list, h), nil
	})
	if err != nil {
		return nil, err
	}
	sealed, err := escrow.SealFor(to, key[:])
	if err != nil {
		return nil, err
	}
	ca := pki.Fingerprint(id.CA)
	t := &escrow.Receipt{Node: id.Node, Cluster: id.Cluster, CA: hex.EncodeToString(ca[:]), Nodes: addrs, Key: pkcs8, Sealed: sealed}
	if err := t.Write(n.cfg.DataDir); err != nil {
		return nil, err
	}
	if err := n.resealed(config.SourcePeers, keyring.KeySource(key)); err != nil {
		return nil, err
	}
	n.log.Info("the other members keep this node's unlock key")
	out := &adminpb.SetKeySourceResponse{}
	if n.cfg.Key.Source == config.SourceFile {
		out.Former = n.cfg.Key.File
	}
	return out, nil
}

// resealed seals the keyring under another unlock key. The new source applies from
// then on, even if later steps fail.
func (n *Node) resealed(source string, key keyring.Source) error {
	if err := n.ring.Reseal(key); err != nil {
		return err
	}
	n.source.Store(&source)
	return nil
}

// inFile reports whether the key file contains this unlock key, as after altmail key
// unlock --write. A copy of the file must not open data written from now on. If the
// node does not start from the file, the key must stay until the keyring has another.
func (n *Node) inFile(key []byte) bool {
	if n.cfg.Key.Source != config.SourceFile {
		return false
	}
	k, err := keyring.FileSource{Path: n.cfg.Key.File}.UnlockKey(keyring.Params{})
	defer clear(k[:])
	return err == nil && subtle.ConstantTimeCompare(k[:], key) == 1
}

// takeBack moves the unlock key from the other members back to a file.
func (n *Node) takeBack(ctx context.Context) (*adminpb.SetKeySourceResponse, error) {
	err := keyring.CreateFileKey(n.cfg.Key.File)
	if err != nil && !errors.Is(err, keyring.ErrExists) {
		return nil, err
	}
	if err := n.resealed(config.SourceFile, keyring.FileSource{Path: n.cfg.Key.File}); err != nil {
		return nil, err
	}
	if err := escrow.RemoveReceipt(n.cfg.DataDir); err != nil {
		return nil, err
	}
	self := n.local.Identity().Node
	err = n.changeEscrow(ctx, func(list []escrow.Held) ([]escrow.Held, error) {
		return escrow.Remove(list, func(id cluster.NodeID) bool { return id == self }), nil
	})
	if err != nil {
		return nil, err
	}
	n.log.Info("this node's unlock key is in a file", "file", n.cfg.Key.File)
	return &adminpb.SetKeySourceResponse{}, nil
}

// changeEscrow changes the list of keys, and drops those of nodes that are gone.
func (n *Node) changeEscrow(ctx context.Context, change func([]escrow.Held) ([]escrow.Held, error)) error {
	return n.commit.ChangeSetting(ctx, escrow.Setting, func(old []byte) ([]byte, error) {
		list, err := escrow.Open(n.ring, old)
		if err != nil {
			return nil, err
		}
		nodes, err := n.members.Store.Nodes()
		if err != nil {
			return nil, err
		}
		here := map[cluster.NodeID]bool{}
		for _, m := range nodes {
			here[m.ID] = true
		}
		list, err = change(escrow.Remove(list, func(id cluster.NodeID) bool { return !here[id] }))
		if err != nil {
			return nil, err
		}
		return escrow.Seal(n.ring, list)
	})
}
