package config

import (
	"runtime/debug"
	"testing"

	"altmail.se/altmail/cluster/host/ram"
)

func TestOnlyDefaultsShrinkWithMemory(t *testing.T) {
	former := debug.SetMemoryLimit(-1)
	t.Cleanup(func() {
		ram.SetLimit(0)
		debug.SetMemoryLimit(former)
	})
	ram.SetLimit(512 << 20)
	listMebibytes := func(c *Config) [3]int64 {
		return [3]int64{c.Store.ScaleCache() >> 20, c.Limits.ScaleMemoryInFlight() >> 20, c.Limits.ScaleImportMemory() >> 20}
	}
	c := Default()
	if got, want := listMebibytes(c), [3]int64{16, 64, 120}; got != want {
		t.Errorf("with the defaults: got %v, want %v", got, want)
	}
	c.Store.Cache = 100 << 20
	c.Limits.MemoryInFlight = 80 << 20
	if got, want := listMebibytes(c), [3]int64{100, 80, 80}; got != want {
		t.Errorf("with the operator's values: got %v, want %v", got, want)
	}
}
