package admin

import (
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/mailstore"
)

// DescribeQueue returns the part of cluster status about the outbound queue. smarthost is the value of
// outbound.smarthost.
func DescribeQueue(queued queue.Stats, smarthost string) Overview {
	waiting := queued.Held[mailstore.NotHeld]
	return Overview{
		Queue: &adminpb.QueueSummary{
			Waiting:       uint32(waiting),
			Held:          uint32(queued.Entries - waiting),
			OldestSeconds: uint32(queued.Oldest.Seconds()),
		},
		Conditions: queued.ListProblems(smarthost),
	}
}

// statusPartLimit is how long cluster status waits for one of its parts.
const statusPartLimit = 20 * time.Second

// StatusParts keeps a panic or a hang in one part of the status from the others. All nodes have the same
// data, so such a bug would otherwise stop the status and the alerts on all of them. The zero value is ready.
type StatusParts struct {
	// overdue has, by part, a channel that is closed when its last overdue call has returned.
	overdue sync.Map
}

// ReadPart returns the result of describe, or a warning if that panics or hangs. A part is not called
// again while it hangs.
func (p *StatusParts) ReadPart(part string, describe func() Overview) Overview {
	warn := func(format string) Overview {
		return Overview{Conditions: []condition.Condition{condition.Unreadable.New(part, format, part)}}
	}
	const hangs = "a part of the status (%s) does not answer; if that lasts, check the disk with dmesg, and run systemctl restart altmail"
	if last, ok := p.overdue.Load(part); ok {
		select {
		case <-last.(chan struct{}):
		default:
			return warn(hangs)
		}
	}

	var out Overview
	done := make(chan struct{})
	go func() {
		defer close(done)
		if boundary.Contain(boundary.Job, func() { out = describe() }) {
			out = warn("a bug hides a part of the status (%s); report it with the output of journalctl -u altmail -g panic")
		}
	}()
	select {
	case <-done:
		return out
	case <-time.After(statusPartLimit):
		p.overdue.Store(part, done)
		return warn(hangs)
	}
}
