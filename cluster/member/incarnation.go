package member

import (
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// Refounded describes the first node of a new cluster incarnation, which continues
// with the state of the former one.
type Refounded struct {
	Self     Node   `json:"self"`
	Cluster  string `json:"cluster"`   // its id, with the new incarnation
	SealedCA []byte `json:"sealed_ca"` // for the directory
	// Step records the caller's progress; see SavePlan.
	Step int `json:"step"`
	// OpensLogins records the caller's choice, which a resumed run must repeat.
	OpensLogins bool `json:"opens_logins,omitempty"`
	// Survivors are the other nodes whose data a recovery merges. Sources names the one that a group
	// continues from, unless that is this node.
	Survivors []Node                             `json:"survivors,omitempty"`
	Sources   map[cluster.GroupID]cluster.NodeID `json:"sources,omitempty"`

	ID   Identity `json:"id"`
	Key  []byte   `json:"key"`
	Cert []byte   `json:"cert"`
}

// Refound creates the keys, CA and identity for the first node of a new incarnation of
// the cluster former. The ring already holds that cluster's root keys. The node exists
// only after Keep.
func Refound(
	ring *keyring.Ring, former, name, address string, groups []cluster.GroupID, level uint32,
) (*Refounded, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	next, err := NextIncarnation(former)
	if err != nil {
		return nil, err
	}
	ca, err := pki.NewCA(next, time.Now())
	if err != nil {
		return nil, err
	}
	caKey, err := ca.KeyPKCS8()
	if err != nil {
		return nil, err
	}
	r := &Refounded{Cluster: next}
	r.SealedCA, err = ring.SealRoot(keyring.KindCAKey, []byte(next), encodeCA(ca.Cert().Raw, caKey))
	if err != nil {
		return nil, err
	}
	node, key, csr, err := newNode()
	if err != nil {
		return nil, err
	}
	r.Cert, err = ca.Sign(csr, node.String(), pki.NodeTTL, time.Now())
	if err != nil {
		return nil, err
	}
	r.Key = key
	pub, err := pki.ParseCSR(csr)
	if err != nil {
		return nil, err
	}
	r.Self = Node{ID: node, Name: name, Address: address, PublicKey: pub, Level: level}
	r.ID = Identity{
		Node:         node,
		Name:         name,
		Address:      address,
		Cluster:      next,
		CA:           ca.Cert().Raw,
		Groups:       groups,
		Incarnations: map[cluster.GroupID]uint32{},
		Peers:        []Node{r.Self},
	}
	for _, g := range groups {
		r.ID.Incarnations[g] = 1
	}
	return r, nil
}

// Keep stores the new identity in ring. It must be the last step, because a node with
// an identity can be started. It is idempotent.
func (r *Refounded) Keep(ring *keyring.Ring) error {
	if err := saveIdentity(ring, r.ID, r.Key, r.Cert); err != nil {
		return err
	}
	return ring.Put(planFact, nil)
}

// planFact holds the plan of a recovery in progress. The node must not start while it
// exists, because its data is only partly converted.
const planFact = "member-refound"

// SavePlan stores r in the old node's keyring, so that an interrupted recovery resumes
// with the same new identity. Keep removes the plan.
func (r *Refounded) SavePlan(ring *keyring.Ring) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return ring.Put(planFact, b)
}

// LoadPlan returns what SavePlan kept, nil when there is none.
func LoadPlan(ring *keyring.Ring) (*Refounded, error) {
	b, ok := ring.Get(planFact)
	if !ok {
		return nil, nil
	}
	r := new(Refounded)
	if err := json.Unmarshal(b, r); err != nil {
		return nil, fmt.Errorf("a recover under way: %w", err)
	}
	return r, nil
}

// maxSuccessions bounds how many proofs a node shows in a handshake.
const maxSuccessions = 8

// Succeed appends a proof that the new incarnation replaces the former one to proofs,
// a concatenation of DER values (pki.CA.Succession). sealedCA is the former CA, sealed
// under a root key of the ring. Only the newest 8 proofs are kept.
func (r *Refounded) Succeed(ring *keyring.Ring, former string, sealedCA, proofs []byte) ([]byte, error) {
	ca, err := openCA(ring, former, sealedCA)
	if err != nil {
		return nil, err
	}
	next, err := pki.ParseCACert(r.ID.CA)
	if err != nil {
		return nil, err
	}
	proof, err := ca.Succession(next, time.Now())
	if err != nil {
		return nil, err
	}
	have, err := x509.ParseCertificates(proofs)
	if err != nil {
		return nil, fmt.Errorf("proofs of succession: %w", err)
	}
	for _, c := range have[max(0, len(have)-maxSuccessions+1):] {
		proof = append(proof, c.Raw...)
	}
	return proof, nil
}

// NextIncarnation returns the id of a cluster after a restore or recovery. Nodes with
// the former id are refused at the handshake.
func NextIncarnation(id string) (string, error) {
	base, inc, ok := strings.Cut(id, ".")
	n, numberErr := strconv.ParseUint(inc, 10, 32)
	_, hexErr := hex.DecodeString(base)
	if !ok || base == "" || numberErr != nil || hexErr != nil {
		return "", errors.New("not the id of a cluster")
	}
	return fmt.Sprintf("%s.%d", base, n+1), nil
}
