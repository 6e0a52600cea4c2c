package repo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"

	"altmail.se/altmail/mailstore"
)

// The folders of a repository. Frozen.
const (
	packFolder     = "packs"
	indexFolder    = "index"
	snapshotFolder = "snapshots"
	readingFolder  = "reading"
	configName     = "repo"
	planName       = "prune" // left by an interrupted prune of version 0.1.0
	unusedName     = "unused"
	replacedName   = "replaced"
)

func packName(id ID) string { return packFolder + "/" + id.String() }

func indexName(id ID) string { return indexFolder + "/" + id.String() }

// Version is the format of repositories and snapshots. This build reads no other.
const Version = 5

// checkVersion returns mailstore.ErrFormat or ErrVersion unless the named place has this build's format.
func checkVersion(place string, version int) error {
	if version < Version {
		return fmt.Errorf("%s %w", place, mailstore.ErrFormat)
	}
	if version > Version {
		return fmt.Errorf("%s: %w: %d", place, ErrVersion, version)
	}
	return nil
}

// ID names an object, or a file by the SHA-256 of its bytes.
type ID [32]byte

func (i ID) String() string { return hex.EncodeToString(i[:]) }

// MarshalText writes 64 hexadecimal digits.
func (i ID) MarshalText() ([]byte, error) { return []byte(i.String()), nil }

// UnmarshalText reads what MarshalText wrote.
func (i *ID) UnmarshalText(b []byte) error {
	id, err := parseID(string(b))
	if err != nil {
		return err
	}
	*i = id
	return nil
}

func parseID(s string) (id ID, err error) {
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(id) || hex.EncodeToString(b) != s {
		return id, fmt.Errorf("%w: unexpected file name %q", ErrDamaged, s)
	}
	return ID(b), nil
}

// Kind is the type of an object. The numbers are stored in files and never change.
type Kind uint8

// The kinds of object.
const (
	// KindBody is the sealed body of a message as the nodes keep it; its id is
	// the SHA-256 of its bytes.
	KindBody Kind = 1
	// KindSealed is metadata sealed to the recipients. Its id is a keyed hash of the
	// plaintext and reveals nothing without the cluster's keys.
	KindSealed Kind = 2
	// KindList is a list of bodies (Bodies); its id is the SHA-256 of its
	// bytes.
	KindList Kind = 3
)

func (k Kind) valid() bool { return k >= KindBody && k <= KindList }

// Bytes around the objects of a pack.
const (
	packMagic = "ALTMPCK1"
	packEnd   = "ALTMPEND"
	tailLen   = 4 + 4 + 16 + 8 // length and number of entries, check, magic
	entryLen  = 1 + 4 + 32     // kind, length, id
	// maxObject bounds one object, maxEntries a pack's.
	maxObject  = 128 << 20
	maxEntries = 1 << 20
)

// entry is one object in a pack.
type entry struct {
	kind Kind
	id   ID
	off  uint32
	size uint32
	sum  ID // SHA-256 of the stored bytes
}

func (e entry) identifyObject() object { return object{e.kind, e.id} }

func appendEntry(b []byte, e *entry) []byte {
	b = append(b, byte(e.kind))
	b = binary.BigEndian.AppendUint32(b, e.size)
	b = append(b, e.id[:]...)
	if e.kind == KindSealed {
		b = append(b, e.sum[:]...)
	}
	return b
}

// parseEntries reads n entries of a pack; their objects lie one after another
// behind the magic.
func parseEntries(b []byte, n uint32) (es []entry, rest []byte, err error) {
	if n > maxEntries || uint64(n)*entryLen > uint64(len(b)) {
		return nil, nil, fmt.Errorf("%w: entries", ErrDamaged)
	}
	es = make([]entry, n)
	off := uint64(len(packMagic))
	for i := range es {
		e := &es[i]
		if len(b) < entryLen {
			return nil, nil, fmt.Errorf("%w: entries", ErrDamaged)
		}
		e.kind, e.size = Kind(b[0]), binary.BigEndian.Uint32(b[1:])
		copy(e.id[:], b[5:])
		b = b[entryLen:]
		e.sum = e.id
		if e.kind == KindSealed {
			if len(b) < len(e.sum) {
				return nil, nil, fmt.Errorf("%w: entries", ErrDamaged)
			}
			copy(e.sum[:], b)
			b = b[len(e.sum):]
		}
		e.off = uint32(off)
		off += uint64(e.size)
		if !e.kind.valid() || e.size > maxObject || off > 1<<32-1 {
			return nil, nil, fmt.Errorf("%w: entries", ErrDamaged)
		}
	}
	return es, b, nil
}

