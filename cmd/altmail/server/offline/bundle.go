package offline

import (
	"cmp"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"filippo.io/age"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/backup/wire"
)

// A bundle carries a survivor's data to the node that is recovered. These are the kinds of its frames,
// which docs/formats/cluster.md describes. The numbers are in files.
const (
	frameNode    wire.Kind = 16
	frameGroup   wire.Kind = 17
	frameState   wire.Kind = 18
	frameRows    wire.Kind = 19
	frameDigest  wire.Kind = 20
	frameEntries wire.Kind = 21
	frameBody    wire.Kind = 22
	frameUsed    wire.Kind = 23
	frameSpare   wire.Kind = 24
	frameLacking wire.Kind = 25
)

// bundleWorkFactor is the lowest that age allows, because the passphrase is a random key.
const bundleWorkFactor = 1

var errBundle = errors.New("the file is damaged, or from a newer version")

// Survivor is what is known of a stopped node. Its JSON is the first frame of a bundle.
type Survivor struct {
	Cluster string         `json:"cluster"`
	Node    cluster.NodeID `json:"node"`
	Name    string         `json:"name"`
	// Root is the epoch of its current root key, and NewestRoot the highest that it holds.
	Root       keyring.Epoch `json:"root"`
	NewestRoot keyring.Epoch `json:"newest_root"`
	// Removed means that it has left or was evicted, so that it can only give data to another survivor.
	Removed bool `json:"removed,omitempty"`
	// Members are the nodes of the cluster as far as it knows.
	Members []Peer `json:"members,omitempty"`

	replicas []*replica
	open     func() (io.ReadCloser, error) // opens its bundle; nil if there is none
}

// Peer is a node's name and the address of its cluster port.
type Peer struct {
	Name    string `json:"name"`
	Address string `json:"address"`
}

// ListExcluded returns, sorted, the nodes besides s that any survivor knows. A stale survivor has
// missed those that joined later, and they too could continue the former cluster.
func (s *Survivor) ListExcluded(others []*Survivor) []Peer {
	peers := append([]Peer{}, s.Members...)
	for _, other := range others {
		peers = append(peers, other.Members...)
	}
	peers = slices.DeleteFunc(peers, func(p Peer) bool { return p.Name == s.Name })
	slices.SortFunc(peers, func(a, b Peer) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Address, b.Address))
	})
	return slices.Compact(peers)
}

// replica is a survivor's copy of one group.
type replica struct {
	GroupReport
	held, needed bodySet

	// The other fields say what the bundle carries.
	carried  bodySet
	hasState bool
	first    uint64  // the index of the first entry; 0 without any
	stamps   []stamp // of each entry
}

// stamp tells an entry from another one at the same index.
type stamp struct{ term, time uint64 }

// bodySet holds the first eight bytes of the ids of bodies, in ascending order. A collision cannot
// put in a wrong body, because a body is stored under the hash of its bytes.
type bodySet []uint64

func shortenID(id []byte) uint64 { return binary.BigEndian.Uint64(id) }

func sortSet(s bodySet) bodySet {
	slices.Sort(s)
	return slices.Compact(s)
}

func (s bodySet) contains(id uint64) bool {
	_, found := slices.BinarySearch(s, id)
	return found
}

func (s bodySet) subtract(other bodySet) (rest bodySet) {
	for _, id := range s {
		if !other.contains(id) {
			rest = append(rest, id)
		}
	}
	return rest
}

// NewSurvivor returns a survivor without a bundle, as version 0.2.0 reports it. It may hold any body.
func NewSurvivor(clusterID string, node cluster.NodeID, name string, members []Peer, groups []GroupReport) *Survivor {
	s := &Survivor{Cluster: clusterID, Node: node, Name: name, Members: members}
	for _, g := range groups {
		s.replicas = append(s.replicas, &replica{GroupReport: g})
	}
	return s
}

// ReadSurvivor reads and checks a whole bundle. A recovery calls open again to merge the data.
func ReadSurvivor(ring *keyring.Ring, open func() (io.ReadCloser, error)) (*Survivor, error) {
	s := &Survivor{open: open}
	if err := s.readBundle(ring, s.noteFrame); err != nil {
		return nil, err
	}
	for _, r := range s.replicas {
		r.held, r.needed, r.carried = sortSet(r.held), sortSet(r.needed), sortSet(r.carried)
	}
	return s, nil
}

