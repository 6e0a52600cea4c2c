package sweep

// This file notices outages of the whole cluster. Nobody can record a payment or undo a close
// during one, so every announced wait begins again afterwards (H25).

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// heartbeatEvery is the age at which the heartbeat is renewed.
	heartbeatEvery = 10 * time.Minute
	// outageAfter is the age of the heartbeat that counts as an outage.
	outageAfter = time.Hour
)

// knownHeartbeat is the last heartbeat that this process wrote, or read while it was fresh.
type knownHeartbeat struct {
	at      time.Time // as in the record
	written time.Time // with a monotonic reading
}

// measureHeartbeatAge returns how long ago a heartbeat was written. It uses the monotonic clock if
// it can, so that a jump of the wall clock is not taken for an outage (H21).
func (s *Sweeper) measureHeartbeatAge(h provision.Heartbeat, now time.Time) time.Duration {
	known := s.heartbeat.Load()
	if known != nil && known.at.Equal(h.At) {
		return time.Since(known.written)
	}
	return now.Sub(h.At)
}

// RenewHeartbeat records that the cluster works, and counts an outage if the last such record is
// too old or damaged. It has a job of its own, because a sweep may take longer than outageAfter.
func (s *Sweeper) RenewHeartbeat(ctx context.Context) error {
	now := s.Settings.FindWaitStart()
	last, err := lookup.ReadRecord[provision.Heartbeat](s.Lookup, provision.RecordHeartbeat)
	if errors.Is(err, mailstore.ErrDamagedRecord) {
		s.Log.Warn("replacing the heartbeat; each pending step and erasure is announced again", "err", err)
		// The former count of outages is unknown, but is lower than the Unix time.
		return commit.SetRecord(ctx, s.Commit, provision.RecordHeartbeat, provision.Heartbeat{At: now, Outages: int(now.Unix())})
	}
	if err != nil {
		return err
	}
	age := now.Sub(last.At)
	if age.Abs() < heartbeatEvery {
		s.heartbeat.Store(&knownHeartbeat{at: last.At, written: time.Now().Add(-age)})
		return nil
	}
	wasOutage := false
	err = commit.ChangeRecord(ctx, s.Commit, provision.RecordHeartbeat, func(h *provision.Heartbeat) error {
		wasOutage = !h.At.IsZero() && s.measureHeartbeatAge(*h, now) > outageAfter
		if wasOutage {
			h.Outages++
		}
		h.At = now
		return nil
	})
	if err != nil {
		return err
	}
	s.heartbeat.Store(&knownHeartbeat{at: now, written: time.Now()})
	if wasOutage {
		s.Log.Warn("the cluster was out of service; each pending step and erasure is announced again", "since", last.At)
	}
	return nil
}
