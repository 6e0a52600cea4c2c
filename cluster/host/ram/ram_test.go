package ram

import (
	"math"
	"runtime/debug"
	"testing"
)

// setLimit calls SetLimit in a process whose GOMEMLIMIT is as given, and undoes both after the test.
func setLimit(t *testing.T, bytes, environment int64) {
	former := debug.SetMemoryLimit(environment)
	t.Cleanup(func() {
		limit.Store(0)
		debug.SetMemoryLimit(former)
	})
	SetLimit(bytes)
}

func TestScale(t *testing.T) {
	const full = 256 << 20
	for bytes, want := range map[int64]int64{
		0:         full,
		64 << 30:  full,
		2 << 30:   full,
		1 << 30:   128 << 20,
		512 << 20: 64 << 20,
		100 << 20: 64 << 20,
	} {
		setLimit(t, bytes, math.MaxInt64)
		if got := Scale(int64(full)); got != want {
			t.Errorf("with %d MiB: got %d MiB, want %d", bytes>>20, got>>20, want>>20)
		}
	}
}

func TestRuntimeLimit(t *testing.T) {
	for _, c := range []struct{ bytes, environment, want int64 }{
		{512 << 20, math.MaxInt64, 400 << 20},
		{100 << 20, math.MaxInt64, 50 << 20},
		{512 << 20, 300 << 20, 300 << 20},
		{0, math.MaxInt64, math.MaxInt64},
	} {
		setLimit(t, c.bytes, c.environment)
		if got := debug.SetMemoryLimit(-1); got != c.want {
			t.Errorf("with %d bytes and GOMEMLIMIT=%d: got %d, want %d", c.bytes, c.environment, got, c.want)
		}
	}
}

func TestMeasure(t *testing.T) {
	// A sandbox may hide the cgroup. The machine's memory must be known all the same.
	bytes, err := Measure()
	if bytes < 64<<20 {
		t.Errorf("got %d bytes and the error %v", bytes, err)
	}
}
