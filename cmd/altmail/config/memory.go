package config

import "altmail.se/altmail/cluster/host/ram"

// The defaults of the settings that size memory. A file has all of its node's own settings, so only
// a different value shows that the operator has chosen one.
const (
	defaultCache          Size = 64 << 20
	defaultMemoryInFlight Size = 256 << 20
)

// scaleDefault fits a default to the node's memory, and returns any other value as it is.
func scaleDefault(value, standard Size) int64 {
	if value != standard {
		return int64(value)
	}
	return ram.Scale(int64(value))
}

// ScaleCache returns the bytes that store.cache means on this node.
func (s Store) ScaleCache() int64 {
	return scaleDefault(s.Cache, defaultCache)
}

// ScaleMemoryInFlight returns the bytes that limits.memory_in_flight means on this node.
func (l Limits) ScaleMemoryInFlight() int64 {
	return scaleDefault(l.MemoryInFlight, defaultMemoryInFlight)
}

// ScaleImportMemory returns the bytes that the customers' imports share. An import takes no message
// above half of them, so a small node keeps room for two of the largest size.
func (l Limits) ScaleImportMemory() int64 {
	return max(l.ScaleMemoryInFlight(), min(int64(l.MemoryInFlight), 2*maxMessage))
}
