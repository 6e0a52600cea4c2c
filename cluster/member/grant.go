package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// NewToken makes a one-time join token that lives for ttl.
func (m *Manager) NewToken(ctx context.Context, ttl time.Duration) (*pki.Token, time.Time, error) {
	if ttl <= 0 {
		ttl = time.Hour
	}
	if ttl > MaxTokenTime {
		return nil, time.Time{}, fmt.Errorf("%w: a join token lasts at most %v", cluster.ErrRefused, MaxTokenTime)
	}
	if err := m.Store.Sync(ctx); err != nil {
		return nil, time.Time{}, err
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return nil, time.Time{}, err
	}
	var addrs []string
	for _, n := range nodes {
		if n.ID == m.Self {
			addrs = append([]string{n.Address}, addrs...)
		} else if !n.Leaving {
			addrs = append(addrs, n.Address)
		}
	}
	if len(addrs) == 0 {
		return nil, time.Time{}, fmt.Errorf("%w: the cluster is still starting; try again", cluster.ErrUnavailable)
	}
	tok, err := pki.NewToken(addrs[:min(len(addrs), 5)], pki.Fingerprint(m.Local.Identity().CA))
	if err != nil {
		return nil, time.Time{}, err
	}
	verifier, err := tok.Verifier()
	if err != nil {
		return nil, time.Time{}, err
	}
	sealed, err := m.Ring.SealRoot(keyring.KindJoinToken, tok.ID[:], verifier[:])
	if err != nil {
		return nil, time.Time{}, err
	}
	// The member store's time is ahead of the clock if a fast clock has been corrected.
	now := m.now()
	if at := m.Store.Time(); at.After(now) {
		now = at
	}
	expires := now.Add(ttl)
	return tok, expires, m.Store.PutToken(ctx, tok.ID[:], Token{Verifier: sealed, Expires: expires})
}

// ServeJoin answers one join call on a connection whose TLS exporter value is
// given. It closes the connection.
func (m *Manager) ServeJoin(ctx context.Context, conn net.Conn, exporter []byte) {
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if dl, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(dl); err != nil {
			return
		}
	}
	var req joinRequest
	if err := readFrame(conn, &req); err != nil {
		return
	}
	reply := m.answerJoin(ctx, &req, exporter, conn.RemoteAddr())
	if err := writeFrame(conn, reply); err != nil {
		m.joinLog.Do(func() { m.Log.Warn("could not answer a join request", "err", err) })
	}
}

// answerJoin returns the reply to a query or to a request to join.
func (m *Manager) answerJoin(ctx context.Context, req *joinRequest, exporter []byte, remote net.Addr) joinReply {
	if req.Query != nil {
		ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
		defer cancel()
		listed, err := m.isListed(ctx, *req.Query)
		if err != nil {
			return joinReply{} // an error proves no removal
		}
		return joinReply{Removed: !listed}
	}

	grant, answer, err := m.grantJoin(ctx, req, exporter)
	if errors.Is(err, ErrTooOld) && req.Level == 0 { // see checkClusterLevel
		return joinReply{Error: formatRefusal(err)}
	}
	if err != nil {
		// Do not log fields of an unauthenticated request.
		m.joinLog.Do(func() { m.Log.Warn("refused a join request", "remote", remote, "err", err) })
		return joinReply{Error: formatRefusal(err)}
	}
	return joinReply{Grant: grant, Answer: answer}
}

// formatRefusal returns the text of an error in a join reply. parseRefusal reverses it.
func formatRefusal(err error) string {
	for known, wire := range wireRefusals {
		if errors.Is(err, known) {
			return wire
		}
	}
	return err.Error()
}

// grantJoin checks a request, adds the node to the member store and returns its grant. It has
// no rate limit of its own, because strangers could use that up. Tokens are too long to
// guess, and the port's admission bounds the work of each network.
func (m *Manager) grantJoin(ctx context.Context, req *joinRequest, exporter []byte) (grant, answer []byte, err error) {
	joiner, err := parseJoiner(req)
	if err != nil {
		return nil, nil, err
	}
	tok, verifier, err := m.checkProof(ctx, req, exporter)
	if err != nil {
		return nil, nil, err
	}
	if err := m.checkJoiner(joiner, tok); err != nil {
		return nil, nil, err
	}

	if err := m.bindToken(ctx, req.Token, joiner); err != nil {
		return nil, nil, err
	}
	if err := m.Trust(ctx, joiner.Name, false); err != nil {
		return nil, nil, err
	}
	nodes, err := m.addJoiner(ctx, joiner)
	if err != nil {
		return nil, nil, err
	}
	m.Kick()

	grant, err = m.encodeGrant(req, nodes)
	if err != nil {
		return nil, nil, err
	}
	a := pki.Answer(verifier, exporter, grant)
	return grant, a[:], nil
}

