package machine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"

	"altmail.se/altmail/cluster"
)

// A block of a view consists of a version, flags, the length of the records (u32), the records,
// and a CRC-32C of all that. docs/formats/mailstore.md describes it.
const (
	blockVersion = 1
	blockZstd    = 1 // flag: the records are one zstd frame
	blockHead    = 1 + 1 + 4
	blockTail    = 4

	// maxBlock bounds what a receiver unpacks; minBlock what a sender fills,
	// and a block always holds at least one record.
	maxBlock = 64 << 20
	minBlock = 4 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrBadBlock means that a block of a view was damaged or does not follow the last one.
var ErrBadBlock = errors.New("damaged block of a state transfer")

// view pins a group's rows for streaming.
type view struct {
	Snapshot
	at appliedRow

	mu  sync.Mutex // one Read at a time: they share the encoder and buffers
	enc *zstd.Encoder
	raw []byte
}

// View implements cluster.Machine.
func (m *Machine) View() (cluster.View, error) {
	v := &view{Snapshot: m.Snapshot()}
	var err error
	v.at, err = v.readApplied()
	if err != nil {
		return nil, errors.Join(err, v.Close())
	}
	v.enc, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("make the compressor of a view: %w", err), v.Close())
	}
	return v, nil
}

// Index implements cluster.View.
func (v *view) Index() (index, term uint64) { return v.at.index, v.at.term }

// Digest implements cluster.View.
func (v *view) Digest() cluster.Digest { return v.at.sum.digest() }

// Read implements cluster.View. Keys in and out are without the group prefix,
// which sender and receiver know. A nil after begins at the first record.
func (v *view) Read(after []byte, limit int) (block, next []byte, done bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	limit = min(max(limit, minBlock), maxBlock/2)
	it, err := v.iterateAfter(after)
	if err != nil {
		return nil, nil, false, err
	}
	raw := v.raw[:0]
	next = after
	done = true
	for ok := it.First(); ok; ok = it.Next() {
		if len(raw) >= limit {
			done = false
			break
		}
		val, err := it.ValueAndErr()
		if err != nil {
			return nil, nil, false, CloseIter(it, err)
		}
		key := it.Key()[PrefixLen:]
		raw = AppendRecord(raw, key, val)
		next = bytes.Clone(key)
	}
	if err := CloseIter(it, nil); err != nil {
		return nil, nil, false, err
	}
	v.raw = raw
	return v.packBlock(raw), next, done, nil
}

// iterateAfter opens an iterator over the rows whose keys, without the group prefix, are above
// after. A nil after selects all rows of the view.
func (v *view) iterateAfter(after []byte) (Iterator, error) {
	// The applied row, in the first table, is not part of a view.
	lower := v.TableKey(nil, tabApplied+1)
	if after != nil {
		lower = slices.Concat(v.prefix[:], after, []byte{0})
	}
	return v.Iter(lower, Upper(v.prefix[:]))
}

// packBlock makes a block of records. It compresses them if that makes them shorter.
func (v *view) packBlock(raw []byte) []byte {
	b := make([]byte, blockHead, blockHead+len(raw)+blockTail)
	b[0] = blockVersion
	binary.BigEndian.PutUint32(b[2:], uint32(len(raw)))
	b = v.enc.EncodeAll(raw, b)
	if len(b)-blockHead < len(raw) {
		b[1] = blockZstd
	} else {
		b = append(b[:blockHead], raw...)
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// openBlock checks a block and returns its records.
func openBlock(dec *zstd.Decoder, b []byte) ([]byte, error) {
	if len(b) < blockHead+blockTail || b[0] != blockVersion || b[1] > blockZstd {
		return nil, fmt.Errorf("%w: header", ErrBadBlock)
	}
	body := b[:len(b)-blockTail]
	if crc32.Checksum(body, castagnoli) != binary.BigEndian.Uint32(b[len(body):]) {
		return nil, fmt.Errorf("%w: checksum", ErrBadBlock)
	}
	n := binary.BigEndian.Uint32(body[2:])
	if n > maxBlock {
		return nil, fmt.Errorf("%w: too large", ErrBadBlock)
	}
	raw := body[blockHead:]
	if b[1] == blockZstd {
		var err error
		raw, err = dec.DecodeAll(raw, make([]byte, 0, min(int(n), 8<<20)))
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrBadBlock, err)
		}
	}
	if uint32(len(raw)) != n {
		return nil, fmt.Errorf("%w: length", ErrBadBlock)
	}
	return raw, nil
}

// forEachRecord calls fn for each record of an opened block. It fails on one that is
// cut short.
func forEachRecord(raw []byte, fn func(key, value []byte) error) error {
	d := Decoder{Rest: raw}
	for len(d.Rest) > 0 {
		k := d.Bytes()
		v := d.Bytes()
		if d.Bad {
			return fmt.Errorf("%w: record", ErrBadBlock)
		}
		if err := fn(k, v); err != nil {
			return err
		}
	}
	return nil
}

// Close implements cluster.View.
func (v *view) Close() error {
	err := v.Snapshot.Close()
	if v.enc != nil {
		err = errors.Join(err, v.enc.Close())
	}
	return err
}