// packTail is what follows the objects of a pack.
func packTail(es []entry) []byte {
	var b []byte
	for i := range es {
		b = appendEntry(b, &es[i])
	}
	n := len(b)
	b = binary.BigEndian.AppendUint32(b, uint32(n))
	b = binary.BigEndian.AppendUint32(b, uint32(len(es)))
	sum := sha256.Sum256(b)
	return append(append(b, sum[:16]...), packEnd...)
}

// tailSize returns how long the tail is that ends in these bytes.
func tailSize(end []byte) (int64, error) {
	if len(end) != tailLen || string(end[24:]) != packEnd {
		return 0, fmt.Errorf("%w: the pack has no trailer", ErrDamaged)
	}
	return int64(binary.BigEndian.Uint32(end)) + tailLen, nil
}

// parseTail reads the entries from the last bytes of a pack of a given size.
func parseTail(b []byte, size int64) ([]entry, error) {
	if len(b) < tailLen {
		return nil, fmt.Errorf("%w: invalid pack trailer", ErrDamaged)
	}
	end := b[len(b)-tailLen:]
	l, err := tailSize(end)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(b[:len(b)-24])
	if l != int64(len(b)) || !bytes.Equal(sum[:16], end[8:24]) {
		return nil, fmt.Errorf("%w: invalid pack trailer", ErrDamaged)
	}
	es, rest, err := parseEntries(b[:len(b)-tailLen], binary.BigEndian.Uint32(end[4:]))
	if err != nil {
		return nil, err
	}
	if len(rest) != 0 || objectsEnd(es)+l != size {
		return nil, fmt.Errorf("%w: wrong pack size", ErrDamaged)
	}
	return es, nil
}

func objectsEnd(es []entry) int64 {
	if len(es) == 0 {
		return int64(len(packMagic))
	}
	e := es[len(es)-1]
	return int64(e.off) + int64(e.size)
}

const indexMagic = "ALTMIDX1"

// packIndex is what an index says of one pack.
type packIndex struct {
	pack    ID
	entries []entry
}

func encodeIndex(ps []packIndex) []byte {
	b := append([]byte{}, indexMagic...)
	for _, p := range ps {
		b = append(b, p.pack[:]...)
		b = binary.BigEndian.AppendUint32(b, uint32(len(p.entries)))
		for i := range p.entries {
			b = appendEntry(b, &p.entries[i])
		}
	}
	return b
}

// decodeIndex reads an index file, whose name is the SHA-256 of its bytes.
func decodeIndex(name ID, b []byte) (ps []packIndex, err error) {
	next := func() ([]byte, error) {
		piece := b
		b = nil
		return piece, nil
	}
	if err := scanIndex(name, next, func(p packIndex) { ps = append(ps, p) }); err != nil {
		return nil, err
	}
	return ps, nil
}

// scanIndex is decodeIndex for a file in pieces; next returns none at its end. It compares the
// checksum last.
func scanIndex(name ID, next func() ([]byte, error), fn func(packIndex)) error {
	invalid := fmt.Errorf("%w: invalid index file", ErrDamaged)
	in := pieceReader{next: next, sum: sha256.New()}
	if err := in.fillBuffer(len(indexMagic)); err != nil {
		return err
	}
	if !bytes.HasPrefix(in.rest, []byte(indexMagic)) {
		return invalid
	}
	in.rest = in.rest[len(indexMagic):]

	for {
		if err := in.fillBuffer(packHeadLen); err != nil {
			return err
		}
		if len(in.rest) == 0 && ID(in.sum.Sum(nil)) == name {
			return nil
		}
		if len(in.rest) < packHeadLen {
			return invalid
		}
		pack, err := in.readPackIndex()
		if err != nil {
			return err
		}
		fn(pack)
	}
}

