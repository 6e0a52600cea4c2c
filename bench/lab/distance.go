package lab

import (
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/delay"
	"altmail.se/altmail/cluster/host/ports"
)

// MaxRTT bounds a simulated round trip time.
const MaxRTT = 2 * time.Second

// RTT holds the round trip times between nodes: none, one for all pairs, or three for
// the pairs 1-2, 1-3 and 2-3 of three nodes.
type RTT []time.Duration

// Check returns an error unless r fits a cluster of that many nodes.
func (r RTT) Check(nodes int) error {
	if len(r) > 1 && (len(r) != 3 || nodes != 3) {
		return errors.New("give one round trip time, or three for the pairs 1-2, 1-3 and 2-3 of three nodes")
	}
	if len(r) > 0 && (slices.Min(r) < 0 || slices.Max(r) > MaxRTT) {
		return fmt.Errorf("a round trip time must be between 0 and %s", MaxRTT)
	}
	return nil
}

// IsZero reports whether the nodes have no delay between them.
func (r RTT) IsZero() bool { return len(r) == 0 || slices.Max(r) == 0 }

// Between returns the round trip time between two nodes, counted from 0.
func (r RTT) Between(a, b int) time.Duration {
	if a == b || len(r) == 0 {
		return 0
	}
	return r[(a+b-1)%len(r)]
}

// String returns the times as in "20 ms" or "7/45/50 ms".
func (r RTT) String() string {
	if len(r) == 0 {
		return "0 ms"
	}
	var ms []string
	for _, d := range r {
		ms = append(ms, fmt.Sprint(float64(d)/float64(time.Millisecond)))
	}
	return strings.Join(ms, "/") + " ms"
}

// startRelay starts the relay in front of node i's cluster port, and returns its address
// for the node to advertise, or "" if the node needs none. listen is the cluster port of
// a new node, and "" for an existing one. Members remember each other's addresses, so
// both are kept in a file for later starts.
func (c *Cluster) startRelay(n *Node, i int, listen string) (advertise string, err error) {
	rtt, file := c.Launch.RTT, n.path("relay")
	if listen == "" {
		b, err := os.ReadFile(file)
		switch {
		case errors.Is(err, os.ErrNotExist) && rtt.IsZero():
			return "", nil
		case errors.Is(err, os.ErrNotExist):
			return "", fmt.Errorf("the cluster in %s was created without a delay and cannot get one", c.Dir)
		case err != nil:
			return "", err
		}
		advertise, listen, _ = strings.Cut(string(b), " ")
	} else if rtt.IsZero() {
		return "", nil
	} else {
		free, err := ports.Free(1)
		if err != nil {
			return "", err
		}
		advertise = free[0]
		if err := errors.Join(os.MkdirAll(n.DataDir, 0o700), os.WriteFile(file, []byte(advertise+" "+listen), 0o600)); err != nil {
			return "", err
		}
	}
	rttOf := delay.Fixed(rtt.Between(0, 1))
	if len(rtt) > 1 {
		rttOf = func(conn net.Conn) (time.Duration, error) {
			caller, err := c.identifyCaller(conn)
			return rtt.Between(caller, i), err
		}
	}
	r, err := delay.Listen(advertise, listen, rttOf)
	if err != nil {
		return "", err
	}
	c.relays = append(c.relays, r)
	n.Relay = r
	return advertise, nil
}

// InsertRelays prepares a stopped cluster that StartBenchmark made without a delay, so that a later
// start can have one. Members remember each other's addresses, so each node moves to a new port,
// and its relay takes the old one.
func (c *Cluster) InsertRelays() error {
	free, err := ports.Free(len(c.Nodes))
	if err != nil {
		return err
	}
	for i, n := range c.Nodes {
		if err := n.moveBehindRelay(free[i]); err != nil {
			return fmt.Errorf("give %s a relay: %w", n.Name, err)
		}
	}
	return nil
}

// clusterPort finds the cluster port in a configuration that writeConfig has written.
var clusterPort = regexp.MustCompile(`\[cluster\]\nlisten = "(.*)"\n`)

// moveBehindRelay makes the node listen at another address, and advertise its present one.
func (n *Node) moveBehindRelay(listen string) error {
	config, err := os.ReadFile(n.Config)
	if err != nil {
		return err
	}
	match := clusterPort.FindSubmatch(config)
	if match == nil {
		return fmt.Errorf("%s names no cluster port", n.Config)
	}
	advertise := string(match[1])
	table := fmt.Appendf(nil, "[cluster]\nlisten = %q\nadvertise = %q\n", listen, advertise)
	if err := os.WriteFile(n.Config, clusterPort.ReplaceAllLiteral(config, table), 0o600); err != nil {
		return err
	}
	return os.WriteFile(n.path("relay"), []byte(advertise+" "+listen), 0o600)
}

// identifyCaller returns the index of the node that opened a connection. Every command
// of a node names its configuration file.
func (c *Cluster) identifyCaller(conn net.Conn) (int, error) {
	args, err := delay.CallerArgs(conn)
	if err != nil {
		return 0, err
	}
	for i := range c.Launch.Nodes {
		if slices.Contains(args, c.newNode(nodeName(i)).Config) {
			return i, nil
		}
	}
	return 0, delay.ErrNoCaller
}

func (c *Cluster) closeRelays() (err error) {
	for _, r := range c.relays {
		err = errors.Join(err, r.Close())
	}
	c.relays = nil
	return err
}

func nodeName(i int) string { return fmt.Sprintf("node%d", i+1) }
