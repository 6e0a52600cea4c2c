package body

import (
	"bytes"
	"io"
)

// InMemory returns a Handle for a body in memory, for callers that read bodies from
// outside a Store. b must not change.
func InMemory(b []byte) *Handle { return &Handle{size: int64(len(b)), mem: bytes.NewReader(b)} }

// bucketReader marks the reader of an offloaded body.
type bucketReader struct{ io.ReaderAt }

// InBucket returns a Handle for an offloaded body of size bytes, which r reads.
func InBucket(r io.ReaderAt, size int64) *Handle { return &Handle{size: size, mem: bucketReader{r}} }

// IsOffloaded reports whether h reads from a bucket. Its reads may then wait for the network,
// and wrong bytes do not mean that the body is damaged (O8).
func (h *Handle) IsOffloaded() bool {
	_, ok := h.mem.(bucketReader)
	return ok
}
