package queue

import (
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/slowtest"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore/storetest"
)

// Mail for a domain that has moved here neither leaves nor bounces, although this node
// looked the domain up before it had applied the change.
func TestNewLocalDomain(t *testing.T) {
	slowtest.SkipUnlessEnabled(t)
	for _, domain := range []string{"moved.example", "null.example"} {
		s := storetest.NewWith(t, storetest.Options{MaxAge: time.Nanosecond})
		w := &world{T: t, s: s, anna: s.Account("anna@example.org", "secret")}
		w.sendTo(1, "bo@"+domain)
		dir := s.Solo(cluster.Directory)
		dir.OnRead(func() error {
			dir.OnRead(nil)
			return s.Commit.AddDomain(t.Context(), domain)
		})
		var stored atomic.Int32
		w.start(1, accepting, func(c *Config) {
			c.ReplyTimeout = time.Minute
			c.Local = func(cluster.OpID, string, string, []byte) smtpclient.Result {
				stored.Add(1)
				return smtpclient.Result{Status: smtpclient.Delivered, Code: "2.0.0"}
			}
		})
		if sent := w.drained(); len(sent) > 0 || stored.Load() != 1 {
			t.Errorf("%s: stored %d times, sent %q, notices %q", domain, stored.Load(), sent, w.notices())
		}
	}
}
