package population

import (
	"context"
	"crypto/tls"
	"fmt"
	"path/filepath"
	"time"

	"filippo.io/age"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/perf/load"
)

// newMessages is the number of messages that arrive between two backups.
const newMessages = 200

// measureStart kills and starts the only node. It measures the time until the node is ready, the
// IMAP greeting that follows at once, and the time until the node has read all accounts.
func (s *survey) measureStart(ctx context.Context) error {
	var seconds, greetings, waits, loaded []float64
	for range s.options.Rounds {
		if err := s.first.Kill(); err != nil {
			return err
		}
		began := time.Now()
		if err := s.startFirst(ctx); err != nil {
			return err
		}
		ready := time.Now()
		seconds = append(seconds, ready.Sub(began).Seconds())
		used, err := s.measureCPU(func() error { return s.readGreeting(ctx) })
		if err != nil {
			return err
		}
		greetings = append(greetings, used)
		waits = append(waits, time.Since(ready).Seconds()*1000)
		if err := s.waitForAccounts(ctx); err != nil {
			return err
		}
		loaded = append(loaded, time.Since(began).Seconds())
	}
	s.figures[startTime] = findMedian(seconds)
	s.figures[loadedTime] = findMedian(loaded)
	s.figures[greetingCPU] = findMedian(greetings)
	s.figures[greetingTime] = findMedian(waits)
	return nil
}

func (s *survey) readGreeting(ctx context.Context) error {
	dialer := client.Dialer{Timeout: stepTime, TLS: &tls.Config{InsecureSkipVerify: true}} // the node signs its own certificate
	c, err := dialer.IMAP(ctx, s.first.IMAPS)
	if err != nil {
		return err
	}
	return c.Close()
}

// firstVisitTime is enough for the jobs of a node that has started to look at one account.
const firstVisitTime = time.Millisecond

// measureIdle measures the only node without clients, after the work of its start.
func (s *survey) measureIdle(ctx context.Context) error {
	if err := passTime(ctx, s.options.Idle+time.Duration(s.accounts)*firstVisitTime); err != nil {
		return err
	}
	used, err := s.measureCPU(func() error { return passTime(ctx, s.options.Idle) })
	if err != nil {
		return err
	}
	s.figures[idleCPU] = used / s.options.Idle.Seconds()
	return s.recordMemory(idleMemory, "VmRSS")
}

// measureJoins adds two nodes and records the time of the last. It then lets the cluster settle.
func (s *survey) measureJoins(ctx context.Context) error {
	for range 2 {
		if err := s.recordTime(joinTime, func() error { return s.joinNode(ctx) }); err != nil {
			return err
		}
	}
	return passTime(ctx, s.options.Idle/2)
}

// joinNode adds a node, and returns when it has all data and has served a message.
func (s *survey) joinNode(ctx context.Context) error {
	n, err := s.cluster.AddNode(ctx, fmt.Sprintf("node%d", len(s.cluster.Nodes)+1))
	if err != nil {
		return err
	}
	if err := s.cluster.Join(ctx, n, s.first); err != nil {
		return err
	}
	if err := s.cluster.WaitReady(ctx, n); err != nil {
		return err
	}
	if err := s.cluster.WaitComplete(ctx, n); err != nil {
		return err
	}
	err = s.cluster.WaitFor(ctx, n.Name+" to vote", 200*time.Millisecond, func() (bool, error) {
		var status lab.Status
		err := n.CallAdmin(ctx, "ClusterStatus", nil, &status)
		return status.Healthy, err
	})
	if err != nil {
		return err
	}
	return runIMAP(n.IMAP, s.accounts-1, "SELECT INBOX", "FETCH 1 BODY.PEEK[]")
}

// measureRotation measures the replacement of the root key.
func (s *survey) measureRotation(ctx context.Context) error {
	return s.recordTime(rotationTime, func() error {
		return s.runCommand(ctx, "key", "rotate", "--timeout", stepTime.String())
	})
}

// measureBackup measures a full backup, another after a little mail to scattered accounts, the prune
// of the first one, and a drill.
func (s *survey) measureBackup(ctx context.Context) error {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	repo := filepath.Join(s.cluster.Dir, "repo")
	grant := filepath.Join(s.cluster.Dir, "grant.json")
	err = s.runCommand(ctx, "backup", "grant", "add", "vault", "--recipient", identity.Recipient().String(), "--out", grant)
	if err != nil {
		return err
	}
	full, err := s.pullBackup(ctx, fullBackupTime, repo, grant)
	if err != nil {
		return err
	}
	s.figures[fullBackupBytes] = full

	err = runParallel(ctx, connections, newMessages, 1, func(_ context.Context, i int) error {
		return s.deliverMessage(i*s.accounts/newMessages, 1)
	})
	if err != nil {
		return err
	}
	both, err := s.pullBackup(ctx, nextBackupTime, repo, grant)
	if err != nil {
		return err
	}
	s.figures[nextBackupBytes] = both - full

	err = s.recordTime(pruneTime, func() error {
		return s.runBackup(ctx, "", "prune", "--repo", repo, "--keep-daily=1", "--keep-weekly=0", "--keep-within=0s")
	})
	if err != nil {
		return err
	}
	return s.recordTime(drillTime, func() error {
		return s.runBackup(ctx, identity.String(), "drill", "--repo", repo, "--identity", "-", "--temp-dir", s.cluster.Dir)
	})
}

// pullBackup records the time of a pull, and returns the MB that the repository has afterwards.
func (s *survey) pullBackup(ctx context.Context, figure, repo, grant string) (float64, error) {
	err := s.recordTime(figure, func() error { return s.runBackup(ctx, "", "pull", "--repo", repo, "--credential", grant) })
	if err != nil {
		return 0, err
	}
	_, bytes, _, err := load.DiskUse([]string{repo})
	return float64(bytes) / 1e6, err
}

// runBackup runs a command of the backup host, which must succeed.
func (s *survey) runBackup(ctx context.Context, stdin, verb string, flags ...string) error {
	r, err := s.cluster.Run(ctx, stdin, append([]string{"backup", verb, "--quiet"}, flags...)...)
	if err != nil {
		return err
	}
	if r.Code != 0 {
		return fmt.Errorf("backup %s exits with %d: %s%s", verb, r.Code, r.Stdout, r.Stderr)
	}
	return nil
}
