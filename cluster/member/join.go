package member

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// JoinALPN is the protocol name of the join call on the cluster port.
const JoinALPN = "altmail-join/5"

// maxJoinFrame bounds one message of the join call.
const maxJoinFrame = 256 << 10

// joinTimeout bounds the whole call.
const joinTimeout = 30 * time.Second

// joinRequest is the request of a new node. The token's secret is never sent.
type joinRequest struct {
	Token   []byte `json:"token"` // its public id
	CSR     []byte `json:"csr"`
	Proof   []byte `json:"proof"`
	Node    string `json:"node"`
	Name    string `json:"name"`
	Address string `json:"address"`
	Level   uint32 `json:"level"`
	// Query, in place of all other fields, asks whether a node was removed.
	Query *cluster.NodeID `json:"query,omitempty"`
}

// joinReply carries an error, or a joinGrant with proof that the sender knows the
// token.
type joinReply struct {
	Error  string `json:"error,omitempty"`
	Grant  []byte `json:"grant,omitempty"`
	Answer []byte `json:"answer,omitempty"`
	// Removed answers a query: a majority confirms that the node is no member.
	Removed bool `json:"removed,omitempty"`
}

// joinGrant holds the data that a node needs to become a member.
type joinGrant struct {
	Cluster string            `json:"cluster"`
	Cert    []byte            `json:"cert"`
	CA      []byte            `json:"ca"`
	Roots   map[uint32][]byte `json:"roots"`
	Current uint32            `json:"current"` // root epoch to seal under
	Index   []byte            `json:"index"`
	Nodes   []Node            `json:"nodes"`
	Groups  []cluster.GroupID `json:"groups"`
}

// Init creates a single-node cluster in an empty keyring. The groups are created when
// the node first serves.
func Init(ring *keyring.Ring, name, address string, mailGroups, level uint32) (Identity, error) {
	if err := checkName(name); err != nil {
		return Identity{}, err
	}
	if mailGroups < 1 || mailGroups > MaxMailGroups {
		return Identity{}, errors.New("the number of mail groups must be between 1 and 256")
	}
	var raw [8]byte
	if _, err := rand.Read(raw[:]); err != nil {
		return Identity{}, err
	}
	clusterID := hex.EncodeToString(raw[:]) + ".1"
	if _, err := ring.NewRoot(); err != nil {
		return Identity{}, err
	}
	ca, err := pki.NewCA(clusterID, time.Now())
	if err != nil {
		return Identity{}, err
	}
	caKey, err := ca.KeyPKCS8()
	if err != nil {
		return Identity{}, err
	}
	sealedCA, err := ring.SealRoot(keyring.KindCAKey, []byte(clusterID), encodeCA(ca.Cert().Raw, caKey))
	if err != nil {
		return Identity{}, err
	}
	node, key, csr, err := newNode()
	if err != nil {
		return Identity{}, err
	}
	cert, err := ca.Sign(csr, node.String(), pki.NodeTTL, time.Now())
	if err != nil {
		return Identity{}, err
	}
	pub, err := pki.ParseCSR(csr)
	if err != nil {
		return Identity{}, err
	}
	id := Identity{
		Node:    node,
		Name:    name,
		Address: address,
		Cluster: clusterID,
		CA:      ca.Cert().Raw,
		Seed:    &Seed{CAKey: sealedCA, MailGroups: mailGroups},
		Groups:  []cluster.GroupID{cluster.Directory},
		Peers:   []Node{{ID: node, Name: name, Address: address, PublicKey: pub, Level: level}},
	}
	for g := uint32(1); g <= mailGroups; g++ {
		id.Groups = append(id.Groups, cluster.GroupID(g))
	}
	return id, saveIdentity(ring, id, key, cert)
}

// checkName refuses names that would be ambiguous or unreadable on a terminal.
func checkName(name string) error {
	isForbidden := func(r rune) bool { return !unicode.IsPrint(r) || r == ' ' || r == '/' }
	hasValidLength := len(name) >= 1 && len(name) <= 63
	if !hasValidLength || !utf8.ValidString(name) || strings.ContainsFunc(name, isForbidden) {
		return errors.New("a node's name has 1 to 63 bytes, no spaces, slashes or control characters")
	}
	return nil
}

