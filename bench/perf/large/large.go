// Package large measures one account with very much mail on three altmail nodes and on Dovecot,
// while another user is active: changes to a whole folder, and searches. It also measures how two
// large accounts share a node. Every answer is checked.
package large

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/peers"
)

// Options configures Run.
type Options struct {
	Altmail  string        // the program
	Dir      string        // where the stores are made; "" is the system's temporary directory
	Messages int           // of the large account
	Parts    []string      // none: all
	RTT      lab.RTT       // between the nodes in the part distance
	Window   time.Duration // how long each measurement of the part shares lasts

	Command string    // as the report names it
	Log     io.Writer // gets a line for each step
}

// minMessages is the smallest account in whose INBOX every rare word occurs.
const minMessages = 200

// part is a group of measurements that can be selected.
type part struct {
	name    string
	measure func(*run, context.Context) error
}

// parts run in this order. The last two leave the cluster changed.
var parts = []part{
	{"search", (*run).measureSearches},
	{"changes", (*run).measureChanges},
	{"shares", (*run).measureShares},
	{"failover", (*run).measureFailover},
	{"distance", (*run).measureAtDistance},
}

// checkOptions returns an error if the options cannot be run.
func (o *Options) checkOptions() error {
	if o.Messages < minMessages {
		return fmt.Errorf("it needs at least %d messages", minMessages)
	}
	if o.Window <= 0 {
		return errors.New("the window must be positive")
	}
	for _, name := range o.Parts {
		if !slices.ContainsFunc(parts, func(p part) bool { return p.name == name }) {
			return fmt.Errorf("no part is called %q", name)
		}
	}
	if o.hasPart("distance") && o.RTT.IsZero() {
		return errors.New("the part distance needs a delay between the nodes")
	}
	return o.RTT.Check(3)
}

func (o *Options) hasPart(name string) bool {
	return len(o.Parts) == 0 || slices.Contains(o.Parts, name)
}

// run is the state of one Run.
type run struct {
	Options
	result *Result
	mail   *account
	began  time.Time

	altmail *server
	dovecot *server // nil if it is not installed or no part needs it

	dovecotChanges map[string]timing // by work, once they are measured
	isIndexed      bool              // altmail has had the time to build its index
}

// Run loads the servers and measures one at a time, while the other is idle. It omits Dovecot if
// that is not installed. Invalid options give load.ErrTarget. After other errors, the result is nil
// or has the figures so far.
func Run(ctx context.Context, o Options) (_ *Result, err error) {
	if err := o.checkOptions(); err != nil {
		return nil, fmt.Errorf("%w: %w", load.ErrTarget, err)
	}
	dir, err := os.MkdirTemp(o.Dir, "altmail-bench-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.Chmod(dir, 0o711); err != nil { // Dovecot runs as its own users
		return nil, err
	}

	r := &run{Options: o, mail: newAccount(o.Messages), began: time.Now(), dovecotChanges: map[string]timing{}}
	r.result = &Result{Date: r.began.UTC(), Command: o.Command, Messages: o.Messages, Folders: len(r.mail.folders)}
	if err := r.planServers(ctx, dir); err != nil {
		return nil, err
	}
	defer func() {
		for _, s := range r.listServers() {
			err = errors.Join(err, s.stopPeer(context.WithoutCancel(ctx)))
		}
	}()
	if err := r.loadServers(ctx); err != nil {
		return nil, err
	}
	for _, p := range parts {
		if !o.hasPart(p.name) {
			continue
		}
		if err := p.measure(r, ctx); err != nil {
			return r.result, fmt.Errorf("part %s: %w", p.name, err)
		}
	}
	return r.result, nil
}

func (r *run) logStep(format string, args ...any) {
	fmt.Fprintf(r.Log, "%s: %s\n", time.Since(r.began).Round(time.Second), fmt.Sprintf(format, args...))
}

func (r *run) listServers() []*server {
	if r.dovecot == nil {
		return []*server{r.altmail}
	}
	return []*server{r.altmail, r.dovecot}
}

