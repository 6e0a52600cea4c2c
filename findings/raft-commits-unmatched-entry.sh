#!/usr/bin/env bash
# A follower of hashicorp/raft 1.7.3 applies an entry that the leader has not matched.
#
# The Raft paper (figure 2) limits a follower's commit index to the last entry that the
# request has matched. The library limits it to the follower's own last index. Below, the
# leader of term 2 leaves entry 2 uncommitted on a follower. The leader of term 3 then
# sends a request that matches only entry 1 and says that its own entry 2 is committed.
# The follower applies the entry of term 2.
#
# The library's own leader sends entries with such a request. The difference matters to
# a transport that shortens requests or adds its own.
#
# Output seen:
#   success: true
#   applied index 2 of term 2: never committed
#
# It needs Go and fails if the behaviour changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"
)

type fsm struct {
	raft.FSM
	applied chan *raft.Log
}

func (f fsm) Apply(l *raft.Log) any { f.applied <- l; return nil }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	_, follower := raft.NewInmemTransport("c")
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput = "c", io.Discard
	conf.HeartbeatTimeout, conf.ElectionTimeout = time.Minute, time.Minute
	store, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	check(raft.BootstrapCluster(conf, store, store, snapshots, follower, raft.Configuration{
		Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}, {ID: "c", Address: "c"}},
	}))
	machine := fsm{applied: make(chan *raft.Log, 1)}
	_, err := raft.NewRaft(conf, machine, store, store, snapshots, follower)
	check(err)

	send := func(leader string, term, commit uint64, entries ...*raft.Log) bool {
		_, t := raft.NewInmemTransportWithTimeout(raft.ServerAddress(leader), 10*time.Second)
		t.Connect("c", follower)
		var resp raft.AppendEntriesResponse
		check(t.AppendEntries("c", "c", &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader), Addr: []byte(leader)},
			Term:      term, PrevLogEntry: 1, PrevLogTerm: 1, Entries: entries, LeaderCommitIndex: commit,
		}, &resp))
		return resp.Success
	}
	send("a", 2, 1, &raft.Log{Index: 2, Term: 2, Data: []byte("never committed")})
	fmt.Println("success:", send("b", 3, 2))
	select {
	case l := <-machine.applied:
		fmt.Printf("applied index %d of term %d: %s\n", l.Index, l.Term, l.Data)
	case <-time.After(10 * time.Second):
		fmt.Println("applied nothing")
	}
}
GO

go mod init finding 2>/dev/null
go get github.com/hashicorp/raft@v1.7.3 2>/dev/null
out=$(go run .)
echo "$out"
[[ $out == $'success: true\napplied index 2 of term 2: never committed' ]]
