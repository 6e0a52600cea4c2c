// Package ceph starts a real Ceph with its S3 gateway on loopback, for tests. It keeps one copy of
// each object, and its daemons do not authenticate each other.
package ceph

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/host/ports"
)

const (
	// User owns s3.Bucket, and may create other buckets.
	User = "mail"

	region    = "default"
	clusterID = "11111111-1111-4111-8111-111111111111"
	osdID     = "22222222-2222-4222-8222-222222222222"
	startTime = 5 * time.Minute
)

// config takes the cluster's id, its directory, and the addresses of the monitor and the gateway.
const config = `[global]
fsid = %[1]s
mon host = v2:%[3]s
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
ms async op threads = 1
run dir = %[2]s
crash dir = %[2]s
admin socket = ""
log file = %[2]s/$name.log
mon cluster log file = %[2]s/cluster.log
osd pool default size = 1
osd pool default pg num = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
[mon]
mon data = %[2]s/mon
paxos propose interval = 0.1
# This check of each new pool has five seconds, which a busy machine can exceed.
mon osd crush smoke test = false
[osd]
public addr = 127.0.0.1
cluster addr = 127.0.0.1
osd data = %[2]s/osd
osd op num shards = 1
osd memory target = 1073741824
bluestore block size = 1073741824
[client.rgw]
rgw data = %[2]s
# Without tcp_nodelay, each answer that is smaller than a packet waits 40 ms.
rgw frontends = beast endpoint=%[4]s tcp_nodelay=1
rgw thread pool size = 16
`

// Cluster is one monitor, one OSD of 1 GiB and one gateway, with the bucket s3.Bucket. Its
// processes end when this program dies. Only one goroutine at a time may stop or start them.
type Cluster struct {
	*s3.Access // of User

	dir, endpoint         string
	monitor, osd, gateway daemon
}

type daemon struct {
	command []string
	process *process.Process // nil while it is down
}

// Start creates a cluster in an empty directory, and waits until it serves the bucket. It needs
// Debian's packages ceph-mon, ceph-osd and radosgw. After an error nothing of it runs.
func Start(ctx context.Context, dir string) (*Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	c := &Cluster{
		dir:     dir,
		monitor: daemon{command: []string{"ceph-mon", "-f", "-i", "a"}},
		osd:     daemon{command: []string{"ceph-osd", "-f", "-i", "0"}},
		gateway: daemon{command: []string{"radosgw", "-f", "-n", "client.rgw"}},
	}
	for _, create := range []func(context.Context) error{c.createMonitor, c.createOSD, c.createGateway} {
		if err := create(ctx); err != nil {
			return nil, errors.Join(err, c.Stop())
		}
	}
	return c, nil
}

func (c *Cluster) createMonitor(ctx context.Context) error {
	addrs, err := ports.Free(2)
	if err != nil {
		return err
	}
	monitor := addrs[0]
	c.endpoint = addrs[1]
	if err := os.WriteFile(c.locateFile("ceph.conf"), fmt.Appendf(nil, config, clusterID, c.dir, monitor, c.endpoint), 0o600); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "monmaptool", "--create", "--fsid", clusterID, "--addv", "a", "[v2:"+monitor+"]", c.locateFile("monmap")); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "ceph-mon", "-i", "a", "--mkfs", "--monmap", c.locateFile("monmap")); err != nil {
		return err
	}
	return c.startDaemon(ctx, &c.monitor)
}

func (c *Cluster) createOSD(ctx context.Context) error {
	if err := os.Mkdir(c.locateFile("osd"), 0o700); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "ceph", "osd", "new", osdID); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "ceph-osd", "-i", "0", "--mkfs", "--osd-uuid", osdID); err != nil {
		return err
	}
	return c.startDaemon(ctx, &c.osd)
}

func (c *Cluster) createGateway(ctx context.Context) (err error) {
	c.Access, err = c.AddUser(ctx, User)
	if err != nil {
		return err
	}
	if err := c.startDaemon(ctx, &c.gateway); err != nil {
		return err
	}
	return c.awaitGateway(ctx, func(ctx context.Context) error {
		return c.Client.MakeBucket(ctx, s3.Bucket, minio.MakeBucketOptions{})
	})
}

