package wire

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"altmail.se/altmail/cluster"
)

// Types of sealed objects. The numbers are part of the format.
const (
	sealVersion = 1
	sealHead    = 1
	sealChunk   = 2
	sealLog     = 3
)

// maxPlain bounds what one sealed object holds.
const maxPlain = 64 << 20

// ErrSealed means that a sealed object is not what it should be.
var ErrSealed = errors.New("the backup metadata is damaged or belongs to another cluster")

// Head holds the keys that open everything else. A restored cluster keeps using them.
type Head struct {
	Cluster string            `json:"cluster"`
	Roots   map[uint32][]byte `json:"roots"`
	Current uint32            `json:"current"`
	Index   []byte            `json:"index"`
	// Recipients are those everything is sealed to.
	Recipients []string `json:"recipients"`
}

// Sealer seals metadata to the recipients of a grant. It is safe for
// concurrent use.
type Sealer struct {
	mac [32]byte
	to  []age.Recipient
}

// NewSealer returns a Sealer; index is the cluster's index key. Ids depend on the
// recipients, so objects sealed to other recipients count as different.
func NewSealer(index [32]byte, recipients []string, to []age.Recipient) (*Sealer, error) {
	mac, err := macKey(index[:], recipients)
	return &Sealer{mac: mac, to: to}, err
}

func macKey(index []byte, recipients []string) (mac [32]byte, err error) {
	if len(index) != len(mac) {
		return mac, fmt.Errorf("%w: index key", ErrSealed)
	}
	rs := slices.Clone(recipients)
	slices.Sort(rs)
	k, err := hkdf.Key(sha256.New, index, nil, "altmail backup objects 1\n"+strings.Join(rs, "\n"), len(mac))
	copy(mac[:], k)
	return mac, err
}

// plainHeadLen is the length of what encodePlain puts before the content.
const plainHeadLen = 1 + 1 + 4

// encodePlain returns the bytes to hash and seal: version, type, group, content.
func encodePlain(what byte, group uint32, content []byte) []byte {
	b := binary.BigEndian.AppendUint32([]byte{sealVersion, what}, group)
	return append(b, content...)
}

func (s *Sealer) objectID(p []byte) [32]byte {
	h := hmac.New(sha256.New, s.mac[:])
	h.Write(p)
	return [32]byte(h.Sum(nil))
}

// ChunkID returns the id of a run of records.
func (s *Sealer) ChunkID(group uint32, records []byte) [32]byte {
	return s.objectID(encodePlain(sealChunk, group, records))
}

// Chunk seals a run of records.
func (s *Sealer) Chunk(group uint32, records []byte) (id [32]byte, sealed []byte, err error) {
	return s.seal(encodePlain(sealChunk, group, records))
}

// Log seals log entries in the format of AppendEntry. The cluster id includes the
// incarnation, because another incarnation has different entries at the same indexes.
func (s *Sealer) Log(group uint32, cluster string, entries []byte) (id [32]byte, sealed []byte, err error) {
	return s.seal(encodePlain(sealLog, group, append(logHead(cluster), entries...)))
}

func logHead(cluster string) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(cluster))), cluster...)
}

// Head seals the head.
func (s *Sealer) Head(h *Head) (id [32]byte, sealed []byte, err error) {
	b, err := json.Marshal(h) // maps are written in order
	if err != nil {
		return id, nil, fmt.Errorf("encode backup head: %w", err)
	}
	return s.seal(encodePlain(sealHead, 0, b))
}

// window covers the largest chunk of a table. The encoder keeps twice as much memory for good, which
// is 16 MiB with the default.
const window = 1 << 20

var (
	encoder, _ = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedDefault), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(window))
	decoder, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxPlain))
)

func (s *Sealer) seal(p []byte) (id [32]byte, sealed []byte, err error) {
	var out bytes.Buffer
	w, err := age.Encrypt(&out, s.to...)
	if err != nil {
		return id, nil, fmt.Errorf("seal backup object: %w", err)
	}
	if _, err := w.Write(encoder.EncodeAll(p, nil)); err != nil {
		return id, nil, fmt.Errorf("seal backup object: %w", err)
	}
	if err := w.Close(); err != nil {
		return id, nil, fmt.Errorf("seal backup object: %w", err)
	}
	return s.objectID(p), out.Bytes(), nil
}

// Opener opens what a Sealer has sealed.
type Opener struct {
	ids  []age.Identity
	mac  [32]byte
	Head Head
}

// NewOpener opens the head. It returns ErrSealed if the head is damaged, and an
// age.NoIdentityMatchError if it is sealed to others.
func NewOpener(ids []age.Identity, head []byte) (*Opener, error) {
	o := &Opener{ids: ids}
	p, err := o.open(head)
	if err != nil {
		return nil, err
	}
	invalid := fmt.Errorf("%w: head", ErrSealed)
	if len(p) < plainHeadLen || p[1] != sealHead {
		return nil, invalid
	}
	if err := json.Unmarshal(p[plainHeadLen:], &o.Head); err != nil {
		return nil, invalid
	}
	if len(o.Head.Roots) == 0 || len(o.Head.Index) != 32 {
		return nil, invalid
	}
	o.mac, err = macKey(o.Head.Index, o.Head.Recipients)
	return o, err
}

// Chunk opens a run of a group's records and checks its id. Anyone can seal data to
// the recipients, but computing the id needs the cluster's keys.
func (o *Opener) Chunk(group uint32, id [32]byte, sealed []byte) (records []byte, err error) {
	return o.openPiece(sealChunk, group, id, sealed)
}

// Log opens entries of a group's log, as Chunk does.
func (o *Opener) Log(group uint32, id [32]byte, sealed []byte) ([]cluster.Entry, error) {
	p, err := o.openPiece(sealLog, group, id, sealed)
	if err != nil {
		return nil, err
	}
	entries, ok := bytes.CutPrefix(p, logHead(o.Head.Cluster))
	if !ok {
		return nil, fmt.Errorf("%w: the log of another cluster", ErrSealed)
	}
	return Entries(entries)
}

func (o *Opener) openPiece(what byte, group uint32, id [32]byte, sealed []byte) ([]byte, error) {
	p, err := o.open(sealed)
	if err != nil {
		return nil, err
	}
	if len(p) < plainHeadLen || p[1] != what || binary.BigEndian.Uint32(p[2:]) != group {
		return nil, fmt.Errorf("%w: not a piece of group %d", ErrSealed, group)
	}
	sealer := Sealer{mac: o.mac}
	if sealer.objectID(p) != id {
		return nil, fmt.Errorf("%w: the content does not match its id", ErrSealed)
	}
	return p[plainHeadLen:], nil
}

func (o *Opener) open(sealed []byte) ([]byte, error) {
	r, err := age.Decrypt(bytes.NewReader(sealed), o.ids...)
	if err != nil {
		var no *age.NoIdentityMatchError
		if errors.As(err, &no) {
			return nil, err
		}
		return nil, fmt.Errorf("%w: %w", ErrSealed, err)
	}
	b, err := io.ReadAll(io.LimitReader(r, maxPlain))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSealed, err)
	}
	p, err := decoder.DecodeAll(b, nil)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSealed, err)
	}
	if len(p) == 0 || p[0] != sealVersion {
		return nil, fmt.Errorf("%w: version", ErrSealed)
	}
	return p, nil
}
