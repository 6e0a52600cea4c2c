//go:build e2e

package bucket

import (
	"context"
	"flag"
	"testing"

	"altmail.se/altmail/bench/lab/ceph"
	"altmail.se/altmail/bench/lab/garage"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/testkit"
)

var useCeph = flag.Bool("ceph", false, "test with Ceph instead of Garage")

// store is Garage or Ceph. It runs until its test ends.
type store struct {
	*s3.Access
	servers
	dir string // holds all its files
}

// servers are the processes of a store.
type servers interface {
	Pause() error
	Resume() error
	Stop() error
	Restart(context.Context) error
}

// startStore starts the smallest store of the kind that the flags select.
func startStore(t *testing.T) (s *store) {
	if *useCeph {
		_, s = startCeph(t)
	} else {
		_, s = startGarage(t, garage.Options{Nodes: 1})
	}
	return s
}

// startGarage skips the test if the flags select Ceph.
func startGarage(t *testing.T, o garage.Options) ([]*garage.Node, *store) {
	if *useCeph {
		t.Skip("it needs Garage; see .ci/long bucket")
	}
	o.Dir = t.TempDir()
	c, err := garage.Start(t.Context(), o)
	testkit.NoError(t, err)
	stopAtEnd(t, c)
	return c.Nodes, &store{c.Access, c, o.Dir}
}

// startCeph skips the test unless the flags select Ceph.
func startCeph(t *testing.T) (*ceph.Cluster, *store) {
	if !*useCeph {
		t.Skip("it needs Ceph; see .ci/long ceph")
	}
	dir := t.TempDir()
	c, err := ceph.Start(t.Context(), dir)
	testkit.NoError(t, err)
	stopAtEnd(t, c)
	return c, &store{c.Access, c, dir}
}

func stopAtEnd(t *testing.T, s servers) {
	t.Cleanup(func() {
		if err := s.Stop(); err != nil {
			t.Error(err)
		}
	})
}