func checkAddress(addr string) error {
	if len(addr) > 255 {
		return errors.New("bad address")
	}
	if _, _, err := net.SplitHostPort(addr); err != nil {
		return fmt.Errorf("bad address: %w", err)
	}
	return nil
}

// newNode makes a node's id, key (PKCS #8) and certificate request.
func newNode() (node cluster.NodeID, keyDER, csr []byte, err error) {
	if _, err := rand.Read(node[:]); err != nil {
		return cluster.NodeID{}, nil, nil, fmt.Errorf("make a node id: %w", err)
	}
	key, err := pki.NewKey()
	if err != nil {
		return cluster.NodeID{}, nil, nil, fmt.Errorf("make a node key: %w", err)
	}
	keyDER, err = pki.MarshalKey(key)
	if err != nil {
		return cluster.NodeID{}, nil, nil, fmt.Errorf("encode the node key: %w", err)
	}
	csr, err = pki.NewCSR(key)
	if err != nil {
		return cluster.NodeID{}, nil, nil, fmt.Errorf("make a certificate request: %w", err)
	}
	return node, keyDER, csr, nil
}

// saveIdentity stores the certificate and the identity. The identity comes last, because it
// marks the node as initialized.
func saveIdentity(ring *keyring.Ring, id Identity, key, cert []byte) error {
	if err := ring.SetIdentity(key, cert); err != nil {
		return err
	}
	l := &Local{facts: ring}
	return l.Update(func(i *Identity) { *i = id })
}

// pendingFact keeps the key of a join under way, so that the same command can
// be given again after a lost answer: a token is bound to the first key.
const pendingFact = "member-pending"

type pending struct {
	Node cluster.NodeID `json:"node"`
	Key  []byte         `json:"key"`
}

// Join makes this node a member of the token's cluster: it asks the token's
// nodes in turn until one grants it. It may be repeated with the same token.
func Join(ctx context.Context, ring *keyring.Ring, tok *pki.Token, name, address string, level uint32) (Identity, error) {
	p, err := loadOrCreatePending(ring)
	if err != nil {
		return Identity{}, err
	}
	key, err := x509.ParsePKCS8PrivateKey(p.Key)
	if err != nil {
		return Identity{}, fmt.Errorf("join under way: %w", err)
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return Identity{}, errors.New("join under way: not a signing key")
	}
	csr, err := pki.NewCSR(signer)
	if err != nil {
		return Identity{}, err
	}
	req := joinRequest{
		Token:   tok.ID[:],
		CSR:     csr,
		Node:    p.Node.String(),
		Name:    name,
		Address: address,
		Level:   level,
	}
	var errs []error
	for _, addr := range tok.Addrs {
		grant, err := requestGrant(ctx, addr, tok, req)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", addr, err))
			continue
		}
		return acceptGrant(ring, grant, p, name, address)
	}
	return Identity{}, fmt.Errorf("could not join: %w", errors.Join(errs...))
}

// requestGrant asks one member to admit a node, unless its cluster is too old for that node.
func requestGrant(ctx context.Context, addr string, tok *pki.Token, req joinRequest) (*joinGrant, error) {
	if err := checkClusterLevel(ctx, addr, tok, req); err != nil {
		return nil, err
	}
	return askToJoin(ctx, addr, tok, req)
}

// loadOrCreatePending returns the id and key of the join under way, or stores new ones.
func loadOrCreatePending(ring *keyring.Ring) (pending, error) {
	if b, ok := ring.Get(pendingFact); ok {
		var p pending
		if err := json.Unmarshal(b, &p); err != nil {
			return pending{}, fmt.Errorf("join under way: %w", err)
		}
		return p, nil
	}

	node, key, _, err := newNode()
	if err != nil {
		return pending{}, err
	}
	p := pending{Node: node, Key: key}
	b, err := json.Marshal(p)
	if err != nil {
		return pending{}, err
	}
	if err := ring.Put(pendingFact, b); err != nil {
		return pending{}, err
	}
	return p, nil
}

