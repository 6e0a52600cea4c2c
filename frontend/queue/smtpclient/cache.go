package smtpclient

import (
	"sync"
	"time"
)

const memoEntries = 4096

// memo is a bounded map whose entries expire. When it is full, it drops a random entry.
type memo[K comparable, V any] struct {
	mu      sync.RWMutex
	entries map[K]memoEntry[V]
}

type memoEntry[V any] struct {
	value   V
	expires time.Time
}

func (m *memo[K, V]) get(key K) (value V, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if e, ok := m.entries[key]; ok && time.Now().Before(e.expires) {
		return e.value, true
	}
	return value, false
}

func (m *memo[K, V]) put(key K, value V, life time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries == nil {
		m.entries = map[K]memoEntry[V]{}
	}
	delete(m.entries, key)
	for old := range m.entries {
		if len(m.entries) < memoEntries {
			break
		}
		delete(m.entries, old)
	}
	m.entries[key] = memoEntry[V]{value, time.Now().Add(life)}
}
