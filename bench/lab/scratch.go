package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
)

// Starter makes the cluster of a launch. Launch.Start, Launch.StartBenchmark and Launch.Configure are such functions.
type Starter func(Launch, context.Context) (*Cluster, error)

// RunInScratch calls work with a cluster that start makes in a new directory below l.Dir, or below the
// system's temporary directory if that is empty. It then stops the cluster and removes the directory.
// An error of work ends with the last lines of the first node's log.
func (l Launch) RunInScratch(ctx context.Context, start Starter, work func(*Cluster) error) (err error) {
	l.Dir, err = os.MkdirTemp(l.Dir, "altmail-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(l.Dir)) }()
	c, err := start(l, ctx)
	if err != nil {
		return err
	}
	if err = work(c); err != nil {
		err = fmt.Errorf("%w\n%s", err, c.Nodes[0].Log(10))
	}
	return errors.Join(err, c.Stop())
}

// Configure returns a cluster on loopback with one node, which has a configuration but no data. The
// caller initializes or fills that node, and starts it.
func (l Launch) Configure(ctx context.Context) (*Cluster, error) {
	c := &Cluster{Bin: l.Bin, Dir: l.Dir, Launch: l}
	if _, err := c.AddNode(ctx, nodeName(0)); err != nil {
		return nil, errors.Join(err, c.Stop())
	}
	return c, nil
}

// AddNode adds a node to c.Nodes that has neither joined nor started.
func (c *Cluster) AddNode(ctx context.Context, name string) (*Node, error) {
	n, err := c.Make(ctx, name, nil)
	if err != nil {
		return nil, err
	}
	c.Nodes = append(c.Nodes, n)
	return n, nil
}
