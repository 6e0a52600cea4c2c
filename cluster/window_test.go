package cluster

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// loadWindow gives a window work every 100 µs for a second. Each round takes trip, and disk
// at a peer that serves one round at a time. It returns the longest time that work took in
// the last half second, and the most rounds that ran at once.
func loadWindow(trip, disk time.Duration) (longest time.Duration, most int) {
	var mu sync.Mutex
	var queue []time.Time
	var running int
	var work sync.WaitGroup
	peer := make(chan struct{}, 1)
	warm := time.Now().Add(time.Second / 2)
	w := &Window{Size: 1, RoundTrip: func() time.Duration { return trip }}
	w.Round = func() bool {
		mu.Lock()
		batch := queue
		queue = nil
		running++
		most = max(most, running)
		mu.Unlock()
		<-time.After(trip)
		peer <- struct{}{}
		<-time.After(disk)
		<-peer
		mu.Lock()
		defer mu.Unlock()
		running--
		for _, queued := range batch {
			if queued.After(warm) {
				longest = max(longest, time.Since(queued))
			}
			work.Done()
		}
		return true
	}
	for range 10_000 {
		work.Add(1)
		mu.Lock()
		queue = append(queue, time.Now())
		mu.Unlock()
		w.Wake()
		<-time.After(100 * time.Microsecond)
	}
	work.Wait()
	<-time.After(time.Minute) // for rounds without work
	mu.Lock()
	defer mu.Unlock()
	return longest, most
}

func TestWindow(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		trip, disk, longest time.Duration
		most                int
	}{
		"near":              {ms, ms, 4 * ms, 1},
		"near, slow disk":   {ms, 10 * ms, 22 * ms, 1},
		"far":               {40 * ms, ms, 44 * ms, 17},
		"far, slow disk":    {40 * ms, 5 * ms, 60 * ms, 1 + maxOverlap},
		"far, stalled disk": {4 * ms, 10 * time.Second, time.Hour, 1 + maxOverlap},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if longest, most := loadWindow(c.trip, c.disk); longest > c.longest || most > c.most {
					t.Errorf("work took up to %v with %d rounds at once, want at most %v and %d", longest, most, c.longest, c.most)
				}
			})
		})
	}
}

func TestRecentMin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m RecentMin
		if _, ok := m.Get(); ok {
			t.Error("a minimum of nothing")
		}
		for _, c := range []struct{ after, record, want time.Duration }{
			{0, 5, 5}, {time.Second, 3, 3}, {2 * time.Second, 9, 3}, {3 * time.Second, 8, 8}, {time.Hour, 20, 20},
		} {
			<-time.After(c.after)
			m.Record(c.record)
			if got, _ := m.Get(); got != c.want {
				t.Errorf("%d after %d, want %d", got, c.record, c.want)
			}
		}
	})
}
