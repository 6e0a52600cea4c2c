package imap

import (
	"runtime"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/ram"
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
		reserved: semaphore.NewWeighted(ram.Scale[int64](maxReserved)),
	}
}

// inOrder gets batches and their estimated sizes from next, processes them with do,
// and passes them to put in their original order. do may run concurrently on other
// goroutines; next and put run on the caller's. After the first error, inOrder waits
// for running work and returns.
func inOrder[B any](
	a *ahead,
	next func() (b B, octets int64, last bool, err error),
	do func(B),
	put func(B) error,
) error {
	q := batchQueue[B]{ahead: a, put: put}
	defer q.abandon()
	for {
		batch, octets, last, err := next()
		if err != nil {
			if putErr := q.putAll(); putErr != nil {
				return putErr
			}
			return err
		}
		if err := q.makeRoom(); err != nil {
			return err
		}
		if err := q.startBatch(batch, octets, last, do); err != nil {
			return err
		}
		if last {
			return q.putAll()
		}
	}
}

// batchJob is a batch that has not been passed to put yet.
type batchJob[B any] struct {
	batch    B
	reserved int64
	done     chan struct{} // nil if the batch was processed inline
	panic    *boundary.Panic
}

// batchQueue holds the jobs of one call of inOrder, oldest first.
type batchQueue[B any] struct {
	ahead *ahead
	put   func(B) error
	jobs  []*batchJob[B]
}

// makeRoom passes on the batches that are done, and waits until another may be queued.
func (q *batchQueue[B]) makeRoom() error {
	for len(q.jobs) >= maxAhead || q.isOldestDone() {
		if err := q.putOldest(); err != nil {
			return err
		}
	}
	return nil
}

// startBatch runs do for a batch, on another goroutine if memory and a core are free.
func (q *batchQueue[B]) startBatch(batch B, octets int64, last bool, do func(B)) error {
	isOnlyBatch := last && len(q.jobs) == 0
	if isOnlyBatch || !q.ahead.reserved.TryAcquire(octets) {
		// A batch without a reservation must not wait in the queue.
		if err := q.putAll(); err != nil {
			return err
		}
		do(batch)
		return q.put(batch)
	}

	j := &batchJob[B]{batch: batch, reserved: octets}
	q.jobs = append(q.jobs, j)
	running := q.ahead.running
	// Process the last batch inline, since this goroutine has no other work.
	if last || !running.TryAcquire(1) {
		do(batch)
		return nil
	}
	j.done = make(chan struct{})
	go func() {
		defer close(j.done)
		defer running.Release(1)
		j.panic = boundary.Catch(func() { do(batch) })
	}()
	return nil
}

// isOldestDone reports whether putOldest can run without waiting.
func (q *batchQueue[B]) isOldestDone() bool {
	if len(q.jobs) == 0 {
		return false
	}
	if q.jobs[0].done == nil {
		return true
	}
	select {
	case <-q.jobs[0].done:
		return true
	default:
		return false
	}
}

// putOldest waits for the oldest batch and passes it to put.
func (q *batchQueue[B]) putOldest() error {
	j := q.jobs[0]
	if j.done != nil {
		<-j.done
	}
	q.jobs = q.jobs[1:]
	defer q.ahead.reserved.Release(j.reserved)
	if j.panic != nil {
		panic(j.panic)
	}
	return q.put(j.batch)
}

// putAll passes all batches to put.
func (q *batchQueue[B]) putAll() error {
	for len(q.jobs) > 0 {
		if err := q.putOldest(); err != nil {
			return err
		}
	}
	return nil
}

// abandon waits for the jobs that are left, and releases their memory.
func (q *batchQueue[B]) abandon() {
	for _, j := range q.jobs {
		if j.done != nil {
			<-j.done
		}
		q.ahead.reserved.Release(j.reserved)
		if j.panic != nil { // an earlier batch has ended the command
			boundary.Report(boundary.IMAP, j.panic)
		}
	}
}
