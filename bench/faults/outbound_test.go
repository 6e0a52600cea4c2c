//go:build e2e

package faults

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/bench/lab/receiver"
	"altmail.se/altmail/cluster/testkit"
)

var outboundRounds = flag.Int("outbound.rounds", 3, "rounds of TestOutbound, each with one fault and ten messages")

const (
	replyTimeout = 4 * time.Second
	permitLife   = replyTimeout * 3 / 2
)

// TestOutbound kills, stops and isolates nodes while mail leaves, and checks the
// history of the sink.
func TestOutbound(t *testing.T) {
	n, violations := runOutbound(t, binary(t), *outboundRounds)
	if len(violations) > 0 {
		t.Errorf("%d violations: %v", len(violations), violations[:min(10, len(violations))])
	}
	if n.Messages != 10**outboundRounds || n.Bounced == 0 {
		t.Error("messages or bounces are missing from the history")
	}
}

// TestOutboundSabotage shows that the rules catch a node that ignores a failed permit.
func TestOutboundSabotage(t *testing.T) {
	if !*patient {
		t.Skip("takes long: -patient; see .ci/long seeded")
	}
	bin, err := lab.BuildWithBug(t.Context(), t.TempDir(), "dot_without_permit")
	testkit.NoError(t, err)
	_, violations := runOutbound(t, bin, 30)
	t.Logf("%d violations: %v", len(violations), violations[:min(3, len(violations))])
	if !slices.ContainsFunc(violations, func(v check.Violation) bool { return v.Rule == "permit" || v.Rule == "silence" }) {
		t.Error("not caught")
	}
}

