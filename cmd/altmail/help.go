package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cmd/altmail/manual"
)

// overview is the help of altmail itself. It fits 24 lines of 80 columns.
const overview = `Usage: altmail COMMAND [VERB] [FLAGS]
For verbs, flags and examples: altmail help COMMAND [VERB]

Install and run                         Look after customers
  demo        try it on this machine      account      add, change, close
  setup       make this host a node       address      aliases and forwarding
  serve       run a node                  sieve        rules that sort mail
  cluster     status, nodes, recovery     session      connected mail clients
  config      show and change settings    plan         limits and features
  stats       a node's counters           billing      payments through Stripe
  version     print the version           token        access to the API
  completion  for bash and zsh            erasure      automatic closing

Protect the data                        Send and receive mail
  backup      pull, verify, restore       domain       domains, DNS and DKIM
  bucket      keep old mail in S3         certificate  TLS certificates
  key         encryption keys             trace        follow a message
  check       find and repair damage      queue        outgoing mail
  audit       who did what                route        relay or rate by domain
  filter      keep spam out               sendmail     send from this host

Exit codes: 0 done, 1 failed, 3 partly, 64 usage, 65 bad data, 67 no account,
69 no quorum or unreachable, 75 try again, 77 not allowed, 78 bad configuration
`

// helpCmd is any command line with --help.
type helpCmd struct{ ctx *kong.Context }

func (c helpCmd) Run(*env) error { return c.ctx.PrintUsage(false) }

// printHelp prints one screen for altmail itself, one line per verb for a noun, and all flags for a
// verb. Examples follow the last two.
func printHelp(o kong.HelpOptions, ctx *kong.Context) error {
	if ctx.Selected() == nil {
		_, err := io.WriteString(ctx.Stdout, overview)
		return err
	}
	o.Compact = true
	if err := kong.DefaultHelpPrinter(o, ctx); err != nil {
		return err
	}
	_, err := fmt.Fprintf(ctx.Stdout, "\nExamples:\n  %s\n", strings.Join(manual.ListExamples(ctx.Selected()), "\n  "))
	return err
}

// synonyms maps commands that people know from other programs to ours.
var synonyms = map[string]string{
	"status":         "cluster status",
	"init":           "cluster init",
	"join":           "cluster join",
	"account invite": "account add --invite", "passwd": "account passwd", "restore": "backup restore",
	"user": "account", "user add": "account add", "user list": "account list", "user delete": "account close",
	"account delete": "account close", "account remove": "account close", "account create": "account add",
	"alias": "address", "alias add": "address add", "cluster remove": "cluster evict",
	"mailq": "queue list", "queue flush": "queue try", "queue remove": "queue delete",
}

// explainUsageError explains a command line that could not be parsed.
func explainUsageError(args []string, err error) string {
	if args[0] == "bench" {
		return "the benchmarks are a separate program: use altmail-bench"
	}
	for n := min(2, len(args)); n > 0; n-- {
		typed := strings.Join(args[:n], " ")
		if ours, ok := synonyms[typed]; ok {
			return fmt.Sprintf("unknown command %q; did you mean %q?", typed, ours)
		}
	}
	if flag, _, _ := strings.Cut(args[0], "="); flag == "--config" || flag == "--json" {
		return fmt.Sprintf("put %s after the command", flag)
	}
	return err.Error()
}
