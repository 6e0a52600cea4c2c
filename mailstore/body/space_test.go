package body

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
)

func TestAccountLimit(t *testing.T) {
	const gib = 1 << 30
	for _, c := range []struct {
		name                    string
		total, free, peer, want uint64
	}{
		{"large disk, 95 % full", 1000 * gib, 50 * gib, 50 * gib, 0},
		{"large disk, low", 1000 * gib, 30 * gib, 30 * gib, 10 * gib},
		{"large disk, almost full", 1000 * gib, 21 * gib, 21 * gib, 5 * gib},
		{"only this node is low", 1000 * gib, gib, 50 * gib, 0},
		{"this node is full, a peer is low", 1000 * gib, gib, 35 * gib, 15 * gib},
		{"only a peer is low", 1000 * gib, 50 * gib, gib, 0},
		{"tiny disk", 20 << 20, 3 << 20, 3 << 20, 16 << 20},
	} {
		peers := []cluster.NodeID{{1}, {2}}
		s := &Store{opts: Options{
			Voters:    func(cluster.GroupID) cluster.Voters { return cluster.Voters{Others: peers, HasSelf: true} },
			DiskUsage: func() (vfs.DiskUsage, error) { return vfs.DiskUsage{AvailBytes: c.free, TotalBytes: c.total}, nil },
		}}
		s.space.init(s)
		s.space.recordReport(peers[0], report{free: c.peer})
		if got := s.AccountLimit(1); got != c.want {
			t.Errorf("%s: limit %d, want %d", c.name, got, c.want)
		}
	}
}

// measuredFS is a file system that reports a fixed usage.
type measuredFS struct {
	vfs.FS
	usage vfs.DiskUsage
}

func (f measuredFS) GetDiskUsage(string) (vfs.DiskUsage, error) { return f.usage, nil }

// A disk that df shows as 60 % full has room, however many blocks are reserved for root.
func TestBlocksReservedForRootAreNotCountedAsUsed(t *testing.T) {
	s := &Store{fs: measuredFS{usage: vfs.DiskUsage{TotalBytes: 250 << 30, UsedBytes: 60 << 30, AvailBytes: 40 << 30}}}
	s.space.init(s)
	want := Usage{Total: 100 << 30, Free: 40 << 30, Spare: 20 << 30}
	if got := s.Usage(); got != want {
		t.Errorf("the usage is %+v, want %+v", got, want)
	}
}

func TestNegativeFreeSpaceMeansAFullDisk(t *testing.T) {
	available := int64(-1 << 30)
	s := &Store{fs: measuredFS{usage: vfs.DiskUsage{TotalBytes: 100 << 30, UsedBytes: 96 << 30, AvailBytes: uint64(available)}}}
	s.space.init(s)
	if !s.Full() {
		t.Errorf("the disk is not full: %+v", s.Usage())
	}
}

func TestOnlyDisksOfVotersStopMail(t *testing.T) {
	members := []cluster.NodeID{{1}, {2}, {3}}
	s := &Store{opts: Options{
		Members:   func(cluster.GroupID) []cluster.NodeID { return members },
		Voters:    func(cluster.GroupID) cluster.Voters { return cluster.Voters{Others: members[:2], HasSelf: true} },
		DiskUsage: func() (vfs.DiskUsage, error) { return vfs.DiskUsage{AvailBytes: 1 << 40, TotalBytes: 1 << 40}, nil },
	}}
	s.space.init(s)
	s.space.recordReport(members[1], report{})
	s.space.recordReport(members[2], report{})
	if !s.HasSpace(1) {
		t.Error("one full voter of three and a full non-voter stop the mail")
	}
	s.space.recordReport(members[0], report{})
	if s.HasSpace(1) {
		t.Error("two of three voters are full, and mail is accepted")
	}
}
