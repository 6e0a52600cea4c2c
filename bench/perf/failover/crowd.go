package failover

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/bench/faults/sick"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster"
)

// crowd is a set of clients that wait in IDLE. Its members may be read after stop.
type crowd struct {
	nodes   []*lab.Node
	members []*member
	idling  atomic.Int64
	dropped atomic.Int64 // sessions that have ended
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// member is the history of one client.
type member struct {
	account  lab.Account
	sessions []period // in IDLE
	refusals []refusal
	noticed  []time.Time // when it learned of each message of its INBOX
}

// refusal is a negative reply to a login with the right password.
type refusal struct {
	node *lab.Node
	at   time.Time
}

// startCrowd spreads clients evenly over the nodes. If there are three accounts or more, all
// clients of one account begin at the same node, so that the others have not seen its password.
func startCrowd(ctx context.Context, nodes []*lab.Node, accounts []lab.Account, clients int) *crowd {
	c := &crowd{nodes: nodes}
	ctx, c.cancel = context.WithCancel(ctx)
	for i := range clients {
		m := &member{account: accounts[i%len(accounts)]}
		c.members = append(c.members, m)
		first := i % max(len(accounts), len(nodes)) % len(nodes)
		c.running.Go(func() { c.runClient(ctx, m, first) })
	}
	return c
}

func (c *crowd) isConnected() bool { return c.idling.Load() == int64(len(c.members)) }

func (c *crowd) stop() {
	c.cancel()
	c.running.Wait()
}

// runClient keeps a client connected until ctx ends. Like a client that knows all nodes by one
// name, it tries the next address only if it cannot connect. After any other failure it waits one to
// three seconds, and begins again at a random node.
func (c *crowd) runClient(ctx context.Context, m *member, first int) {
	order := []int{first}
	pause := rand.N(settleTime / 2)
	for cluster.Sleep(ctx, pause) {
		for _, i := range order {
			err := c.runSession(ctx, m, c.nodes[i])
			if reply, ok := errors.AsType[*client.ReplyError](err); ok && reply.Step == "LOGIN" {
				m.refusals = append(m.refusals, refusal{node: c.nodes[i], at: time.Now()})
			}
			if !errors.Is(err, client.ErrUnreachable) {
				break
			}
		}
		order = rand.Perm(len(c.nodes))
		pause = time.Second + rand.N(2*time.Second)
	}
}

// runSession logs in and waits in IDLE. It returns the error that has ended the session.
func (c *crowd) runSession(ctx context.Context, m *member, n *lab.Node) error {
	conn, err := sick.PatientDialer.IdleInInbox(ctx, n.IMAPS, m.account.Address, m.account.Password)
	if err != nil {
		return err
	}
	defer conn.Close()
	begin := time.Now()
	c.idling.Add(1)
	defer c.idling.Add(-1)
	defer c.dropped.Add(1)
	for {
		for len(m.noticed) < conn.Exists {
			m.noticed = append(m.noticed, time.Now())
		}
		if err := conn.AwaitExists(conn.Exists + 1); err != nil {
			m.sessions = append(m.sessions, period{node: n, begin: begin, end: time.Now()})
			return err
		}
	}
}

// findSession returns the client's session at a moment. Its node is nil if there was none.
func (m *member) findSession(at time.Time) period {
	for _, s := range m.sessions {
		if s.includes(at) {
			return s
		}
	}
	return period{}
}
