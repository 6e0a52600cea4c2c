package main

import (
	"errors"
	"flag"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
)

// cuts is how many pulls TestPullCut ends before they are done; 50 by hand.
var cuts = flag.Int("cuts", 6, "how many pulls TestPullCut cuts off")

// cable relays a puller's connection to a node. After a set number of bytes from the
// node, it injects a fault into either end or into itself.
type cable struct {
	t  *testing.T
	to string
	l  net.Listener

	mu   sync.Mutex
	left int64 // bytes until then
	then func()
	down bool
	ends map[net.Conn]bool
	acts sync.WaitGroup
}

func newCable(t *testing.T, to string) *cable {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	c := &cable{t: t, to: to, l: l, ends: map[net.Conn]bool{}}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return // closed
			}
			far, err := net.Dial("tcp", to)
			if err != nil || !c.join(near, far) {
				near.Close()
				if far != nil {
					far.Close()
				}
				continue
			}
			wg.Go(func() { c.carry(far, near, false) })
			wg.Go(func() { c.carry(near, far, true) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		c.cut()
		wg.Wait()
	})
	return c
}

func (c *cable) join(ends ...net.Conn) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range ends {
		c.ends[e] = true
	}
	if c.down {
		for _, e := range ends {
			delete(c.ends, e)
		}
	}
	return !c.down
}

// carry copies one direction until either end is gone.
func (c *cable) carry(to, from net.Conn, count bool) {
	b := make([]byte, 4096)
	for {
		n, err := from.Read(b)
		if count {
			c.count(int64(n))
		}
		if err == nil {
			_, err = to.Write(b[:n])
		}
		if err != nil {
			to.Close()
			from.Close()
			c.mu.Lock()
			delete(c.ends, to)
			delete(c.ends, from)
			c.mu.Unlock()
			return
		}
	}
}

func (c *cable) count(n int64) {
	c.mu.Lock()
	then := c.then
	if c.left -= n; c.left > 0 {
		then = nil
	}
	if then != nil {
		c.then = nil
		c.acts.Add(1)
	}
	c.mu.Unlock()
	if then != nil {
		then()
		c.acts.Done()
	}
}

// after mends the cable and sets what happens next.
func (c *cable) after(bytes int64, then func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left, c.then, c.down = bytes, then, false
}

// cut takes it down until after mends it.
func (c *cable) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.down = true
	for e := range c.ends {
		e.Close()
	}
}

// TestPullCut ends pulls at random points: by kill -9 of the puller, of the node
// it pulls from, and by a cut of the network. The repository is valid each time,
// and the next pull goes on.
func TestPullCut(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	node := d.Info.Nodes[0]
	cfg, err := loadConfig(node.Config)
	testkit.NoError(t, err)
	cred := o.grant(d, "outside")
	wire := newCable(t, cfg.Cluster.Listen)
	args := []string{"backup", "pull", "--quiet", "--credential", cred, "--repo", o.repo, "--from", wire.l.Addr().String()}
	due := int64(0) // bytes that the next pull has to move, at least
	ended := map[string]int{}
	for i := range *cuts {
		for range 3 {
			o.deliver(node, d.Info.Account.Address, 20_000)
		}
		due += 35_000 // random letters compress
		cmd := exec.Command(o.exe, args...)
		ways := []string{"puller", "node", "network"}
		way := ways[i%len(ways)]
		ready := make(chan struct{})
		wire.after(o.rng.Int64N(due), func() {
			<-ready
			switch way {
			case "puller":
				_ = cmd.Process.Kill() // it may be done
			case "node":
				o.kill(d, node)
			case "network":
				wire.cut()
			}
		})
		testkit.NoError(t, cmd.Start())
		close(ready)
		err := cmd.Wait()
		var ee *exec.ExitError
		if err != nil && !errors.As(err, &ee) {
			t.Fatal(err)
		}
		wire.after(0, nil) // disarm the fault and wait for one in progress
		wire.acts.Wait()
		code := cmd.ProcessState.ExitCode()
		if want := []int{exit.Done, exit.Unavailable, exit.TryAgain}; !slices.Contains(want, code) && (way != "puller" || code != -1) {
			t.Errorf("cut %d, of the %s: exit code %d", i, way, code)
		}
		if code == exit.Done {
			due = 0
		} else {
			ended[way]++
		}
		if _, up := datadir.LockOwner(node.DataDir); !up {
			testkit.NoError(t, d.Serve(node))
			testkit.NoError(t, d.WaitHealthy(1, patience))
		}
		if _, err := os.Stat(filepath.Join(o.repo, "repo")); errors.Is(err, fs.ErrNotExist) {
			continue // not begun
		}
		if out := o.ok("backup", "verify", "--read-data", "--repo", o.repo); !strings.Contains(out, "0 files damaged") {
			t.Fatalf("cut %d, of the %s: %s", i, way, out)
		}
	}
	t.Logf("pulls that were cut off: %v of %d", ended, *cuts)
	if n := ended["puller"] + ended["node"] + ended["network"]; n < *cuts*2/3 {
		t.Errorf("only %d pulls were cut off", n)
	}
	last := o.pull(cred)
	if last.Bodies > int64(3**cuts) {
		t.Errorf("the last pull: %+v", last)
	}
	if out := o.ok("backup", "verify", "--read-data", "--repo", o.repo); !strings.Contains(out, "0 files damaged") {
		t.Error(out)
	}
}
