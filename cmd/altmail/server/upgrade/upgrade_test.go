package upgrade

import (
	"errors"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
)

func TestIsOnlyBehind(t *testing.T) {
	for name, c := range map[string]struct {
		stored uint32
		levels []uint32 // of those that answer, among two others
		want   bool
	}{
		"all others have the previous release": {1, []uint32{2, 2}, true},
		"another has this release":             {1, []uint32{3}, true},
		"another is too old":                   {1, []uint32{2, 1}, false},
		"the silent one may be too old":        {1, []uint32{2}, false},
		"nobody answers":                       {1, nil, false},
		"copying while nobody answers":         {0, nil, true},
		"copying from the previous release":    {0, []uint32{2}, true},
		"copying from a cluster that is old":   {0, []uint32{2, 1}, false},
	} {
		if got := isOnlyBehind(c.stored, c.levels, 2); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestHasRunPreviousRelease(t *testing.T) {
	id := member.Identity{Node: cluster.NodeID{1}, Peers: []member.Node{{ID: cluster.NodeID{1}, Level: 1}, {ID: cluster.NodeID{2}, Level: 2}}}
	if hasRunPreviousRelease(id) {
		t.Error("the level of another node counts")
	}
	upgraded := id
	upgraded.Contacts = []cluster.Contact{{Node: cluster.NodeID{2}}}
	if !hasRunPreviousRelease(upgraded) {
		t.Error("contacts do not count")
	}
	id.Node = cluster.NodeID{2}
	if !hasRunPreviousRelease(id) {
		t.Error("the level at the join does not count")
	}
}

func TestCheckStatus(t *testing.T) {
	for name, c := range map[string]struct {
		used   uint32
		levels []uint32 // 0 for a node that is down
		want   error
	}{
		"a single old node":             {1, []uint32{1}, ErrSkipped},
		"one node is not upgraded":      {1, []uint32{2, 2, 1}, ErrSkipped},
		"a dead node holds it back":     {1, []uint32{2, 2, 0}, ErrSkipped},
		"the level is about to rise":    {1, []uint32{2, 2, 2}, nil},
		"the level has risen":           {2, []uint32{2, 0, 0}, nil},
		"a new cluster of this release": {1, []uint32{3}, nil},
	} {
		status := &adminpb.ClusterStatusResponse{
			Groups: []*adminpb.GroupStatus{{Level: c.used, Replicas: []*adminpb.ReplicaStatus{{}}}, {Group: 1, Level: 1}},
		}
		for _, level := range c.levels {
			status.Nodes = append(status.Nodes, &adminpb.NodeStatus{Reachable: level > 0, Level: level})
		}
		if err := CheckStatus(status); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}
