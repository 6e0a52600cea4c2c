package large

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

const (
	// otherInterval is how often the other user acts.
	otherInterval = 250 * time.Millisecond
	// otherDelay is when the other user first acts during a work, so that a short one is covered too.
	otherDelay = 20 * time.Millisecond
)

// timing is the outcome of one measurement.
type timing struct {
	took  time.Duration
	other time.Duration // the other user's slowest answer meanwhile
}

// combineTimings returns the median time of an odd number of measurements, and the other user's
// slowest answer in all of them.
func combineTimings(timings []timing) timing {
	var times []time.Duration
	var slowest time.Duration
	for _, t := range timings {
		times = append(times, t.took)
		slowest = max(slowest, t.other)
	}
	slices.Sort(times)
	return timing{took: times[len(times)/2], other: slowest}
}

// timeWork times work on an idle server. Just before and during it, another user at the same node
// changes a flag and reads a message.
func (s *server) timeWork(ctx context.Context, work func() error) (timing, error) {
	if err := s.awaitIdle(ctx); err != nil {
		return timing{}, err
	}
	other, err := s.startOtherUser(ctx)
	if err != nil {
		return timing{}, fmt.Errorf("the other user: %w", err)
	}
	defer other.conn.Close()

	stop := make(chan struct{})
	ended := make(chan error)
	go func() { ended <- other.actUntil(stop) }()
	began := time.Now()
	workErr := work()
	took := time.Since(began)
	close(stop)
	otherErr := <-ended
	return timing{took, other.slowest}, errors.Join(workErr, otherErr)
}

// activeUser is the session of the other user.
type activeUser struct {
	conn    *client.IMAP
	slowest time.Duration
}

// startOtherUser opens the other user's INBOX, and acts once.
func (s *server) startOtherUser(ctx context.Context) (*activeUser, error) {
	c, err := s.selectFolder(ctx, otherUser, "INBOX")
	if err != nil {
		return nil, err
	}
	if c.Exists == 0 {
		if _, _, err := c.Append("INBOX", nil, []byte("Subject: Lunch\r\n\r\nAt noon?\r\n")); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	u := &activeUser{conn: c}
	if err := u.changeAndRead(`\Flagged`); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return u, nil
}

// changeAndRead sets the flags of the user's message, and fetches it.
func (u *activeUser) changeAndRead(flags string) error {
	_, err := u.conn.DoAll("STORE 1 FLAGS ("+flags+")", "FETCH 1 BODY.PEEK[]")
	return err
}

// actUntil acts four times a second, and at least once, until stop is closed.
func (u *activeUser) actUntil(stop <-chan struct{}) error {
	time.Sleep(otherDelay)
	ticker := time.NewTicker(otherInterval)
	defer ticker.Stop()
	for i := 0; ; i++ {
		began := time.Now()
		if err := u.changeAndRead([]string{`\Seen`, `\Answered`}[i%2]); err != nil {
			return fmt.Errorf("the other user: %w", err)
		}
		u.slowest = max(u.slowest, time.Since(began))
		select {
		case <-stop:
			return nil
		case <-ticker.C:
		}
	}
}
