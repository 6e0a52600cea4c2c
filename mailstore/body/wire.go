package body

import (
	"encoding/binary"
	"fmt"

	"altmail.se/altmail/cluster"
)

// wireVersion begins every request and response of this package.
const wireVersion = 1

// MaxSmall is the size in bytes up to which a body is pushed whole. A larger one goes in pieces.
const MaxSmall = 256 << 10

const (
	pieceSize  = 64 << 10 // bytes in each piece but the last
	maxItems   = 256      // bodies named by one request
	maxRange   = 4 << 20  // bytes of bodies in one response to a fetch
	pushBundle = 1 << 20  // small bodies are pushed together up to this
)

// The lengths of the parts of requests and responses, in bytes.
const (
	headLen      = 7  // version, group, number of bodies
	reportLen    = 10 // version, whether there is space, free bytes
	pushItemLen  = 36 // id, size
	pieceItemLen = 44 // id, size, offset, length
	fetchItemLen = 40 // id, offset, length
)

// The states of a body in a response. The numbers are on the wire.
const (
	stDurable = 0 // push: durable here; fetch and have: it is here
	stNoSpace = 1 // push: the disk is too full
	stBadHash = 2 // push: the bytes do not match the id
	stFailed  = 3 // push: could not be written
	stNotHere = 4
	stGone    = 5 // fetch: nothing refers to it at the durable index given
	stLater   = 6 // fetch: here, but the response is full; piece: no memory yet
	stPartial = 7 // piece: taken, but the body is not durable yet
)

type pushItem struct {
	id   cluster.BodyID
	data []byte
}

// appendPushHead encodes a push up to where the bodies follow, back to back.
func appendPushHead(b []byte, group cluster.GroupID, items []pushItem) []byte {
	b = appendHead(b, group, len(items))
	for _, it := range items {
		b = append(b, it.id[:]...)
		b = binary.LittleEndian.AppendUint32(b, uint32(len(it.data)))
	}
	return b
}

func parsePush(b []byte) (cluster.GroupID, []pushItem, error) {
	group, n, b, err := parseHead(b)
	if err != nil {
		return 0, nil, err
	}
	if len(b) < n*pushItemLen {
		return 0, nil, fmt.Errorf("%w: push is short", errFormat)
	}
	table, data := b[:n*pushItemLen], b[n*pushItemLen:]
	items := make([]pushItem, n)
	for i := range items {
		copy(items[i].id[:], table[i*pushItemLen:])
		size := uint64(binary.LittleEndian.Uint32(table[i*pushItemLen+32:]))
		if size > MaxBody || size > uint64(len(data)) {
			return 0, nil, fmt.Errorf("%w: push of a body of %d bytes", errFormat, size)
		}
		items[i].data, data = data[:size:size], data[size:]
	}
	if len(data) != 0 {
		return 0, nil, fmt.Errorf("%w: %d bytes after a push", errFormat, len(data))
	}
	return group, items, nil
}

// piece is a part of a large body. One without data only asks for memory.
type piece struct {
	group        cluster.GroupID
	id           cluster.BodyID
	size, offset int
	data         []byte
}

// appendPieceHead encodes a piece up to where its data follows.
func appendPieceHead(b []byte, p piece) []byte {
	b = append(appendHead(b, p.group, 1), p.id[:]...)
	b = binary.LittleEndian.AppendUint32(b, uint32(p.size))
	b = binary.LittleEndian.AppendUint32(b, uint32(p.offset))
	return binary.LittleEndian.AppendUint32(b, uint32(len(p.data)))
}

func parsePiece(b []byte) (piece, error) {
	group, n, b, err := parseHead(b)
	if err != nil {
		return piece{}, err
	}
	if n != 1 || len(b) < pieceItemLen {
		return piece{}, fmt.Errorf("%w: head of a piece", errFormat)
	}
	size := binary.LittleEndian.Uint32(b[32:])
	offset := binary.LittleEndian.Uint32(b[36:])
	if size > MaxBody || offset >= size || offset%pieceSize != 0 {
		return piece{}, fmt.Errorf("%w: piece at %d of %d bytes", errFormat, offset, size)
	}
	p := piece{group: group, id: cluster.BodyID(b), size: int(size), offset: int(offset), data: b[pieceItemLen:]}
	length := int(binary.LittleEndian.Uint32(b[40:]))
	if length != len(p.data) || (length != 0 && length != min(pieceSize, p.size-p.offset)) {
		return piece{}, fmt.Errorf("%w: piece of %d bytes", errFormat, len(p.data))
	}
	return p, nil
}

func appendHead(b []byte, group cluster.GroupID, n int) []byte {
	b = append(b, wireVersion)
	b = binary.LittleEndian.AppendUint32(b, uint32(group))
	return binary.LittleEndian.AppendUint16(b, uint16(n))
}

