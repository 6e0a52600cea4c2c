package capacity

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/garage"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
)

const (
	accountMessages = 5000 // at most, in one account
	minAccounts     = 4
	activeShare     = 4 // one in so many accounts is used after the filling

	fillers       = 4
	batchMessages = 100 // of one APPEND
	batchBytes    = 4 << 20

	commandTime = 2 * time.Minute // limits one IMAP command
	stepTime    = 2 * time.Hour   // limits one wait for background work
)

// store is a cluster under measurement.
type store struct {
	o     *Options
	point *Point
	began time.Time

	cluster  *lab.Cluster
	garage   *garage.Cluster
	accounts []load.Account
	each     int // messages that the filling gave each account
	joins    int // nodes that measureDiskAndJoin has added so far
}

func (s *store) node() *lab.Node { return s.cluster.Nodes[0] }

func (s *store) stopGarage() error {
	if s.garage == nil {
		return nil
	}
	return s.garage.Stop()
}

func (s *store) logStep(format string, args ...any) {
	fmt.Fprintf(s.o.Log, "%d messages, %s: %s\n", s.point.Messages, time.Since(s.began).Round(time.Second), fmt.Sprintf(format, args...))
}

// fillAccounts creates the accounts and gives each the same messages by MULTIAPPEND, which is
// several times faster than delivery. Each copy is sealed and stored separately.
func (s *store) fillAccounts(ctx context.Context) error {
	n := max(minAccounts, s.o.Accounts, (s.point.Messages+accountMessages-1)/accountMessages)
	s.each = s.point.Messages / n
	commands, size := makeAppends(s.o.Source, s.each)
	s.point.Accounts = n
	s.point.MailBytes = int64(n) * size
	s.logStep("filling %d accounts with %.0f MB", n, float64(s.point.MailBytes)/1e6)
	s.accounts = make([]load.Account, n)
	work, ctx := errgroup.WithContext(ctx)
	work.SetLimit(fillers)
	for i := range s.accounts {
		a := lab.Account{Address: fmt.Sprintf("growth%d@altmail.example", i), Password: s.cluster.Account.Password}
		s.accounts[i] = load.Account{Address: a.Address, Password: a.Password}
		work.Go(func() error {
			if err := s.cluster.AddAccount(ctx, s.node(), a); err != nil {
				return err
			}
			return s.runCommands(i, commands...)
		})
	}
	return work.Wait()
}

// makeAppends returns APPEND commands for n messages, and the messages' total size.
func makeAppends(src corpus.Source, n int) (commands []string, size int64) {
	var b []byte
	for i := range n {
		at := i
		if src.Len() > 0 {
			at %= src.Len()
		}
		m := src.Message(at)
		size += int64(len(m))
		b = fmt.Appendf(b, " {%d+}\r\n%s", len(m), m)
		if (i+1)%batchMessages == 0 || len(b) >= batchBytes || i == n-1 {
			commands = append(commands, "APPEND INBOX"+string(b))
			b = b[:0]
		}
	}
	return commands, size
}

func (s *store) logIn(account int) (*client.IMAP, error) {
	c, err := client.DialIMAP(s.node().IMAP, s.accounts[account].Address, s.accounts[account].Password, commandTime)
	if err != nil {
		return c, err
	}
	c.Skim = true
	return c, nil
}

// runCommands runs IMAP commands in one session of an account.
func (s *store) runCommands(account int, commands ...string) error {
	c, err := s.logIn(account)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, command := range commands {
		if _, err := c.Do(command); err != nil {
			return err
		}
	}
	return nil
}

func (s *store) countActive() int { return len(s.accounts) / activeShare }

// deliver delivers messages to the active accounts through all nodes.
func (s *store) deliver(ctx context.Context, src corpus.Source, count int) (*load.Result, error) {
	t := &load.Target{
		Delivery: load.Delivery{Proto: load.LMTP},
		Accounts: s.accounts[:s.countActive()],
		PIDs:     s.cluster.PIDs,
	}
	for _, n := range s.cluster.Nodes {
		t.Delivery.Addrs = append(t.Delivery.Addrs, n.LMTP)
	}
	r, err := load.Deliver(ctx, t, load.DeliverOptions{
		Options: load.Options{Connections: s.o.Connections, Count: count},
		Source:  src,
	})
	if err != nil {
		return r, err
	}
	if r.Failed() > 0 {
		return r, fmt.Errorf("%d of %d deliveries failed: %v", r.Failed(), count, r.Errors)
	}
	return r, nil
}

// runCLI runs an altmail command on the first node.
func (s *store) runCLI(ctx context.Context, args ...string) error {
	_, _, err := s.cluster.CLI(ctx, s.node(), args...)
	return err
}

// Values of store.erase_within.
const (
	shortestDeadline = time.Minute
	defaultDeadline  = 7 * 24 * time.Hour
)

func (s *store) setEraseWithin(ctx context.Context, d time.Duration) error {
	return s.runCLI(ctx, "config", "set", "store.erase_within", d.String())
}

// The metrics that are read.
const (
	metricBodies     = "altmail_body_bodies"
	metricOldestDead = `altmail_erase_oldest_dead_seconds{part="bodies"}`
	metricWritten    = "altmail_body_reclaim_written_bytes_total"
	metricStateBytes = "altmail_state_disk_bytes"
	metricResident   = "process_resident_memory_bytes"
)

func median(values []float64) float64 {
	v := slices.Sorted(slices.Values(values))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}
