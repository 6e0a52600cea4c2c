package deflate

// window holds the last 32 KiB of output. It grows on demand, because most clients
// send little.
type window struct {
	b    []byte // its length is a power of two
	n    int    // bytes held
	next int    // next write position
}

const smallWindow = 512

// add appends decoded bytes.
func (w *window) add(p []byte) {
	if len(p) > windowSize {
		p = p[len(p)-windowSize:]
	}
	if len(p) == 0 {
		return
	}
	if want := min(w.n+len(p), windowSize); want > len(w.b) {
		w.grow(want)
	}
	mask := len(w.b) - 1
	c := copy(w.b[w.next:], p)
	copy(w.b, p[c:])
	w.next = (w.next + len(p)) & mask
	w.n = min(w.n+len(p), len(w.b))
}

func (w *window) grow(want int) {
	size := max(len(w.b), smallWindow)
	for size < want {
		size *= 2
	}
	b := make([]byte, size)
	w.tail(b[:w.n])
	w.b, w.next = b, w.n&(size-1)
}

// tail copies the last len(dst) bytes. The window must hold that many.
func (w *window) tail(dst []byte) { w.copy(dst, len(dst)) }

// copy copies up to back bytes into dst, starting back bytes before the end, and
// returns the count. back is at most n.
func (w *window) copy(dst []byte, back int) int {
	if back == 0 {
		return 0
	}
	dst = dst[:min(len(dst), back)]
	from := (w.next - back) & (len(w.b) - 1)
	c := copy(dst, w.b[from:])
	copy(dst[c:], w.b)
	return len(dst)
}
