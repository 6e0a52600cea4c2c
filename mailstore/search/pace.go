package search

import "context"

// stepsPerTick keeps the clock out of tight loops.
const stepsPerTick = 1024

// pacer lets the caller of long work slow it down or end it. It is for one goroutine, which must hold
// no lock and no view of the state when it calls a method.
type pacer struct {
	ctx   context.Context
	tick  func() // may wait; nil if the work is never slowed down
	steps uint
}

// pauseWork is called between pieces of work that take less than a millisecond. It fails if the work
// is to end.
func (p *pacer) pauseWork() error {
	if p.tick != nil {
		p.tick()
	}
	return p.ctx.Err()
}

// countStep is pauseWork for loops whose rounds take less than a microsecond. It does not end them.
func (p *pacer) countStep() {
	p.steps++
	if p.steps%stepsPerTick == 0 && p.tick != nil {
		p.tick()
	}
}
