package imap

import (
	"runtime"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster/boundary"
)

// ahead lets sessions use idle cores. A long command is split into batches, and later
// batches are prepared while earlier ones are sent.
type ahead struct {
	running  *semaphore.Weighted // goroutines: as many as there are cores
	reserved *semaphore.Weighted // bytes of batches that are not sent yet
}

const (
	// maxReserved roughly bounds the prepared, unsent bytes of all sessions.
	maxReserved = 48 << 20
	// maxAhead is how many batches one session may be ahead of its client.
	maxAhead = 4
)

func newAhead() ahead {
	return ahead{
		running:  semaphore.NewWeighted(int64(runtime.GOMAXPROCS(0))),
		reserved: semaphore.NewWeighted(maxReserved),
	}
}

// inOrder gets batches and their estimated sizes from next, processes them with do,
// and passes them to put in their original order. do may run concurrently on other
// goroutines; next and put run on the caller's. After the first error, inOrder waits
// for running work and returns.
func inOrder[B any](a *ahead, next func() (b B, octets int64, last bool, err error), do func(B), put func(B) error) error {
	type job struct {
		b        B
		reserved int64
		done     chan struct{} // nil: done already
		panic    *boundary.Panic
	}
	var queue []*job
	defer func() {
		for _, j := range queue {
			if j.done != nil {
				<-j.done
			}
			a.reserved.Release(j.reserved)
			if j.panic != nil { // an earlier batch has ended the command
				boundary.Report(boundary.IMAP, j.panic)
			}
		}
	}()
	// front passes the oldest batch to put.
	front := func() error {
		j := queue[0]
		if j.done != nil {
			<-j.done
		}
		queue = queue[1:]
		defer a.reserved.Release(j.reserved)
		if j.panic != nil {
			panic(j.panic)
		}
		return put(j.b)
	}
	ready := func() bool {
		if len(queue) == 0 {
			return false
		}
		if queue[0].done == nil {
			return true
		}
		select {
		case <-queue[0].done:
			return true
		default:
			return false
		}
	}
	for last := false; !last; {
		var b B
		var octets int64
		var err error
		b, octets, last, err = next()
		if err != nil {
			for len(queue) > 0 {
				if perr := front(); perr != nil {
					return perr
				}
			}
			return err
		}
		for len(queue) >= maxAhead || ready() {
			if err := front(); err != nil {
				return err
			}
		}
		if (last && len(queue) == 0) || !a.reserved.TryAcquire(octets) {
			// This is the only batch, or too much output is already waiting.
			for len(queue) > 0 {
				if err := front(); err != nil {
					return err
				}
			}
			do(b)
			if err := put(b); err != nil {
				return err
			}
			continue
		}
		j := &job{b: b, reserved: octets}
		queue = append(queue, j)
		// Process the last batch inline, since this goroutine has no other work.
		if last || !a.running.TryAcquire(1) {
			do(b)
			continue
		}
		j.done = make(chan struct{})
		go func() {
			defer close(j.done)
			defer a.running.Release(1)
			j.panic = boundary.Catch(func() { do(b) })
		}()
	}
	for len(queue) > 0 {
		if err := front(); err != nil {
			return err
		}
	}
	return nil
}
