// Command altmail runs and operates a replicated mail store.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"

	"connectrpc.com/connect"
	"github.com/alecthomas/kong"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/dns"
)

// cli is the whole command line: one field per noun.
type cli struct {
	Demo    demoCmd    `cmd:"" help:"Run a cluster with one account on this machine."`
	Setup   setupCmd   `cmd:"" help:"Make this host the first node, or a further one."`
	Serve   serveCmd   `cmd:"" help:"Run a node."`
	Cluster clusterCmd `cmd:"" help:"Create a cluster, show its status, add and remove nodes."`
	Account accountCmd `cmd:"" help:"Add, change and close mail accounts."`
	Address addressCmd `cmd:"" help:"Manage aliases, catch-all addresses and forwarding."`
	Erasure erasureCmd `cmd:"" help:"List, pause and resume the automatic closing and erasure of accounts."`
	Plan    planCmd    `cmd:"" help:"Manage the limits and features that accounts share."`
	Billing billingCmd `cmd:"" help:"Take payments through Stripe."`
	Domain  domainCmd  `cmd:"" help:"Manage the domains that the cluster accepts mail for."`
	Trace   traceCmd   `cmd:"" help:"Show what happened to a message, at any node."`
	Queue   queueCmd   `cmd:"" help:"List and control the mail on its way to the outside."`
	Route   routeCmd   `cmd:"" help:"Choose the node, relay, rate or TLS exception for a destination."`
	Filter  filterCmd  `cmd:"" help:"Set up the spam filter."`
	Sieve   sieveCmd   `cmd:"" help:"Manage the rules that sort an account's incoming mail."`
	Session sessionCmd `cmd:"" help:"List and end the connections of mail clients."`
	Backup  backupCmd  `cmd:"" help:"Grant, pull, verify and restore backups."`
	Bucket  bucketCmd  `cmd:"" help:"Keep old mail in an S3 bucket, when it outgrows the nodes."`
	Token   tokenCmd   `cmd:"" help:"Manage tokens for the API that a billing system calls."`
	Audit   auditCmd   `cmd:"" help:"List and verify the audit log."`
	Key     keyCmd     `cmd:"" help:"Manage the keys that encrypt the mail."`
	Check   checkCmd   `cmd:"" help:"Check the consistency of a node's stores."`
	Stats   statsCmd   `cmd:"" help:"Print a node's counters as key=value lines."`
	Config  configCmd  `cmd:"" help:"Show and change settings."`
	Version versionCmd `cmd:"" help:"Print the version."`

	Sendmail    sendmailCmd    `cmd:"" help:"Send a message from a program of this host, such as cron."`
	Completion  completionCmd  `cmd:"" help:"Print the completion script for bash or zsh."`
	Man         manCmd         `cmd:"" hidden:"" help:"Write the man pages."`
	Certificate certificateCmd `cmd:"" help:"List and renew the certificates for mail clients and senders."`
}

// defaultConfig is the default of --config, and the file that the systemd unit uses.
const defaultConfig = "/etc/altmail/altmail.toml"

// runsInImage reports whether the program runs in the container image, which sets this variable.
func runsInImage() bool { return os.Getenv("ALTMAIL_IMAGE") != "" }

// configFlag is the flag of every command that refers to a node.
type configFlag struct {
	Config string `help:"Configuration file of the node. Default: ${default}." default:"/etc/altmail/altmail.toml" type:"path" placeholder:"FILE"`
}

// env is what a command gets besides its flags.
type env struct {
	ctx            context.Context
	stdin          io.Reader
	stdout, stderr io.Writer
}

