package large

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/peers"
)

// The accounts of a server.
const (
	largeUser   = iota
	otherUser   // has one message
	firstSharer // and the next have the same mail, for the part shares
	secondSharer
	accountCount
)

const (
	commandTime = 30 * time.Minute // limits one IMAP command
	leaderTime  = time.Minute      // limits the wait for an election
	idleTime    = time.Minute      // limits the wait for background work
)

// server is Dovecot or the altmail cluster.
type server struct {
	name   string // of the peer
	config peers.Config
	dir    string

	peer     peers.Peer
	target   *load.Target
	accounts []load.Account
	cluster  *lab.Cluster // nil for Dovecot
	node     int          // which all clients use
}

func (s *server) newPeer() peers.Peer { return peers.All(s.config)[s.name] }

// startPeer starts the server with its present configuration. Clients then use a node that does not
// lead the large account's group, as most clients do.
func (s *server) startPeer(ctx context.Context) error {
	s.peer = s.newPeer()
	target, err := s.peer.Start(ctx, s.dir)
	if err != nil {
		return fmt.Errorf("start %s: %w", s.name, err)
	}
	s.target = target
	s.accounts = target.Accounts
	s.cluster = peers.Cluster(s.peer)
	if s.cluster == nil {
		return nil
	}
	return s.chooseFollower(ctx)
}

// chooseFollower waits until the large account's group has a running leader, and directs the
// clients to another running node.
func (s *server) chooseFollower(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, leaderTime)
	defer cancel()
	nodes := s.cluster.Nodes
	at := nodes[slices.IndexFunc(nodes, (*lab.Node).Up)]
	leader, err := s.cluster.WaitAccountLeader(ctx, at, s.accounts[largeUser].Address)
	if err != nil {
		return err
	}
	s.node = slices.IndexFunc(nodes, func(n *lab.Node) bool { return n != leader && n.Up() })
	return nil
}

func (s *server) stopPeer(ctx context.Context) error {
	if s.peer == nil {
		return nil
	}
	return s.peer.Stop(ctx)
}

func (s *server) restartPeer(ctx context.Context) error {
	if err := s.stopPeer(ctx); err != nil {
		return err
	}
	return s.startPeer(ctx)
}

// awaitIdle waits until the server uses less than a tenth of a core, but at most for idleTime.
func (s *server) awaitIdle(ctx context.Context) error {
	const interval = 100 * time.Millisecond
	began := time.Now()
	last := -time.Hour // the first poll is at once, and says nothing
	return process.Poll(ctx, interval, func() (bool, error) {
		used := process.TreeCPU(s.target.PIDs()...)
		isIdle := used-last <= interval/10
		last = used
		return isIdle || time.Since(began) > idleTime, nil
	})
}

// logInPlain logs a user in without TLS, for loading. The connection is closed when ctx ends.
func (s *server) logInPlain(ctx context.Context, user int) (*client.IMAP, error) {
	return s.logInAt(ctx, user, s.target.IMAP.Addrs[s.node], nil)
}

// selectFolder logs a user in over TLS, enables QRESYNC as modern clients do, and selects a folder.
// The connection is closed when ctx ends.
func (s *server) selectFolder(ctx context.Context, user int, name string) (*client.IMAP, error) {
	// The certificate is self-signed, and the server is on loopback.
	c, err := s.logInAt(ctx, user, peers.IMAPS(s.peer)[s.node], &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		return nil, err
	}
	if err := runCommands(c, "ENABLE QRESYNC", "SELECT "+name); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (s *server) logInAt(ctx context.Context, user int, addr string, security *tls.Config) (*client.IMAP, error) {
	c, err := client.Dialer{Timeout: commandTime, TLS: security, Buffer: 64 << 10}.IMAP(ctx, addr)
	if err != nil {
		return nil, err
	}
	if err := c.Login(s.accounts[user].Address, s.accounts[user].Password, false); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// runCommands runs commands one after the other, and does not parse their responses.
func runCommands(c *client.IMAP, commands ...string) error {
	c.Skim = true
	defer func() { c.Skim = false }()
	for _, command := range commands {
		if _, err := c.Do(command); err != nil {
			return err
		}
	}
	return nil
}

// checkCount returns an error unless so many messages of a user's folder match a search key.
func (s *server) checkCount(ctx context.Context, user int, name, key string, want int) error {
	c, err := s.selectFolder(ctx, user, name)
	if err != nil {
		return err
	}
	defer c.Close()
	uids, err := c.Search(key)
	if err != nil {
		return err
	}
	if len(uids) != want {
		return fmt.Errorf("%s is wrong: %d messages in %s are %s, not %d", s.name, len(uids), name, key, want)
	}
	return nil
}
