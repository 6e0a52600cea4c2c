package lookup

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"sync"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

const (
	// maxRendered bounds the bytes of rendered texts on one node.
	maxRendered = 32 << 20
	// renderedOverhead is the memory that an entry takes besides its text.
	renderedOverhead = 128
	// renderedLife is the longest time for which a text stays in memory.
	renderedLife = time.Minute
)

// RenderedKey names a text that was rendered from a list of contents. Contents never
// change, so the text is valid for as long as a view lists the same contents.
type RenderedKey [sha256.Size]byte

// RenderedKey returns the key for the contents with these ids. The caller's form
// distinguishes the texts that it renders from them.
func (a *Account) RenderedKey(form byte, ids []mailstore.ContentID) RenderedKey {
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64([]byte{form}, uint64(a.id)))
	for i := range ids {
		h.Write(ids[i][:])
	}
	return RenderedKey(h.Sum(nil))
}

// KeepRendered keeps a sealed copy of text for at most a minute, if there is room.
func (a *Account) KeepRendered(key RenderedKey, text []byte) {
	sealed := a.keys.Seal(make([]byte, 0, len(text)+keyring.Overhead), keyring.KindRendered, key[:], text)
	if a.keys.Fresh(sealed) {
		a.d.rendered.put(key, sealed)
	}
}

// Rendered appends the text that KeepRendered has kept. The key must come from
// contents that this view has listed. Any obstacle counts as a miss: the caller then
// opens the contents, and gets their error. again reports an earlier request for the
// key. Only then is a text worth keeping, because most are requested once.
func (v *View) Rendered(dst []byte, key RenderedKey) (text []byte, ok, again bool) {
	a := v.a
	sealed, again := a.d.rendered.get(key)
	if !again {
		a.d.rendered.put(key, nil)
	}
	if !a.keys.Fresh(sealed) {
		return dst, false, again
	}
	if _, err := v.account(); err != nil {
		return dst, false, false
	}
	// A session that began before the account was locked still has the former key.
	if now, err := a.d.openLocal(a.id); err != nil || !bytes.Equal(now.wrapped, a.wrapped) {
		return dst, false, false
	}
	dst, err := a.keys.Open(dst, keyring.KindRendered, key[:], sealed)
	return dst, err == nil, true
}

// renderedCache holds sealed texts. It drops them all renderedLife after the first
// one was added, so an empty cache has no timer.
type renderedCache struct {
	mu    sync.Mutex
	texts map[RenderedKey][]byte // nil: requested, but not kept
	bytes int                    // of all texts that were added, including replaced ones
}

func (c *renderedCache) get(key RenderedKey) (sealed []byte, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sealed, ok = c.texts[key]
	return sealed, ok
}

func (c *renderedCache) put(key RenderedKey, sealed []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	size := cap(sealed) + renderedOverhead
	if c.bytes+size > maxRendered {
		return
	}
	if c.texts == nil {
		c.texts = make(map[RenderedKey][]byte)
		time.AfterFunc(renderedLife, c.drop)
	}
	c.texts[key] = sealed
	c.bytes += size
}

func (c *renderedCache) drop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.texts, c.bytes = nil, 0
}