func main() {
	net.DefaultResolver.Dial = dns.DialNameServer
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, expandProgramName(os.Args), os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run is main without the process: tests call it.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	p, err := kong.New(&cli{}, kong.Name("altmail"), kong.Help(printHelp), kong.Writers(stdout, stderr))
	if err != nil {
		fmt.Fprintln(stderr, "altmail:", err)
		return exit.Failed
	}
	if len(args) == 0 {
		args = []string{"--help"}
	}
	if args[0] == "help" {
		args = append(slices.Clone(args[1:]), "--help")
	}
	if args[0] == "--version" {
		args = append([]string{"version"}, args[1:]...)
	}
	cmd, err := parseArgs(p, args)
	if err != nil {
		fmt.Fprintln(stderr, "altmail:", explainUsageError(args, err))
		return exit.Usage
	}
	out := &result{w: stdout}
	err = runVerb(&env{ctx, stdin, out, stderr}, cmd)
	if err != nil {
		fmt.Fprintln(stderr, "altmail:", formatError(err))
		return exit.Code(err)
	}
	if err := out.failed(); err != nil {
		fmt.Fprintln(stderr, "altmail:", formatError(err))
		return exit.Code(err)
	}
	return exit.Done
}

// verb is a command with its flags and arguments filled in: a nodeVerb or a plainVerb.
type verb any

// nodeVerb is a verb that calls a running node. It gets dial from configFlag.
type nodeVerb interface {
	dial() (adminClient, error)
	Run(*env, adminClient) error
}

// plainVerb is a verb that needs no running node, or decides itself when to dial one.
type plainVerb interface{ Run(*env) error }

// usageChecker is a verb with rules for its arguments that tags cannot express.
type usageChecker interface{ checkUsage() error }

// runVerb checks a verb's arguments, dials the node if the verb needs one, and runs the verb.
func runVerb(e *env, v verb) error {
	if checker, ok := v.(usageChecker); ok {
		if err := checker.checkUsage(); err != nil {
			return err
		}
	}
	switch v := v.(type) {
	case nodeVerb:
		a, err := v.dial()
		if err != nil {
			return err
		}
		return v.Run(e, a)
	case plainVerb:
		return v.Run(e)
	}
	return fmt.Errorf("%T has no method Run", v)
}

// isVerb reports whether v can run, which a noun cannot.
func isVerb(v any) bool {
	switch v.(type) {
	case nodeVerb, plainVerb:
		return true
	}
	return false
}

// parseArgs returns the verb that args select. It does the steps of kong's Parse without
// the hooks, so that --help ends no process.
func parseArgs(p *kong.Kong, args []string) (verb, error) {
	if len(args) > 0 && args[0] == "sendmail" && !slices.Equal(args[1:], []string{"--help"}) {
		return &sendmailCmd{args[1:]}, nil
	}
	ctx, err := kong.Trace(p, quoteValues(args))
	if err != nil {
		return nil, err
	}
	if ctx.Error != nil {
		return nil, ctx.Error
	}
	if slices.ContainsFunc(ctx.Path, func(e *kong.Path) bool { return e.Flag == p.Model.HelpFlag }) {
		return helpCmd{ctx}, nil
	}
	if err := ctx.Reset(); err != nil {
		return nil, err
	}
	if _, err := ctx.Apply(); err != nil {
		return nil, err
	}
	if err := ctx.Validate(); err != nil {
		return nil, err
	}
	if err := checkFlags(ctx); err != nil {
		return nil, err
	}
	v := ctx.Selected().Target.Addr().Interface()
	if !isVerb(v) {
		return nil, fmt.Errorf("%q is not a complete command", ctx.Command())
	}
	return v, nil
}

// result wraps standard output. A command fails if its output, such as a token, could
// not be written.
type result struct {
	w   io.Writer
	mu  sync.Mutex
	err error // the first write error
}

func (r *result) Write(b []byte) (int, error) {
	n, err := r.w.Write(b)
	if err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.err == nil {
			r.err = err
		}
	}
	return n, err
}

func (r *result) failed() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		return nil
	}
	return fmt.Errorf("the result could not be written: %w", r.err)
}

// formatError formats an error for the operator.
func formatError(err error) string {
	var ce *connect.Error
	if errors.As(err, &ce) && ce.Code() == connect.CodeUnimplemented && !connect.IsWireError(err) {
		return "the running node is too old for this command; finish the upgrade: systemctl restart altmail"
	}
	if errors.As(err, &ce) && ce.Message() != "" { // without the name of its code
		return strings.Replace(err.Error(), ce.Error(), ce.Message(), 1)
	}
	return err.Error()
}
