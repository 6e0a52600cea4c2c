package lan

import (
	"fmt"
	"time"
)

// Mbit is the Rate of one megabit per second.
const Mbit = 125_000

// Capacity limits each direction of a link. The zero Capacity has no limit.
type Capacity struct {
	Rate  int64         // in bytes per second
	Queue time.Duration // a packet that would wait longer is dropped
}

// String describes the limit, as in "20 Mbit/s with a queue of 100ms".
func (c Capacity) String() string {
	return fmt.Sprintf("%d Mbit/s with a queue of %s", c.Rate/Mbit, c.Queue)
}

// bottleneck is a first-in, first-out queue in front of one direction of a link.
type bottleneck struct {
	free time.Time // when the link has sent all that waits
}

// admitPacket returns when the link has sent a packet that comes now, or false if the queue is full.
func (b *bottleneck) admitPacket(c Capacity, now time.Time, size int) (sent time.Time, ok bool) {
	if c.Rate == 0 {
		return now, true
	}
	if b.free.Before(now) {
		b.free = now
	}
	if b.free.Sub(now) > c.Queue {
		return now, false
	}
	b.free = b.free.Add(time.Duration(size) * time.Second / time.Duration(c.Rate))
	return b.free, true
}