// ListGroups describes the survivor's replicas.
func (s *Survivor) ListGroups() (groups []GroupReport) {
	for _, r := range s.replicas {
		groups = append(groups, r.GroupReport)
	}
	return groups
}

// findReplica returns an empty replica if the survivor does not have the group.
func (s *Survivor) findReplica(g cluster.GroupID) *replica {
	for _, r := range s.replicas {
		if r.Group == uint32(g) {
			return r
		}
	}
	return &replica{}
}

// noteFrame adds what a frame says to the description of the survivor.
func (s *Survivor) noteFrame(_ cluster.GroupID, kind wire.Kind, payload []byte) error {
	switch {
	case kind == frameNode:
		return json.Unmarshal(payload, s)
	case kind == frameGroup:
		r := &replica{}
		s.replicas = append(s.replicas, r)
		return json.Unmarshal(payload, &r.GroupReport)
	case len(s.replicas) == 0:
		return errBundle
	}
	r := s.replicas[len(s.replicas)-1]
	switch kind {
	case frameState, frameRows:
	case frameDigest:
		r.hasState = true
	case frameEntries:
		return r.noteEntries(payload)
	case frameBody:
		id := sha256.Sum256(payload)
		r.carried = append(r.carried, shortenID(id[:]))
	case frameUsed, frameSpare, frameLacking:
		return r.noteBodies(kind, payload)
	default:
		return errBundle
	}
	return nil
}

func (r *replica) noteEntries(payload []byte) error {
	entries, err := wire.Entries(payload)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if r.first == 0 {
			r.first = e.Index
		}
		if e.Index != r.first+uint64(len(r.stamps)) {
			return errBundle
		}
		r.stamps = append(r.stamps, stamp{e.Term, e.Time})
	}
	return nil
}

// findStamp returns the stamp of an entry, which is zero if the bundle lacks that entry.
func (r *replica) findStamp(index uint64) stamp {
	if index < r.first || index-r.first >= uint64(len(r.stamps)) {
		return stamp{}
	}
	return r.stamps[index-r.first]
}

func (r *replica) noteBodies(kind wire.Kind, payload []byte) error {
	if len(payload)%8 != 0 {
		return errBundle
	}
	for id := range slices.Chunk(payload, 8) {
		if kind != frameLacking {
			r.held = append(r.held, shortenID(id))
		}
		if kind != frameSpare {
			r.needed = append(r.needed, shortenID(id))
		}
	}
	return nil
}

// frameVisitor takes a frame and the group that it belongs to.
type frameVisitor func(g cluster.GroupID, kind wire.Kind, payload []byte) error

// readBundle decrypts the survivor's bundle, and calls visit for each frame.
func (s *Survivor) readBundle(ring *keyring.Ring, visit frameVisitor) (err error) {
	passphrase, err := derivePassphrase(ring)
	if err != nil {
		return err
	}
	identity, err := age.NewScryptIdentity(passphrase)
	if err != nil {
		return err
	}
	identity.SetMaxWorkFactor(bundleWorkFactor)
	f, err := s.open()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	plain, err := age.Decrypt(f, identity)
	if err != nil {
		return fmt.Errorf("the file is not an export of this cluster: %w", err)
	}
	return readFrames(plain, visit)
}

func readFrames(plain io.Reader, visit frameVisitor) error {
	frames := wire.NewReader(plain)
	var current GroupReport
	for {
		kind, payload, err := frames.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("the file is incomplete or damaged; copy it again (%w)", err)
		}
		if (kind == frameState || kind == frameDigest) && len(payload) != 16 {
			return errBundle
		}
		if kind == frameGroup && json.Unmarshal(payload, &current) != nil {
			return errBundle
		}
		if err := visit(cluster.GroupID(current.Group), kind, payload); err != nil {
			return err
		}
	}
}

// sealBundle returns a writer that encrypts a bundle. The caller closes it.
func sealBundle(ring *keyring.Ring, out io.Writer) (io.WriteCloser, error) {
	passphrase, err := derivePassphrase(ring)
	if err != nil {
		return nil, err
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	recipient.SetWorkFactor(bundleWorkFactor)
	return age.Encrypt(out, recipient)
}

// derivePassphrase uses the index key, because survivors from different times may share no root key.
func derivePassphrase(ring *keyring.Ring) (string, error) {
	secret, ok := ring.IndexKey()
	if !ok {
		return "", keyring.ErrNoRoot
	}
	key, err := hkdf.Key(sha256.New, secret[:], nil, "altmail recovery bundle 1", 32)
	return hex.EncodeToString(key), err
}
