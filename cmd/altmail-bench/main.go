// Command altmail-bench measures mail servers and injects faults into altmail
// clusters. It runs altmail as a separate program, so it can measure any build.
// See bench/README.md.
package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cmd/altmail/exit"
)

// cli is the whole command line.
type cli struct {
	Deliver  benchDeliverCmd  `cmd:"" help:"Deliver mail by SMTP or LMTP."`
	Append   benchAppendCmd   `cmd:"" help:"Add messages by IMAP APPEND."`
	Store    benchStoreCmd    `cmd:"" help:"Change flags of single messages by IMAP STORE."`
	IMAP     benchIMAPCmd     `cmd:"" name:"imap" help:"Read a filled mailbox: SELECT, FETCH and SEARCH of many kinds."`
	Idle     benchIdleCmd     `cmd:"" help:"Time from a delivery's answer to its EXISTS on an IDLE; with --memory, what idle connections cost; with --all, the time to notify very many."`
	Login    benchLoginCmd    `cmd:"" help:"Log in and out by IMAP over new connections."`
	Failover benchFailoverCmd `cmd:"" help:"Kill the node that leads, again and again, and time the first answered write on every survivor. With --failures, make one node sick in many ways, and measure what customers see."`
	Overload benchOverloadCmd `cmd:"" help:"Overload three distant nodes equally, and count the changes of leader."`
	Links    benchLinksCmd    `cmd:"" help:"Fill the limited links of three distant nodes with uploads, a download, a backup and a join, and time another user's deliveries."`
	Growth   benchGrowthCmd   `cmd:"" help:"Fill a node to several sizes, and measure its speed, memory, erasure, restart and what a bucket saves. With --population, measure what many accounts cost."`
	Large    benchLargeCmd    `cmd:"" help:"Load one very large account into altmail and Dovecot, and time its changes and searches while another user is active."`
	Relay    benchRelayCmd    `cmd:"" help:"Submit mail for the outside to altmail and Postfix in turn, and time its arrival at a local sink."`
	Distance benchDistanceCmd `cmd:"" help:"Put altmail's nodes apart, and time mbsync, pipelined IMAP commands and deliveries, next to Dovecot."`
	Faults   benchFaultsCmd   `cmd:"" help:"Inject faults into an altmail cluster and check its contents against the answers that clients got."`
	Soak     benchSoakCmd     `cmd:"" help:"Run three distant nodes for hours under load and faults, check all mail, and plot what the nodes use."`
	Compare  benchCompareCmd  `cmd:"" help:"Start other mail servers and altmail in turn, do the same work with each, and report figures, ratios and plots."`
}

type jsonFlag struct {
	JSON bool `help:"Print JSON."`
}

// binFlag is taken by every verb that starts altmail.
type binFlag struct {
	Bin string `help:"The altmail program to run. Default: the one beside this program, else the one in PATH." type:"path" placeholder:"FILE"`
}

// program returns the path of the altmail program.
func (f binFlag) program() (string, error) {
	if self, err := os.Executable(); err == nil && f.Bin == "" {
		if path, err := exec.LookPath(filepath.Join(filepath.Dir(self), "altmail")); err == nil {
			return path, nil
		}
	}
	path, err := exec.LookPath(cmp.Or(f.Bin, "altmail"))
	if err != nil {
		return "", exit.Errorf(exit.Usage, "%w: name the altmail program with --bin", err)
	}
	return path, nil
}

// rttFlags simulate distance.
type rttFlags struct {
	RTT       lab.RTT       `name:"rtt" help:"Round trip time between the altmail nodes that are started: one for all pairs (20ms), or three for the pairs 1-2, 1-3 and 2-3 (7ms,45ms,50ms)." placeholder:"TIME"`
	ClientRTT time.Duration `name:"client-rtt" help:"Round trip time between the clients and the server." placeholder:"TIME"`
}

func (f rttFlags) checkRTT(nodes int) error {
	for _, rtt := range []lab.RTT{f.RTT, {f.ClientRTT}} {
		if err := rtt.Check(nodes); err != nil {
			return exit.With(exit.Usage, err)
		}
	}
	return nil
}

// env is what a verb gets besides its flags.
type env struct {
	ctx            context.Context
	stdout, stderr io.Writer
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	helped := false
	p := kong.Must(new(cli),
		kong.Name("altmail-bench"),
		kong.Description("Benchmarks for any mail server, and fault injection for altmail. Exit codes are those of altmail."),
		kong.Writers(stdout, stderr),
		kong.Exit(func(int) { helped = true }),
	)
	if len(args) == 0 {
		args = []string{"--help"}
	}
	verb, err := p.Parse(args)
	switch {
	case helped:
		return exit.Done
	case err != nil:
		err = exit.With(exit.Usage, err)
	default:
		err = verb.Run(&env{ctx, stdout, stderr})
	}
	if err != nil {
		fmt.Fprintln(stderr, "altmail-bench:", err)
	}
	return exit.Code(err)
}
