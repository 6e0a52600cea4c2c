package fairshare

import (
	"context"
	"runtime"
	"time"
)

const (
	// maxSlice bounds one measurement. Go has no CPU clock per goroutine, and a
	// stalled disk or a stopped process is not the account's fault.
	maxSlice = 250 * time.Millisecond
	// stepsPerTick keeps the clock out of tight loops.
	stepsPerTick = 32
)

// Meter measures the work of one goroutine and pays for it in slices. Tick, Step
// and Pay may wait, so the caller must hold no lock and no view of the state.
// Tick and Step of a nil Meter do nothing.
type Meter struct {
	c     *Client
	ctx   context.Context
	from  time.Time
	steps uint
}

// Meter starts a measurement. Its delays end when ctx ends.
func (c *Client) Meter(ctx context.Context) Meter { return Meter{c: c, ctx: ctx, from: time.Now()} }

// Pay pays for the time since the last payment.
func (m *Meter) Pay() {
	m.c.Work(m.ctx, min(time.Since(m.from), maxSlice))
	m.Skip()
}

// Skip discards the time since the last payment. Call it after waiting for a client.
func (m *Meter) Skip() { m.from = time.Now() }

// Tick pays and yields the core if a slice is over.
func (m *Meter) Tick() {
	if m != nil && time.Since(m.from) >= slice {
		m.Pay()
		runtime.Gosched()
		m.Skip()
	}
}

// Step is Tick for loops whose rounds take microseconds or less.
func (m *Meter) Step() {
	if m == nil {
		return
	}
	m.steps++
	if m.steps%stepsPerTick == 0 {
		m.Tick()
	}
}