// runOutbound plays the rounds, waits until the queue is empty and checks the history.
// It keeps its directory if the test fails.
func runOutbound(t *testing.T, bin string, rounds int) (check.OutboundCounts, []check.Violation) {
	dir, err := os.MkdirTemp("", "altmail-outbound-")
	testkit.NoError(t, err)
	t.Logf("seed %d, directory %s", *seed, dir)
	t.Cleanup(func() {
		if !t.Failed() {
			testkit.NoError(t, os.RemoveAll(dir))
		}
	})
	log, err := os.Create(filepath.Join(dir, "faults.log"))
	testkit.NoError(t, err)
	defer log.Close()
	rec := newRecorder(log)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute+time.Duration(rounds)*10*time.Second)
	defer cancel()

	network, err := lan.Open(*seed, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	defer func() { testkit.NoError(t, network.Close()) }()
	listener, err := net.Listen("tcp", network.Here().Addr.String()+":0")
	testkit.NoError(t, err)
	c, err := lab.Launch{Bin: bin, Dir: dir, Nodes: 3, Accounts: 3, Seed: *seed, Network: network, Settings: func(string) string {
		return fmt.Sprintf("[log]\naddresses = \"plain\"\n[outbound]\nsmarthost = %q\nsmarthost_tls = \"none\"\n"+
			"reply_timeout = %q\nretry = [\"1s\"]\nrecipients_per_day = 0\nnew_recipients_per_day = 0\n", listener.Addr(), replyTimeout)
	}}.Start(ctx)
	testkit.NoError(t, err)
	stop := sync.OnceValue(c.Stop)
	defer func() { testkit.NoError(t, stop()) }()
	s := &sink{rec: rec, nodes: map[string]string{}, rejected: map[string]bool{}}
	for _, n := range c.Nodes {
		s.nodes[n.Host.Addr.String()] = n.Name
	}
	server := testkit.Must(receiver.Start(receiver.Config{
		Listener: listener, Log: log, OnMail: delayMail, OnRcpt: s.checkRecipient, OnMessage: s.recordDot,
	}))
	defer func() { testkit.NoError(t, server.Close()) }()
	f, err := newField(c, rec)
	testkit.NoError(t, err)

	h := &check.Outbound{PermitLife: permitLife}
	var mu sync.Mutex // guards h.Submissions
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	rng := rand.New(rand.NewPCG(*seed, 0))
	for round := range rounds {
		for i := range 10 {
			own := rand.New(rand.NewPCG(rng.Uint64(), 0))
			// Each client submits new messages until a node accepts one.
			clients.Go(func() {
				for sub := (check.Submission{}); sub.Outcome != check.Answered && ctx.Err() == nil; {
					waitInRound(ctx, randomDuration(own, 0, time.Second))
					sub = check.Submission{Msg: rec.newMessageName()}
					for k := range 1 + own.IntN(3) {
						sub.To = append(sub.To, fmt.Sprintf("open.%s.%d@outside%d.example", sub.Msg, k, own.IntN(2)))
					}
					if i < 2 {
						sub.To[0] = strings.Replace(sub.To[0], "open", "closed", 1)
					}
					var err error
					if sub.Outcome, err = submitOutbound(c.Nodes[own.IntN(len(c.Nodes))], c.Accounts[own.IntN(len(c.Accounts))], sub); err != nil {
						rec.logLine("%s: %v", sub.Msg, err)
					}
					mu.Lock()
					h.Submissions = append(h.Submissions, sub)
					mu.Unlock()
				}
			})
		}
		waitInRound(ctx, randomDuration(rng, 300*time.Millisecond, 900*time.Millisecond))
		limit := time.Second
		if round%10 == 9 {
			limit = permitLife + 2*time.Second // other nodes may take over entries with a permit
		}
		// The limit counts from the fault's start, because choosing the node takes time.
		rctx, end := context.WithCancel(ctx)
		clients.Go(func() {
			if c.Wait(rctx, func() (bool, error) { return len(rec.history().Faults) > round, nil }) == nil {
				waitInRound(rctx, limit)
				end()
			}
		})
		err := []func(context.Context, *field, *rand.Rand) error{playKill, playStop, playIsolate}[round%3](rctx, f, rng)
		end()
		testkit.NoError(t, err)
	}
	faulty := rec.now()
	clients.Wait()
	released, err := drainQueue(ctx, c)
	testkit.NoError(t, err)
	h.Bounces, err = readBounces(c)
	testkit.NoError(t, err)
	testkit.NoError(t, stop()) // the nodes flush their logs
	h.Log, err = readMailLogs(c, rec.begin)
	testkit.NoError(t, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	h.Dots, h.Rejected, h.Faults = s.dots, s.rejected, rec.history().Faults
	b, err := json.Marshal(h)
	testkit.NoError(t, errors.Join(err, os.WriteFile(filepath.Join(dir, "history.json"), b, 0o600)))
	n, violations := h.Check()
	t.Logf("%d faults in %.0f s, queue empty %.0f s later; %d submissions, %d dots, %d held entries released; %+v",
		len(h.Faults), faulty.Seconds(), (rec.now() - faulty).Seconds(), len(h.Submissions), len(h.Dots), released, n)
	return n, violations
}

// submitOutbound submits one message over a new connection.
func submitOutbound(n *lab.Node, a lab.Account, s check.Submission) (check.Outcome, error) {
	conn, err := net.DialTimeout("tcp", n.Submission, answerTime)
	if err != nil {
		return check.Refused, err
	}
	c := smtp.NewClient(conn)
	defer c.Close()
	c.CommandTimeout, c.SubmissionTimeout = answerTime, answerTime
	if err = c.Auth(sasl.NewPlainClient("", a.Address, a.Password)); err == nil {
		err = c.Mail(a.Address, nil)
	}
	for _, to := range s.To {
		if err == nil {
			err = c.Rcpt(to, nil)
		}
	}
	if err != nil {
		return check.Refused, err
	}
	w, err := c.Data()
	if err != nil {
		return check.Refused, err
	}
	// The node adds Date and Message-ID, which must be equal in all copies.
	if _, err := fmt.Fprintf(w, "From: %s\r\nSubject: %s%s", a.Address, s.Msg, outboundBody(s.Msg)); err != nil {
		return check.Refused, err
	}
	var reply *smtp.SMTPError
	if err = w.Close(); err == nil {
		return check.Answered, nil
	} else if errors.As(err, &reply) && reply.Code >= 500 {
		return check.Refused, err
	}
	return check.Unknown, err
}

// drainQueue waits until every node is healthy and lists an empty queue. It releases
// held entries, as an operator would, and returns their number.
func drainQueue(ctx context.Context, c *lab.Cluster) (int, error) {
	released := map[string]bool{}
	for _, n := range c.Nodes {
		var out string
		var failed error // a command may fail while a group elects its leader
		if err := c.Wait(ctx, func() (bool, error) {
			if out, _, failed = c.CLI(ctx, n, "queue", "list", "--json"); failed != nil {
				return false, nil
			}
			var queue struct{ Entries []struct{ ID, State string } }
			if err := json.Unmarshal([]byte(out), &queue); err != nil {
				return false, err
			}
			for _, e := range queue.Entries {
				if e.State == "held" {
					released[e.ID] = true
					_, _, failed = c.CLI(ctx, n, "queue", "release", e.ID)
				}
			}
			return len(queue.Entries) == 0, nil
		}); err != nil {
			return 0, fmt.Errorf("the queue of %s is not empty: %w\n%.2000s", n.Name, errors.Join(err, failed), out)
		}
		if err := c.WaitHealthy(ctx, n, len(c.Nodes)); err != nil {
			return 0, err
		}
	}
	return len(released), nil
}

// failedRecipient matches the fields of RFC 3464 section 2.3 for a failed recipient.
var failedRecipient = regexp.MustCompile(`Final-Recipient: rfc822; ?(\S+)\r\nAction: failed\r\n`)

// readBounces counts the failure reports in all INBOXes by recipient.
func readBounces(c *lab.Cluster) (map[string]int, error) {
	bounces := map[string]int{}
	for _, a := range c.Accounts {
		imap, err := client.DialIMAP(c.Nodes[0].IMAP, a.Address, a.Password, answerTime)
		if err != nil {
			return nil, err
		}
		var all []client.Fetched
		if _, err = imap.Select("INBOX", ""); err == nil {
			all, err = imap.Fetch("1:*", "BODY.PEEK[]", "")
		}
		if err := errors.Join(err, imap.Close()); err != nil {
			return nil, err
		}
		for _, m := range all {
			for _, to := range failedRecipient.FindAllSubmatch(m.Data, -1) {
				bounces[string(to[1])]++
			}
		}
	}
	return bounces, nil
}

var mailLogLine = regexp.MustCompile(`(?m)^time=(\S+) level=INFO msg="mail (claimed|sent)" .*?\bid=(\w+)(?:.* to=(\S+))?`)

// readMailLogs returns the lines "claimed" and "sent" of all nodes.
func readMailLogs(c *lab.Cluster, begin time.Time) (lines []check.LogLine, err error) {
	for _, n := range c.Nodes {
		b, err := os.ReadFile(filepath.Join(filepath.Dir(n.Config), "log"))
		if err != nil {
			return nil, err
		}
		for _, m := range mailLogLine.FindAllStringSubmatch(string(b), -1) {
			at, err := time.Parse(time.RFC3339, m[1])
			if err != nil {
				return nil, err
			}
			lines = append(lines, check.LogLine{Node: n.Name, Event: m[2], QueueID: m[3], To: m[4], At: at.Sub(begin)})
		}
	}
	return lines, nil
}
