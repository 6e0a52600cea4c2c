#!/usr/bin/env bash
# VerifyLeader of hashicorp/raft 1.7.3 succeeds on a leader that has already been replaced.
#
# A read index needs a majority to confirm the leader after the read began (section 6.4 of
# the Raft thesis). The library counts every reply that arrives after the call, also one to
# a heartbeat that was sent before it. Below, the replies to node a are delayed. Meanwhile b
# and c elect a leader and commit an entry. VerifyLeader is called on a only then.
#
# Only the leader's lease bounds the delay, so the result depends on clocks. Node a has a
# long lease here, which stands for a paused process.
#
# Output seen:
#   another leader has committed: true
#   VerifyLeader on the old leader: <nil>
#
# It needs Go and fails if the behaviour changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// link is node a's transport. Once slow, it holds one heartbeat's reply and sends nothing more.
type link struct {
	*raft.InmemTransport
	slow, cut     atomic.Bool
	held, release chan struct{}
}

func (l *link) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (l *link) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if l.cut.Load() {
		select {}
	}
	err := l.InmemTransport.AppendEntries(id, to, req, resp)
	if req.PrevLogEntry == 0 && l.slow.Load() && !l.cut.Swap(true) {
		close(l.held)
		<-l.release
	}
	return err
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func await(ok func() bool) {
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			check(errors.New("timed out"))
		}
	}
}

func setTimeouts(r *raft.Raft, d time.Duration) {
	c := r.ReloadableConfig()
	c.HeartbeatTimeout, c.ElectionTimeout = d, d
	check(r.ReloadConfig(c))
}

func main() {
	var members raft.Configuration
	nets := map[string]*raft.InmemTransport{}
	for _, name := range []string{"a", "b", "c"} {
		_, nets[name] = raft.NewInmemTransport(raft.ServerAddress(name))
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name)})
	}
	for _, from := range nets {
		for name, to := range nets {
			from.Connect(raft.ServerAddress(name), to)
		}
	}
	slow := &link{InmemTransport: nets["a"], held: make(chan struct{}), release: make(chan struct{})}
	start := func(name string, t raft.Transport, timeout, lease time.Duration) *raft.Raft {
		conf := raft.DefaultConfig()
		conf.LocalID, conf.LogOutput = raft.ServerID(name), io.Discard
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = timeout, timeout, lease
		store, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		check(raft.BootstrapCluster(conf, store, store, snapshots, t, members))
		r, err := raft.NewRaft(conf, &raft.MockFSM{}, store, store, snapshots, t)
		check(err)
		return r
	}
	a := start("a", slow, 8*time.Second, 8*time.Second)
	b := start("b", nets["b"], time.Hour, 100*time.Millisecond)
	c := start("c", nets["c"], time.Hour, 100*time.Millisecond)
	await(func() bool { return a.Barrier(0).Error() == nil })

	slow.slow.Store(true)
	<-slow.held
	nets["b"].Disconnect("a")
	nets["c"].Disconnect("a")
	setTimeouts(b, 200*time.Millisecond)
	setTimeouts(c, 200*time.Millisecond)
	await(func() bool { return b.Apply([]byte("x"), 0).Error() == nil || c.Apply([]byte("x"), 0).Error() == nil })
	fmt.Println("another leader has committed:", max(b.CommitIndex(), c.CommitIndex()) > a.CommitIndex())

	verified := a.VerifyLeader()
	time.Sleep(300 * time.Millisecond) // until the leader has registered the call
	close(slow.release)
	fmt.Println("VerifyLeader on the old leader:", verified.Error())
}
GO

go mod init finding 2>/dev/null
go get github.com/hashicorp/raft@v1.7.3 2>/dev/null
out=$(go run .)
echo "$out"
[[ $out == $'another leader has committed: true\nVerifyLeader on the old leader: <nil>' ]]
