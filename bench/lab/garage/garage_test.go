//go:build e2e

package garage

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/testkit"
)

// startWithObject starts a cluster, stores one object, and returns a function that
// checks the object through a node.
func startWithObject(t *testing.T, o Options) (*Cluster, func(context.Context, *Node) error) {
	o.Dir = t.TempDir()
	c, err := Start(t.Context(), o)
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, c.Stop()) })
	want := make([]byte, 100_000)
	rand.Read(want)
	_, err = c.Client.PutObject(t.Context(), s3.Bucket, "object", bytes.NewReader(want), int64(len(want)), minio.PutObjectOptions{})
	testkit.NoError(t, err)
	return c, func(ctx context.Context, n *Node) error {
		r, err := n.Client.GetObject(ctx, s3.Bucket, "object", minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer r.Close()
		got, err := io.ReadAll(r)
		if err == nil && !bytes.Equal(got, want) {
			t.Errorf("%s returns other bytes", n.Endpoint)
		}
		return err
	}
}

func TestThreeNodesSurviveTheLossOfOne(t *testing.T) {
	c, read := startWithObject(t, Options{})
	testkit.NoError(t, c.Nodes[0].Kill())
	if read(t.Context(), c.Nodes[0]) == nil {
		t.Error("a killed node answers")
	}
	testkit.NoError(t, read(t.Context(), c.Nodes[1]))
	testkit.NoError(t, c.Nodes[0].Restart(t.Context()))
	testkit.NoError(t, read(t.Context(), c.Nodes[0]))
	testkit.NoError(t, c.Stop())
	testkit.NoError(t, c.Restart(t.Context()))
	testkit.NoError(t, read(t.Context(), c.Nodes[2]))
}

func TestOneNodeWithOwnDataDirPauses(t *testing.T) {
	data := t.TempDir()
	c, read := startWithObject(t, Options{Nodes: 1, DataDirs: []string{data}})
	if blocks, err := filepath.Glob(filepath.Join(data, "??", "??", "*")); err != nil || len(blocks) == 0 {
		t.Errorf("the data directory has no block: %v", err)
	}
	testkit.NoError(t, c.Nodes[0].Pause())
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if err := read(ctx, c.Nodes[0]); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("reading from a paused node: %v, want no answer", err)
	}
	testkit.NoError(t, c.Nodes[0].Resume())
	testkit.NoError(t, read(t.Context(), c.Nodes[0]))
}
