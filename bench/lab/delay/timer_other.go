//go:build !linux

package delay

func newPreciseTimer() (timer, error) { return runtimeTimer{}, nil }