// acceptGrant stores the keys and the identity that a member has granted.
func acceptGrant(ring *keyring.Ring, g *joinGrant, p pending, name, address string) (Identity, error) {
	for _, e := range slices.Sorted(maps.Keys(g.Roots)) {
		if len(g.Roots[e]) != keyring.KeySize {
			return Identity{}, errors.New("root key of a wrong size")
		}
		if err := ring.AddRoot(keyring.Epoch(e), [32]byte(g.Roots[e])); err != nil {
			return Identity{}, err
		}
	}
	if err := ring.UseRoot(keyring.Epoch(g.Current)); err != nil {
		return Identity{}, err
	}
	if len(g.Index) != keyring.KeySize {
		return Identity{}, errors.New("index key of a wrong size")
	}
	if err := ring.SetIndexKey([32]byte(g.Index)); err != nil {
		return Identity{}, err
	}
	id := Identity{
		Node:    p.Node,
		Name:    name,
		Address: address,
		Cluster: g.Cluster,
		CA:      g.CA,
		Groups:  g.Groups,
		Peers:   g.Nodes,
	}
	return id, saveIdentity(ring, id, p.Key, g.Cert)
}

// dialJoin opens a join connection with the deadline of ctx.
func dialJoin(ctx context.Context, addr string, ca [32]byte) (*tls.Conn, error) {
	d := tls.Dialer{Config: &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{JoinALPN},
		// The chain is checked against the CA's fingerprint instead.
		InsecureSkipVerify: true,
		VerifyPeerCertificate: func(shown [][]byte, _ [][]*x509.Certificate) error {
			_, _, err := pki.VerifyPinned(shown, ca, time.Now())
			return err
		},
	}}
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	if err := c.SetDeadline(deadline); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c.(*tls.Conn), nil
}

// askToJoin makes the join call to one address.
func askToJoin(ctx context.Context, addr string, tok *pki.Token, req joinRequest) (*joinGrant, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	conn, err := dialJoin(ctx, addr, tok.CA)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	state := conn.ConnectionState()
	exporter, err := state.ExportKeyingMaterial(pki.ExporterLabel, nil, 32)
	if err != nil {
		return nil, err
	}
	proof, err := tok.Prove(exporter, req.CSR)
	if err != nil {
		return nil, err
	}
	req.Proof = proof[:]
	if err := writeFrame(conn, req); err != nil {
		return nil, err
	}
	var reply joinReply
	if err := readFrame(conn, &reply); err != nil {
		return nil, err
	}
	if reply.Error != "" {
		return nil, parseRefusal(reply.Error)
	}
	ok, err := tok.VerifyAnswer(exporter, reply.Grant, reply.Answer)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, errors.New("join reply failed authentication: the sender does not know the token")
	}
	var g joinGrant
	if err := json.Unmarshal(reply.Grant, &g); err != nil {
		return nil, err
	}
	ca, err := pki.ParseCACert(g.CA)
	if err != nil || pki.Fingerprint(ca.Raw) != tok.CA {
		return nil, pki.ErrFingerprint
	}
	return &g, nil
}

// wireRefusals are the texts by which a joining node recognizes these errors in a join
// reply. They are part of the protocol.
var wireRefusals = map[error]string{
	ErrNoToken:   "member: no such join token, or it is used up or expired",
	ErrNameTaken: "member: a node of that name or id exists",
}

// parseRefusal converts the error text of a reply to an error that errors.Is can match.
func parseRefusal(text string) error {
	for err, wire := range wireRefusals {
		if strings.HasPrefix(text, wire) {
			return err
		}
	}
	if rest, ok := strings.CutPrefix(text, ErrTooOld.Error()); ok {
		return fmt.Errorf("%w%s", ErrTooOld, rest)
	}
	return errors.New(text)
}

// writeFrame writes a frame of the join call, which is a big-endian length and that much JSON.
func writeFrame(w io.Writer, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(b) > maxJoinFrame {
		return errors.New("join message too long")
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	return err
}

func readFrame(r io.Reader, v any) error {
	var l [4]byte
	if _, err := io.ReadFull(r, l[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(l[:])
	if n > maxJoinFrame {
		return errors.New("join message too long")
	}
	// The buffer grows as the bytes arrive, because a stranger may announce any length.
	var b bytes.Buffer
	if _, err := io.CopyN(&b, r, int64(n)); err != nil {
		return err
	}
	return json.Unmarshal(b.Bytes(), v)
}