func parseHead(b []byte) (group cluster.GroupID, n int, rest []byte, err error) {
	if len(b) < headLen || b[0] != wireVersion {
		return 0, 0, nil, fmt.Errorf("%w: request", errFormat)
	}
	n = int(binary.LittleEndian.Uint16(b[5:]))
	if n > maxItems {
		return 0, 0, nil, fmt.Errorf("%w: request for %d bodies", errFormat, n)
	}
	return cluster.GroupID(binary.LittleEndian.Uint32(b[1:])), n, b[headLen:], nil
}

// appendReport begins a response with the responding node's disk status.
func appendReport(b []byte, r report) []byte {
	hasSpace := byte(0)
	if r.hasSpace {
		hasSpace = 1
	}
	b = append(b, wireVersion, hasSpace)
	return binary.LittleEndian.AppendUint64(b, r.free)
}

func parseReport(b []byte) (report, []byte, error) {
	if len(b) < reportLen || b[0] != wireVersion || b[1] > 1 {
		return report{}, nil, fmt.Errorf("%w: response", errFormat)
	}
	return report{hasSpace: b[1] == 1, free: binary.LittleEndian.Uint64(b[2:])}, b[reportLen:], nil
}

// parseStates decodes the response to a push of n bodies.
func parseStates(b []byte, n int) (report, []byte, error) {
	r, b, err := parseReport(b)
	if err != nil {
		return r, b, err
	}
	if len(b) != n {
		return r, b, fmt.Errorf("%w: response for %d bodies instead of %d", errFormat, len(b), n)
	}
	return r, b, nil
}

type fetchItem struct {
	id       cluster.BodyID
	off, max uint32
}

func appendFetch(b []byte, group cluster.GroupID, index uint64, items []fetchItem) []byte {
	b = appendHead(b, group, len(items))
	b = binary.LittleEndian.AppendUint64(b, index)
	for _, it := range items {
		b = append(b, it.id[:]...)
		b = binary.LittleEndian.AppendUint32(b, it.off)
		b = binary.LittleEndian.AppendUint32(b, it.max)
	}
	return b
}

func parseFetch(b []byte) (group cluster.GroupID, index uint64, items []fetchItem, err error) {
	group, n, b, err := parseHead(b)
	if err != nil {
		return 0, 0, nil, err
	}
	if len(b) != 8+n*fetchItemLen {
		return 0, 0, nil, fmt.Errorf("%w: length of a fetch", errFormat)
	}
	index = binary.LittleEndian.Uint64(b)
	items = make([]fetchItem, n)
	for i := range items {
		item := b[8+i*fetchItemLen:]
		copy(items[i].id[:], item)
		items[i].off = binary.LittleEndian.Uint32(item[32:])
		items[i].max = binary.LittleEndian.Uint32(item[36:])
	}
	return group, index, items, nil
}

// fetchState is the answer for one body of a fetch or have.
type fetchState struct {
	state byte
	size  uint32 // of the whole body
	at    uint64 // stGone: the durable index
	data  []byte // fetch: the range
}

const fetchStateLen = 17

func putFetchState(b []byte, f *fetchState) {
	b[0] = f.state
	binary.LittleEndian.PutUint32(b[1:], f.size)
	binary.LittleEndian.PutUint64(b[5:], f.at)
	binary.LittleEndian.PutUint32(b[13:], uint32(len(f.data)))
}

// parseFetched decodes the response to a fetch or have of n bodies. The data
// lies within b.
func parseFetched(b []byte, n int) (report, []fetchState, error) {
	r, b, err := parseReport(b)
	if err != nil {
		return r, nil, err
	}
	if len(b) < n*fetchStateLen {
		return r, nil, fmt.Errorf("%w: response for %d bodies is short", errFormat, n)
	}
	data := b[n*fetchStateLen:]
	states := make([]fetchState, n)
	for i := range states {
		p := b[i*fetchStateLen:]
		f := &states[i]
		f.state = p[0]
		f.size = binary.LittleEndian.Uint32(p[1:])
		f.at = binary.LittleEndian.Uint64(p[5:])
		size := uint64(binary.LittleEndian.Uint32(p[13:]))
		if f.size > MaxBody || size > uint64(f.size) || size > uint64(len(data)) {
			return r, nil, fmt.Errorf("%w: body of %d bytes in a response", errFormat, f.size)
		}
		f.data, data = data[:size:size], data[size:]
	}
	if len(data) != 0 {
		return r, nil, fmt.Errorf("%w: %d bytes after a response", errFormat, len(data))
	}
	return r, states, nil
}

func appendHave(b []byte, group cluster.GroupID, ids []cluster.BodyID) []byte {
	b = appendHead(b, group, len(ids))
	for i := range ids {
		b = append(b, ids[i][:]...)
	}
	return b
}

func parseHave(b []byte) (cluster.GroupID, []cluster.BodyID, error) {
	group, n, b, err := parseHead(b)
	if err != nil {
		return 0, nil, err
	}
	if len(b) != n*32 {
		return 0, nil, fmt.Errorf("%w: length of a question", errFormat)
	}
	ids := make([]cluster.BodyID, n)
	for i := range ids {
		copy(ids[i][:], b[i*32:])
	}
	return group, ids, nil
}
