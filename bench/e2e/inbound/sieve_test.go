//go:build e2e

package inbound

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-smtp"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/receiver"
	"altmail.se/altmail/cluster/testkit"
)

var sieveRounds = flag.Int("sieve.rounds", 2, "rounds of TestSieve in which a node is killed")

// sieveWorld is three nodes whose smarthost is the test.
type sieveWorld struct {
	*testing.T
	ctx context.Context
	c   *lab.Cluster

	mu   sync.Mutex
	sent map[string][]string // by recipient: the envelope sender in brackets, then the text
}

func refuseGone(to string) error {
	if strings.HasPrefix(to, "gone@") {
		return receiver.Refuse(550, [3]int{5, 1, 1}, "no such user")
	}
	return nil
}

func (w *sieveWorld) recordSent(m receiver.Message) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, to := range m.To {
		w.sent[to] = append(w.sent[to], "<"+m.From+">"+string(m.Raw))
	}
	return nil
}

func newSieveWorld(t *testing.T) *sieveWorld {
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(5+*sieveRounds)*time.Minute)
	t.Cleanup(cancel)
	w := &sieveWorld{T: t, ctx: ctx, sent: map[string][]string{}}
	sink := testkit.Must(receiver.Start(receiver.Config{OnRcpt: refuseGone, OnMessage: w.recordSent}))
	t.Cleanup(func() { testkit.NoError(t, sink.Close()) })

	dir, err := os.MkdirTemp("", "sieve") // short enough for sockets
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, os.RemoveAll(dir)) })
	bin, err := lab.Build(ctx, dir)
	testkit.NoError(t, err)
	w.c, err = lab.Launch{Bin: bin, Dir: filepath.Join(dir, "c"), Nodes: 3, Accounts: 3, Plain: true, Settings: func(string) string {
		return fmt.Sprintf("[outbound]\nsmarthost = %q\nsmarthost_tls = \"none\"\n", sink.Addr)
	}}.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, w.c.Stop()) })
	return w
}

// script activates a script through the first node.
func (w *sieveWorld) script(account, text string) {
	cmd := exec.CommandContext(w.ctx, w.c.Bin, "sieve", "put", account, "main", "--activate", "--config", w.c.Nodes[0].Config)
	cmd.Stdin = strings.NewReader(`require ["duplicate", "vacation", "reject", "fileinto", "mailbox"];` + text)
	if out, err := cmd.CombinedOutput(); err != nil {
		w.Fatalf("%v: %s", err, out)
	}
}

// send returns nil or the first permanent refusal. Like a mail server, it tries the next
// node after any other failure. The subject is also the Message-ID.
func (w *sieveWorld) send(node int, from, subject string, to ...string) (result error) {
	text := fmt.Sprintf("From: <%s>\r\nTo: %s\r\nSubject: %s\r\nMessage-ID: <%[3]s@remote.example>\r\n\r\nend of %[3]s\r\n", from, strings.Join(to, ", "), subject)
	err := w.c.Wait(w.ctx, func() (bool, error) {
		c, err := smtp.Dial(w.c.Nodes[node%3].SMTP)
		if node++; err == nil {
			defer c.Close()
			err = c.SendMail(from, to, strings.NewReader(text))
		}
		result = err
		refusal, ok := errors.AsType[*smtp.SMTPError](err)
		return err == nil || ok && refusal.Code >= 500, nil
	})
	return errors.Join(err, result)
}

// count returns how many messages of a mailbox contain each text.
func (w *sieveWorld) count(account lab.Account, mailbox string, texts ...string) []int {
	var seen []faults.Seen
	testkit.NoError(w, w.c.Wait(w.ctx, func() (bool, error) { // a group may be electing
		c, err := faults.Dial(w.c.Nodes[1], account)
		if err == nil {
			defer c.Close()
			_, seen, err = faults.List(c, mailbox)
		}
		return err == nil, nil
	}))
	counts := make([]int, len(texts))
	for i, text := range texts {
		for _, m := range seen {
			if strings.Contains(string(m.Raw), text) {
				counts[i]++
			}
		}
	}
	return counts
}

func (w *sieveWorld) await(account lab.Account, mailbox, text string) {
	w.Helper()
	if err := w.c.Wait(w.ctx, func() (bool, error) { return w.count(account, mailbox, text)[0] == 1, nil }); err != nil {
		w.Fatalf("%s of %s has not one message with %q: %v", mailbox, account.Address, text, err)
	}
}

func (w *sieveWorld) awaitSent(to string) (text string) {
	testkit.NoError(w, w.c.Wait(w.ctx, func() (bool, error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		text = strings.Join(w.sent[to], "")
		return text != "", nil
	}))
	return text
}

func TestSieve(t *testing.T) {
	w := newSieveWorld(t)
	w.rejections()
	w.redirects()
	w.twoCopies()
	testkit.NoError(t, errors.Join(w.c.Check(w.ctx), w.c.Compare(w.ctx, w.c.Nodes[0])))
}