// planServers chooses the servers, and records their versions.
func (r *run) planServers(ctx context.Context, dir string) error {
	config := peers.Config{Altmail: r.Altmail, Accounts: accountCount}
	r.altmail = &server{name: "altmail-3", config: config, dir: filepath.Join(dir, "altmail")}
	version, err := r.altmail.newPeer().Version(ctx)
	if err != nil {
		return fmt.Errorf("ask altmail for its version: %w", err)
	}
	r.result.Versions = []string{version}
	if !slices.ContainsFunc([]string{"search", "changes", "distance"}, r.hasPart) {
		return nil
	}

	dovecot := &server{name: "dovecot-sdbox-zstd", config: config, dir: filepath.Join(dir, "dovecot")}
	version, err = dovecot.newPeer().Version(ctx)
	if errors.Is(err, peers.ErrNotInstalled) {
		r.logStep("Dovecot is omitted: %v", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("ask Dovecot for its version: %w", err)
	}
	r.dovecot = dovecot
	r.result.Versions = append(r.result.Versions, version)
	return nil
}

// loadServers starts the servers, and fills the large account of both at the same time.
func (r *run) loadServers(ctx context.Context) error {
	r.logStep("loading %d messages into %d folders", r.Messages, len(r.mail.folders))
	loading, loadCtx := errgroup.WithContext(ctx)
	// The servers outlive loadCtx.
	loading.Go(func() error {
		if err := r.altmail.startPeer(ctx); err != nil {
			return err
		}
		return r.loadAltmail(loadCtx)
	})
	if r.dovecot != nil {
		loading.Go(func() error {
			r.dovecot.config.Dovecot = dovecotSettings + "mail_fsync = never\n"
			if err := r.dovecot.startPeer(ctx); err != nil {
				return err
			}
			if err := r.fillServer(loadCtx, r.dovecot); err != nil {
				return err
			}
			r.dovecot.config.Dovecot = dovecotSettings
			return r.dovecot.restartPeer(ctx)
		})
	}
	if err := loading.Wait(); err != nil {
		return err
	}
	syscall.Sync() // or the kernel would write Dovecot's mail during a measurement
	return r.altmail.awaitIdle(ctx)
}

// dovecotSettings lets a process map the index of a very large folder.
const dovecotSettings = "default_vsz_limit = 0\n"

// loadAltmail lifts the quotas of the started cluster, and fills its large account.
func (r *run) loadAltmail(ctx context.Context) error {
	s := r.altmail
	for _, a := range s.accounts {
		if _, _, err := s.cluster.CLI(ctx, s.cluster.Nodes[0], "account", "set", a.Address, "--quota", "0"); err != nil {
			return err
		}
	}
	return r.fillServer(ctx, s)
}

// fillServer fills INBOX and the other folders of the large account at the same time.
func (r *run) fillServer(ctx context.Context, s *server) error {
	filling, ctx := errgroup.WithContext(ctx)
	for _, folders := range [][]folder{r.mail.folders[:1], r.mail.folders[1:]} {
		filling.Go(func() error { return r.mail.uploadFolders(ctx, s, largeUser, folders) })
	}
	if err := filling.Wait(); err != nil {
		return fmt.Errorf("load %s: %w", s.name, err)
	}
	r.logStep("%s is loaded", s.name)
	return nil
}

// addRow records and logs the figures of one work. dovecot is zero if Dovecot is omitted.
func (r *run) addRow(work string, altmail, dovecot timing) {
	row := Row{
		Work:           work,
		Seconds:        altmail.took.Seconds(),
		DovecotSeconds: dovecot.took.Seconds(),
		OtherSeconds:   altmail.other.Seconds(),
	}
	if rtt := r.altmail.config.RTT; !rtt.IsZero() {
		row.RTT = rtt.String()
	}
	r.result.Rows = append(r.result.Rows, row)
	r.logStep("%s: %.3f s, Dovecot %.3f s", work, row.Seconds, row.DovecotSeconds)
}