// packHeadLen is the length of a pack's id and its number of entries in an index file.
const packHeadLen = 32 + 4

// pieceReader reads an index file that arrives in pieces.
type pieceReader struct {
	next func() ([]byte, error)
	sum  hash.Hash // of all pieces so far
	rest []byte    // read and not yet parsed
}

// fillBuffer reads pieces until rest has n bytes or the file ends.
func (r *pieceReader) fillBuffer(n int) error {
	for len(r.rest) < n {
		b, err := r.next()
		if err != nil {
			return err
		}
		if len(b) == 0 {
			return nil
		}
		r.sum.Write(b)
		r.rest = append(r.rest, b...)
	}
	return nil
}

// readPackIndex reads the entries of the pack whose head is at the start of rest.
func (r *pieceReader) readPackIndex() (packIndex, error) {
	const maxEntryLen = entryLen + 32 // a sealed object also has a sum
	pack := ID(r.rest[:32])
	count := binary.BigEndian.Uint32(r.rest[32:])
	if err := r.fillBuffer(packHeadLen + int(min(count, maxEntries))*maxEntryLen); err != nil {
		return packIndex{}, err
	}
	entries, after, err := parseEntries(r.rest[packHeadLen:], count)
	if err != nil {
		return packIndex{}, err
	}
	r.rest = after
	return packIndex{pack, entries}, nil
}

// Body names a body and its size.
type Body struct {
	ID   ID
	Size uint32
}

const bodyLen = 32 + 4

// EncodeBodies writes a list of bodies: ascending by id.
func EncodeBodies(bs []Body) []byte {
	b := make([]byte, 0, len(bs)*bodyLen)
	for i := range bs {
		b = append(b, bs[i].ID[:]...)
		b = binary.BigEndian.AppendUint32(b, bs[i].Size)
	}
	return b
}

// DecodeBodies reads a list that EncodeBodies wrote.
func DecodeBodies(b []byte) ([]Body, error) {
	if len(b)%bodyLen != 0 {
		return nil, fmt.Errorf("%w: invalid list of bodies", ErrDamaged)
	}
	out := make([]Body, len(b)/bodyLen)
	for i := range out {
		copy(out[i].ID[:], b)
		out[i].Size = binary.BigEndian.Uint32(b[32:])
		b = b[bodyLen:]
		if i > 0 && bytes.Compare(out[i-1].ID[:], out[i].ID[:]) >= 0 {
			return nil, fmt.Errorf("%w: invalid list of bodies", ErrDamaged)
		}
	}
	return out, nil
}

// config is the file "repo": which cluster's backups it holds.
type config struct {
	Version int    `json:"version"`
	ID      string `json:"id"`
	Cluster string `json:"cluster"` // the part of the cluster's id that a restore keeps
}

// CheckFormat returns mailstore.ErrFormat if st holds a repository of another format, and
// ErrNoAnswer if its server fails. It leaves other errors to Open and NewWriter.
func CheckFormat(ctx context.Context, st Storage) error {
	_, err := readConfig(ctx, st)
	if errors.Is(err, mailstore.ErrFormat) || errors.Is(err, ErrNoAnswer) {
		return err
	}
	return nil
}

// readConfig reads the file "repo" and checks the repository's format. It writes nothing.
func readConfig(ctx context.Context, st Storage) (config, error) {
	b, err := st.Read(ctx, configName, 0, -1)
	if errors.Is(err, ErrMissing) {
		return config{}, explainNoConfig(ctx, st)
	}
	if err != nil {
		return config{}, err
	}
	return parseConfig(st.String(), b)
}

func parseConfig(place string, b []byte) (c config, err error) {
	if err := json.Unmarshal(b, &c); err != nil {
		return c, fmt.Errorf("%s: %w: %w", place, ErrNoRepo, err)
	}
	if c.Version < 1 {
		return c, fmt.Errorf("%s: %w", place, ErrNoRepo)
	}
	if err := checkVersion(place, c.Version); err != nil {
		return c, err
	}
	if c.ID == "" || c.Cluster == "" {
		return c, fmt.Errorf("%s: %w", place, ErrNoRepo)
	}
	return c, nil
}