func (w *sieveWorld) rejections() {
	const from = "bo@remote.example"
	a, b, plain := w.c.Accounts[0], w.c.Accounts[1], w.c.Accounts[2]
	w.script(a.Address, `reject "not today";`)
	w.script(b.Address, `reject "not today";`)
	for _, to := range [][]string{{a.Address}, {a.Address, b.Address}} {
		if err := w.send(2, from, "refused", to...); err == nil || !strings.Contains(err.Error(), "not today") {
			w.Fatalf("mail to %v: %v", to, err)
		}
	}
	testkit.NoError(w, w.send(2, from, "mixed", a.Address, plain.Address))
	w.await(plain, "INBOX", "end of mixed")
	w.await(a, "Junk", "end of ")

	conn, err := net.Dial(map[bool]string{true: "unix", false: "tcp"}[filepath.IsAbs(w.c.Nodes[2].LMTP)], w.c.Nodes[2].LMTP)
	testkit.NoError(w, err)
	c := smtp.NewClientLMTP(conn)
	defer c.Close()
	testkit.NoError(w, errors.Join(c.Mail(from, nil), c.Rcpt(a.Address, nil), c.Rcpt(plain.Address, nil)))
	data, err := c.Data()
	testkit.NoError(w, err)
	_, err = io.WriteString(data, "Subject: lmtp\r\n\r\nend of lmtp\r\n")
	testkit.NoError(w, err)
	_, err = data.CloseWithLMTPResponse()
	if each, _ := errors.AsType[smtp.LMTPDataError](err); each[a.Address] == nil || each[a.Address].Code != 550 || each[plain.Address] != nil {
		w.Fatalf("LMTP: %v", err)
	}
	w.await(plain, "INBOX", "end of lmtp")
}

func (w *sieveWorld) redirects() {
	a, b, plain := w.c.Accounts[0], w.c.Accounts[1], w.c.Accounts[2]
	w.script(a.Address, fmt.Sprintf(`if header "subject" "out" { redirect "carl@other.example"; }
		elsif header "subject" "lost" { redirect "gone@other.example"; }
		elsif header "subject" "colleague" { vacation "back on Monday"; }
		else { redirect %q; }`, b.Address))
	w.script(b.Address, fmt.Sprintf(`fileinto :create "Passed/On"; redirect %q;`, a.Address))
	for _, subject := range []string{"out", "lost", "cycle"} {
		testkit.NoError(w, w.send(2, "bo@remote.example", subject, a.Address))
	}
	testkit.NoError(w, w.send(2, plain.Address, "colleague", a.Address))
	if text := w.awaitSent("carl@other.example"); !strings.HasPrefix(text, "<fwd=") || !strings.Contains(text, "end of out") {
		w.Fatal(text)
	}
	w.await(a, "INBOX", "end of lost")
	w.await(a, "INBOX", "end of cycle")
	w.await(b, "Passed/On", "end of cycle")
	w.await(plain, "INBOX", "back on Monday")
}

// twoCopies sends each message to two nodes at once while a node is killed.
func (w *sieveWorld) twoCopies() {
	const pairs = 4 // per round; an account sends at most 500 replies a day
	// Each reply has a new recipient, and the default limit for those is lower.
	_, _, err := w.c.CLI(w.ctx, w.c.Nodes[0], "config", "set", "outbound.new_recipients_per_day", "500")
	testkit.NoError(w, err)
	a := w.c.Accounts[0]
	w.script(a.Address, `vacation "away"; if duplicate { discard; }`)
	var senders, texts []string
	for round := range 1 + *sieveRounds {
		results := make(chan error, 2*pairs)
		for n := range pairs {
			name := fmt.Sprintf("m%d-%d", round, n)
			senders, texts = append(senders, name+"@remote.example"), append(texts, "end of "+name+"\r\n")
			for node := n; node < n+2; node++ {
				go func() { results <- w.send(node, name+"@remote.example", name, a.Address) }()
			}
		}
		victim, after := w.c.Nodes[round%3], rand.N(pairs)
		for n := range 2 * pairs {
			if testkit.NoError(w, <-results); n == after && round > 0 {
				testkit.NoError(w, victim.Kill())
			}
		}
		if round > 0 {
			testkit.NoError(w, w.c.Serve(w.ctx, victim))
			testkit.NoError(w, w.c.WaitHealthy(w.ctx, victim, 3))
		} else if reply := w.awaitSent(senders[0]); !strings.HasPrefix(reply, "<>DKIM-Signature:") {
			w.Fatal(reply)
		}
	}
	// The queue shows every reply, also one whose sender was killed and is not replaced yet.
	replies := map[string]map[string]bool{}
	out, _, err := w.c.CLI(w.ctx, w.c.Nodes[0], "queue", "list", "--json", "--done")
	testkit.NoError(w, err)
	var queue struct {
		Entries []struct {
			ID         string
			Recipients []struct{ Address string }
		}
	}
	testkit.NoError(w, json.Unmarshal([]byte(out), &queue))
	for _, e := range queue.Entries {
		to := e.Recipients[0].Address
		if replies[to] == nil {
			replies[to] = map[string]bool{}
		}
		replies[to][e.ID] = true // an entry that finishes meanwhile may be listed twice
	}
	for i, stored := range w.count(a, "INBOX", texts...) {
		if stored != 1 || len(replies[senders[i]]) != 1 {
			w.Errorf("%s: %d copies stored, %d replies queued", senders[i], stored, len(replies[senders[i]]))
		}
	}
	w.Logf("%d kills, %d messages sent twice", *sieveRounds, len(senders))
}
