package export

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/storetest"
)

// stalledClient takes nothing until it is released.
type stalledClient struct {
	arrived func()
	release <-chan struct{}
}

func (c stalledClient) Write(p []byte) (int, error) {
	c.arrived()
	<-c.release
	return len(p), nil
}

func TestStalledDownloadsLeaveRoom(t *testing.T) {
	st := storetest.New(t)
	rules := provision.New(provision.Config{Lookup: st.Lookup, Commit: st.Commit})
	s := New(rules, access.New(rules, nil), fairshare.New(fairshare.LocalMachine(), nil, slog.New(slog.DiscardHandler)))
	s.Audit = st.Commit.NewAudit(audit.Config{Self: cluster.NodeID{1}, Ring: st.Ring})
	release := make(chan struct{})
	var started, ended sync.WaitGroup
	for i := range 40 {
		a := st.Account(fmt.Sprintf("user%d@example.org", i), "pw")
		started.Add(1)
		client := stalledClient{sync.OnceFunc(started.Done), release}
		ended.Go(func() {
			defer client.arrived()
			if err := s.WriteArchive(t.Context(), a, client); err != nil {
				t.Errorf("download %d: %v", i, err)
			}
		})
	}
	started.Wait()
	close(release)
	ended.Wait()
}
