// Package distance measures altmail with its nodes apart, next to Dovecot and an older
// build: real mbsync, pipelined and single IMAP commands, and SMTP. Every measurement
// checks the messages, their order and their flags afterwards.
package distance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/bench/perf/report"
)

// Options configures Run.
type Options struct {
	Altmail string   // the program
	Parts   []string // none: all
	Rounds  int
	Quick   bool // far less work, and no targets

	RTT       lab.RTT       // between the nodes in the parts follower, client and smtp
	ClientRTT time.Duration // of the part client
	Cities    lab.RTT       // three times, of the part cities
	Settle    time.Duration // how long after their start the cities may take to move leaders

	Command string    // as the report names it
	Log     io.Writer // gets a line for each measurement

	hasMbsync bool
}

// selectParts checks the options and returns the parts that they select.
func (o *Options) selectParts() ([]*part, error) {
	if o.Rounds < 1 || o.Rounds > 100 || o.RTT.IsZero() || len(o.Cities) != 3 {
		return nil, errors.New("it needs 1 to 100 rounds, a delay between the nodes, and three times for the cities")
	}
	for _, rtt := range []lab.RTT{o.RTT, o.Cities, {o.ClientRTT}} {
		if err := rtt.Check(3); err != nil {
			return nil, err
		}
	}
	parts := o.listParts()
	for _, name := range o.Parts {
		if !slices.ContainsFunc(parts, func(p *part) bool { return p.name == name }) {
			return nil, fmt.Errorf("no part is called %q", name)
		}
	}
	return slices.DeleteFunc(parts, func(p *part) bool {
		return len(o.Parts) > 0 && !slices.Contains(o.Parts, p.name)
	}), nil
}

// newPeer returns a server that is not started yet.
func (o *Options) newPeer(s setup, accounts int) peers.Peer {
	cfg := peers.Config{Altmail: o.Altmail, Accounts: accounts, RTT: s.rtt}
	name := "altmail-3"
	if s.program == dovecot {
		name = "dovecot-sdbox-zstd"
	}
	return peers.All(cfg)[name]
}

// Run starts all servers, and measures one at a time while the others are idle. It
// omits Dovecot and mbsync if they are not installed. Invalid options give
// load.ErrTarget. After other errors, the result is nil or has the figures so far.
func Run(ctx context.Context, o Options) (r *Result, err error) {
	r = &Result{Report: report.Report{
		Title:    "altmail at a distance",
		Date:     time.Now().UTC(),
		Command:  o.Command,
		Baseline: dovecot,
	}}
	r.parts, err = o.selectParts()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", load.ErrTarget, err)
	}
	if err := r.describePrograms(ctx, &o); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "altmail-bench-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.Chmod(dir, 0o711); err != nil { // Dovecot runs as its own users
		return nil, err
	}
	if !o.Quick {
		r.Machine, err = peers.DescribeMachine(ctx, dir)
		if err != nil {
			return nil, err
		}
	}
	servers := r.planServers(&o, dir)
	defer func() {
		err = errors.Join(err, forEachServer(servers, func(s *server) error {
			return s.peer.Stop(context.WithoutCancel(ctx))
		}))
	}()
	fmt.Fprintf(o.Log, "starting %d servers\n", len(servers))
	if err := forEachServer(servers, func(s *server) error { return s.startPeer(ctx) }); err != nil {
		return nil, err
	}
	for _, p := range r.parts {
		r.Works = append(r.Works, p.works...)
		if !o.Quick {
			r.Targets = append(r.Targets, p.targets...)
		}
		for round := 1; round <= o.Rounds; round++ {
			for _, setup := range p.setups {
				s := servers[setup.serverKey()]
				if s == nil {
					continue
				}
				if err := r.measureRound(ctx, p, s, setup.label, round, o.Log); err != nil {
					return r, fmt.Errorf("%s, round %d, %s: %w", p.name, round, setup.label, err)
				}
			}
		}
	}
	return r, nil
}

// describePrograms records the version of each server, or why it is omitted.
func (r *Result) describePrograms(ctx context.Context, o *Options) error {
	for _, program := range []string{dovecot, altmail} {
		info := report.Peer{Name: program}
		version, err := o.newPeer(setup{program: program}, 1).Version(ctx)
		if errors.Is(err, peers.ErrNotInstalled) {
			info.Skipped = err.Error()
		} else if err != nil {
			return err
		}
		info.Version = version
		r.Peers = append(r.Peers, info)
	}
	client := report.Peer{Name: "mbsync"}
	version, err := exec.CommandContext(ctx, "mbsync", "--version").Output()
	if errors.Is(err, exec.ErrNotFound) {
		client.Skipped = peers.ErrNotInstalled.Error()
	} else if err != nil {
		return fmt.Errorf("mbsync: %w", err)
	}
	client.Version = strings.TrimSpace(string(version))
	o.hasMbsync = err == nil
	r.Peers = append(r.Peers, client)
	return nil
}

func (s setup) serverKey() string { return s.program + " " + s.rtt.String() }

// planServers returns the installed servers that the parts need, by serverKey.
func (r *Result) planServers(o *Options, dir string) map[string]*server {
	servers := map[string]*server{}
	for _, p := range r.parts {
		for _, setup := range p.setups {
			if !slices.ContainsFunc(r.Peers, func(p report.Peer) bool { return p.Name == setup.program && p.Skipped == "" }) {
				continue
			}
			s := servers[setup.serverKey()]
			if s == nil {
				s = &server{setup: setup, dir: filepath.Join(dir, fmt.Sprint(len(servers)))}
				servers[setup.serverKey()] = s
			}
			s.accounts = max(s.accounts, p.accounts, 1)
			s.peer = o.newPeer(setup, s.accounts)
		}
	}
	return servers
}

// forEachServer calls f for all servers at the same time.
func forEachServer(servers map[string]*server, f func(*server) error) (err error) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, s := range servers {
		wg.Go(func() {
			failure := f(s)
			mu.Lock()
			defer mu.Unlock()
			err = errors.Join(err, failure)
		})
	}
	wg.Wait()
	return err
}

// maxAttempts bounds the repetitions of a measurement during which leadership moved.
const maxAttempts = 4

// measureRound measures a part at one server. Leadership may still move in a new cluster.
// It then measures again, because the figures depend on the role of a node.
func (r *Result) measureRound(ctx context.Context, p *part, s *server, label string, round int, log io.Writer) error {
	for attempt := range maxAttempts {
		if p.prepare != nil {
			if err := p.prepare(ctx, s); err != nil {
				return err
			}
		}
		if _, err := s.readLeaders(ctx); err != nil {
			return err
		}
		began := time.Now()
		runs, err := p.measure(ctx, s, fmt.Sprintf("%s%d%c", p.name, round, 'a'+attempt))
		if err != nil {
			return err
		}
		took := time.Since(began).Seconds()
		if moved, err := s.readLeaders(ctx); err != nil {
			return err
		} else if moved {
			fmt.Fprintf(log, "%s, round %d, %s: leadership moved; measuring again\n", p.name, round, label)
			continue
		}
		for _, run := range runs {
			run.Round, run.Peer, run.Start, run.Took = round, cmp.Or(run.Peer, label), began, took
			r.Runs = append(r.Runs, run)
		}
		fmt.Fprintf(log, "%s, round %d, %s: done in %.1f s\n", p.name, round, label, took)
		return nil
	}
	return fmt.Errorf("leadership moved during each of %d attempts", maxAttempts)
}
