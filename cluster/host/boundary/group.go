package boundary

import (
	"sync"
	"sync/atomic"
)

// Group is a sync.WaitGroup for the helper goroutines of one piece of work. If one of them
// panics, Wait panics in its place. The zero value is ready for use.
type Group struct {
	running sync.WaitGroup
	first   atomic.Pointer[Panic]
}

// Go calls f on a new goroutine.
func (g *Group) Go(f func()) {
	g.running.Go(func() {
		caught := Catch(f)
		if caught != nil {
			g.first.CompareAndSwap(nil, caught)
		}
	})
}

// Wait waits for all goroutines, and then repeats the first panic among them.
func (g *Group) Wait() {
	g.running.Wait()
	caught := g.first.Swap(nil)
	if caught != nil {
		panic(caught)
	}
}