// AddUser creates a user of the gateway. A bucket policy names it as arn:aws:iam:::user/NAME.
func (c *Cluster) AddUser(ctx context.Context, name string) (*s3.Access, error) {
	out, err := c.Run(ctx, "radosgw-admin", "user", "create", "--uid", name, "--display-name", name)
	if err != nil {
		return nil, err
	}
	var user struct {
		Keys []struct {
			Access string `json:"access_key"`
			Secret string `json:"secret_key"`
		}
	}
	if err := json.Unmarshal(out, &user); err != nil {
		return nil, fmt.Errorf("read the keys of %s: %w", name, err)
	}
	if len(user.Keys) == 0 {
		return nil, fmt.Errorf("the user %s has no keys", name)
	}
	return s3.NewAccess(c.dir, c.endpoint, region, user.Keys[0].Access, user.Keys[0].Secret)
}

// SetQuota limits the bytes in a bucket. The size -1 removes the limit.
func (c *Cluster) SetQuota(ctx context.Context, bucket string, size int64) error {
	if _, err := c.Run(ctx, "radosgw-admin", "quota", "set", "--bucket", bucket, fmt.Sprint("--max-size=", size)); err != nil {
		return err
	}
	_, err := c.Run(ctx, "radosgw-admin", "quota", "enable", "--bucket", bucket)
	return err
}

// Run runs one of Ceph's programs, such as radosgw-admin, on this cluster and returns its output.
func (c *Cluster) Run(ctx context.Context, command ...string) ([]byte, error) {
	cmd := c.newCommand(ctx, command)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%q: %w: %s", command, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// Pause freezes the OSD. The gateway then accepts requests, but does not answer them.
func (c *Cluster) Pause() error { return c.osd.sendSignal(syscall.SIGSTOP) }

// Resume continues the paused OSD.
func (c *Cluster) Resume() error { return c.osd.sendSignal(syscall.SIGCONT) }

// Stop kills every daemon. The directory stays, and Restart continues with it.
func (c *Cluster) Stop() error {
	return errors.Join(c.gateway.killProcess(), c.osd.killProcess(), c.monitor.killProcess())
}

// Restart starts the daemons that are down, and waits until the gateway serves the bucket.
func (c *Cluster) Restart(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	for _, d := range []*daemon{&c.monitor, &c.osd, &c.gateway} {
		if err := c.startDaemon(ctx, d); err != nil {
			return err
		}
	}
	return c.awaitGateway(ctx, c.CheckBucket)
}

// awaitGateway repeats a request until it succeeds, a daemon exits or ctx ends.
func (c *Cluster) awaitGateway(ctx context.Context, request func(context.Context) error) error {
	var last error
	err := process.Poll(ctx, 200*time.Millisecond, func() (bool, error) {
		last = request(ctx)
		return last == nil, errors.Join(c.monitor.process.Ended(), c.osd.process.Ended(), c.gateway.process.Ended())
	})
	if err != nil {
		return fmt.Errorf("the gateway does not serve: %w\n%s", errors.Join(err, last), process.LastLines(c.locateFile("client.rgw.log"), 3))
	}
	return nil
}

func (c *Cluster) locateFile(name string) string { return filepath.Join(c.dir, name) }

func (c *Cluster) newCommand(ctx context.Context, command []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "CEPH_CONF="+c.locateFile("ceph.conf"))
	return cmd
}

func (c *Cluster) startDaemon(ctx context.Context, d *daemon) (err error) {
	if d.process != nil && d.process.Ended() == nil {
		return nil
	}
	name := d.command[0]
	d.process, err = process.Start(ctx, c.locateFile(name+".pid"), c.locateFile(name+".out"), c.newCommand(context.WithoutCancel(ctx), d.command))
	return err
}

// sendSignal returns os.ErrProcessDone if the daemon is down.
func (d *daemon) sendSignal(s syscall.Signal) error {
	if d.process == nil {
		return os.ErrProcessDone
	}
	return d.process.Signal(s)
}

func (d *daemon) killProcess() error {
	if d.process == nil {
		return nil
	}
	if err := d.process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-d.process.Done
	d.process = nil
	return nil
}
