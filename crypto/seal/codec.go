package seal

import (
	_ "embed"
	"fmt"
	"runtime"
	"sync"

	"github.com/klauspost/compress/zstd"
)

// level is the zstd level. The next one saves 2 % of a text for two thirds more time.
const level = zstd.SpeedFastest

// The dictionary for compressing small chunks. It must never change, because existing
// bodies need it; a better one gets a new number and file. Each zstd frame names its
// dictionary, and so does the body's head.
//
//go:embed dictionary/1.zdict
var dictionary []byte

const (
	// dictNumber identifies the current dictionary in the head.
	dictNumber = 1
	// dictMax is the longest chunk that uses the dictionary. Loading it takes a fixed
	// time, and a long chunk has enough context of its own.
	dictMax = 16 << 10
)

// The codecs hold one state per core: more callers at once wait for one,
// which bounds the memory.
var (
	encoder      = sync.OnceValue(func() *zstd.Encoder { return newEncoder(level, runtime.GOMAXPROCS(0)) })
	smallEncoder = sync.OnceValue(func() *zstd.Encoder {
		return newEncoder(level, runtime.GOMAXPROCS(0), zstd.WithEncoderDict(dictionary))
	})
	decoder = sync.OnceValue(func() *zstd.Decoder {
		d, err := zstd.NewReader(nil,
			zstd.WithDecoderConcurrency(runtime.GOMAXPROCS(0)),
			zstd.WithDecoderMaxMemory(ChunkSize),
			zstd.WithDecoderMaxWindow(ChunkSize),
			zstd.WithDecoderDicts(dictionary),
			// Never decode more than the destination's capacity.
			zstd.WithDecodeAllCapLimit(true))
		if err != nil {
			panic(fmt.Sprintf("seal: zstd decoder options: %v", err))
		}
		return d
	})
)

func newEncoder(l zstd.EncoderLevel, n int, more ...zstd.EOption) *zstd.Encoder {
	e, err := zstd.NewWriter(nil, append(more,
		zstd.WithEncoderLevel(l),
		// Literals alone often save more than matches do.
		zstd.WithAllLitEntropyCompression(true),
		zstd.WithEncoderConcurrency(n),
		zstd.WithWindowSize(ChunkSize),
		zstd.WithSingleSegment(true),
		// The seal authenticates; a checksum would be four bytes for nothing.
		zstd.WithEncoderCRC(false),
		zstd.WithLowerEncoderMem(true))...)
	if err != nil {
		panic(fmt.Sprintf("seal: zstd encoder options: %v", err))
	}
	return e
}

// compressChunk appends the stored form of a chunk to dst: base64 folded, and then
// compressed where that saves a sixty-fourth.
func compressChunk(dst, plain []byte) (out []byte, method int) {
	buf := foldBuffers.Get().(*[]byte)
	defer foldBuffers.Put(buf)
	if folded, ok := foldBase64((*buf)[:0], plain); ok {
		*buf = folded
		plain = folded
		method = methodFold
	}
	if !looksIncompressible(plain) {
		e := encoder()
		if len(plain) <= dictMax {
			e = smallEncoder()
		}
		out = e.EncodeAll(plain, dst)
		if len(out)-len(dst) < len(plain)-len(plain)/64 {
			return out, method | methodZstd
		}
	}
	return append(dst, plain...), method
}

// looksIncompressible reports whether a sample of b looks incompressible. Trying to compress takes
// ten times as long.
func looksIncompressible(b []byte) bool {
	const (
		samples = 32
		each    = 128
	)
	if len(b) < 2*samples*each {
		return false
	}
	var count [256]uint32
	for i := range samples {
		at := i * (len(b) - each) / (samples - 1)
		for _, c := range b[at : at+each] {
			count[c]++
		}
	}
	// The chance that two bytes are the same is 1/256 for noise. Letters of
	// base64, or text at one end of the chunk, bring it far above.
	same := uint32(0)
	for _, n := range count {
		same += n * n
	}
	const n = samples * each
	const chance = n * n / 256 // pairs that are the same in noise, besides each byte with itself
	return same < n+chance+chance/16
}

// decodeSlack is spare capacity after the output. It lets the decoder copy whole words
// without reallocating.
const decodeSlack = 64

// expandChunk appends the n bytes of a chunk, from its stored form, to dst.
func expandChunk(dst, packed []byte, method, n int) ([]byte, error) {
	if method == methodRaw {
		return append(dst, packed...), nil
	}
	if method&methodFold == 0 {
		return decompress(dst, packed, n, n)
	}
	if method&methodZstd != 0 {
		buf := foldBuffers.Get().(*[]byte)
		defer foldBuffers.Put(buf)
		folded, err := decompress((*buf)[:0], packed, 0, n-1)
		*buf = folded
		if err != nil {
			return dst, err
		}
		packed = folded
	}
	start := len(dst)
	dst, ok := unfoldBase64(dst, packed, n)
	if !ok {
		return dst[:start], fmt.Errorf("%w: folded chunk", ErrDamaged)
	}
	return dst, nil
}

// decompress appends at least least and at most most bytes to dst.
func decompress(dst, packed []byte, least, most int) ([]byte, error) {
	start := len(dst)
	dst = grow(dst, most+decodeSlack)
	out, err := decoder().DecodeAll(packed, dst[start:start:start+most+decodeSlack])
	if err != nil {
		return dst, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	n := len(out)
	if n < least || n > most {
		return dst, fmt.Errorf("%w: chunk of another length", ErrDamaged)
	}
	// The decoder usually writes into the spare capacity of dst, and then no copy is needed.
	if n == 0 || &out[0] == &dst[:start+1][start] {
		return dst[:start+n], nil
	}
	return append(dst, out...), nil
}
