package upkeep

import (
	"testing"
	"testing/fstest"
)

func TestMeasureMemory(t *testing.T) {
	root := fstest.MapFS{
		"proc/self/cgroup": {Data: []byte("0::/system.slice/altmail.service\n")},
		"sys/fs/cgroup/system.slice/altmail.service/memory.max": {Data: []byte("max\n")},
		"sys/fs/cgroup/system.slice/memory.max":                 {Data: []byte("500\n")},
	}
	if low, high := applyCgroupLimit(root, 400), applyCgroupLimit(root, 1000); low != 400 || high != 500 {
		t.Errorf("got %d and %d, want 400 and 500", low, high)
	}
	if n := measureMemory(); n < 64<<20 {
		t.Errorf("%d bytes of memory", n)
	}
}