// parseJoiner returns the node that a request describes.
func parseJoiner(req *joinRequest) (Node, error) {
	id, err := cluster.ParseNodeID(req.Node)
	if err != nil {
		return Node{}, err
	}
	if err := checkName(req.Name); err != nil {
		return Node{}, err
	}
	if err := checkAddress(req.Address); err != nil {
		return Node{}, err
	}
	pub, err := pki.ParseCSR(req.CSR)
	if err != nil {
		return Node{}, err
	}
	return Node{ID: id, Name: req.Name, Address: req.Address, PublicKey: pub, Level: req.Level}, nil
}

// checkJoiner refuses a node whose feature level is too low or whose name is taken.
func (m *Manager) checkJoiner(joiner Node, tok Token) error {
	if need := m.findJoinLevel(); joiner.Level < need {
		return fmt.Errorf("%w"+levelsFormat, ErrTooOld, joiner.Level, need)
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	// A mistaken name must not cost the token. PutNode decides if two nodes race for a name.
	hasName := func(n Node) bool { return n.Name == joiner.Name && n.ID != joiner.ID }
	if len(tok.UsedBy) == 0 && slices.ContainsFunc(nodes, hasName) {
		return ErrNameTaken
	}
	return nil
}

// bindToken uses a token. The first use binds it to the node's key; the same key may repeat that
// until the token expires (H19).
func (m *Manager) bindToken(ctx context.Context, id []byte, joiner Node) error {
	err := m.Store.UseToken(ctx, id, joiner.PublicKey)
	if err == nil {
		return nil
	}
	// It may also have expired by the cluster's time, which can be ahead.
	current, _, readErr := m.Store.Token(id)
	usedByOther := readErr == nil && len(current.UsedBy) > 0 && string(current.UsedBy) != string(joiner.PublicKey)
	if errors.Is(err, ErrNoToken) && usedByOther {
		return errors.Join(err, m.Trust(ctx, joiner.Name, true))
	}
	return err
}

// addJoiner adds a node to the member store, unless an earlier request did. It returns all members.
func (m *Manager) addJoiner(ctx context.Context, joiner Node) ([]Node, error) {
	nodes, err := m.Store.Nodes()
	if err != nil {
		return nil, err
	}
	if have, ok := findNode(nodes, joiner.ID); ok && string(have.PublicKey) == string(joiner.PublicKey) {
		return nodes, nil
	}
	if err := m.Store.PutNode(ctx, joiner, true); err != nil {
		return nil, err
	}
	m.Log.Info("node joins", "node", joiner.ID, "name", joiner.Name, "address", joiner.Address)
	return append(nodes, joiner), nil
}

// checkProof returns the token of a request and its verifier. It returns ErrNoToken unless the
// request proves that the joining node knows a token that has not expired.
func (m *Manager) checkProof(ctx context.Context, req *joinRequest, exporter []byte) (Token, *[32]byte, error) {
	if err := m.Store.Sync(ctx); err != nil {
		return Token{}, nil, err
	}
	tok, ok, err := m.Store.Token(req.Token)
	if err != nil {
		return Token{}, nil, err
	}
	if !ok || m.now().After(tok.Expires) {
		return Token{}, nil, ErrNoToken
	}
	v, err := m.Ring.OpenRoot(keyring.KindJoinToken, req.Token, tok.Verifier)
	if err != nil {
		return Token{}, nil, err
	}
	if len(v) != 32 {
		return Token{}, nil, ErrNoToken
	}
	verifier := (*[32]byte)(v)
	if !pki.VerifyProof(verifier, exporter, req.CSR, req.Proof) {
		return Token{}, nil, ErrNoToken
	}
	return tok, verifier, nil
}

// encodeGrant returns what a joining node gets: its certificate, the keys and the members.
func (m *Manager) encodeGrant(req *joinRequest, nodes []Node) ([]byte, error) {
	ca, err := m.openCA()
	if err != nil {
		return nil, err
	}
	cert, err := ca.Sign(req.CSR, req.Node, pki.NodeTTL, time.Now())
	if err != nil {
		return nil, err
	}
	groups, err := m.Store.Groups()
	if err != nil {
		return nil, err
	}
	g := joinGrant{
		Cluster: m.Local.Identity().Cluster,
		Cert:    cert,
		CA:      ca.Cert().Raw,
		Roots:   map[uint32][]byte{},
		Current: uint32(m.Ring.CurrentRoot()),
		Nodes:   nodes,
		Groups:  append([]cluster.GroupID{cluster.Directory}, groups...),
	}
	for e, k := range m.Ring.Roots() {
		g.Roots[uint32(e)] = k[:]
	}
	index, ok := m.Ring.IndexKey()
	if !ok {
		return nil, errors.New("no index key")
	}
	g.Index = index[:]
	return json.Marshal(g)
}
