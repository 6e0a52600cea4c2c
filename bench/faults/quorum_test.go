//go:build e2e

package faults

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// refusedWithin is the time in which a node without a majority must refuse, plus a
// margin for transit. The pulse measures any extra delay on a loaded machine.
const refusedWithin = 5500 * time.Millisecond

// turns is how often a client and a node wait for each other in one step of
// the test at most: a connection, a handshake, the commands of a delivery.
const turns = 8

// pulse asks a node for nothing again and again, over a session of its own:
// the longest it had to wait is what the machine is late by, whatever is asked.
type pulse struct {
	stop   func()
	done   chan struct{}
	mu     sync.Mutex
	worst  time.Duration
	failed error
}

func newPulse(t *testing.T, n *lab.Node, a lab.Account) *pulse {
	cl, err := Dial(n, a)
	testkit.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	p := &pulse{stop: stop, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		defer cl.Close()
		for tick := time.NewTicker(20 * time.Millisecond); ; {
			due := time.Now()
			err := cl.Noop().Wait()
			p.mu.Lock()
			p.worst = max(p.worst, time.Since(due))
			p.failed = err
			p.mu.Unlock()
			if err != nil {
				return
			}
			select {
			case <-ctx.Done():
				tick.Stop()
				return
			case <-tick.C:
			}
		}
	}()
	return p
}

// late returns the longest wait so far.
func (p *pulse) late() (time.Duration, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.worst, p.failed
}

// end ends the session.
func (p *pulse) end() {
	p.stop()
	<-p.done
}

// TestQuorumLost stops two of three nodes: what needs a majority is refused in
// the protocol's own terms within 5 s, open sessions go on reading until the node closes its ports
// and drops them, and all is well by itself once a majority is back.
func TestQuorumLost(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"killed", "stopped"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel() // these and TestQuorumGuard do little but wait
			quorumLost(t, how)
		})
	}
}

func quorumLost(t *testing.T, how string) {
	c := start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	left := c.Nodes[2]
	h := NewHistory()
	var delivered []string
	for range 5 {
		id, raw := h.New("INBOX", 2000)
		delivered = append(delivered, id)
		o, err := Deliver(left.SMTP, c.Account.Address, raw)
		if h.Done(id, o); o != Answered {
			t.Fatal(err)
		}
	}
	// The sessions end soon after the majority, so the commands run at once, each in its own session.
	sessions := map[string]*imapclient.Client{}
	for _, command := range []string{"STORE", "APPEND", "CREATE", "STATUS", "LIST", "SELECT"} {
		cl, err := Dial(left, c.Account)
		testkit.NoError(t, err)
		defer cl.Close()
		if _, err := cl.Select("INBOX", nil).Wait(); err != nil {
			t.Fatal(err)
		}
		sessions[command] = cl
	}
	mirror := newMirror(t, c, left)
	testkit.NoError(t, mirror.run(ctx))
	before := mirror.snapshot(t)
	pulse := newPulse(t, left, c.Account)
	defer pulse.end()

	var err error
	lost := time.Now()
	for _, n := range c.Nodes[:2] {
		if how == "killed" {
			err = n.Kill()
		} else {
			err = errors.Join(n.Signal(syscall.SIGSTOP), c.Wait(ctx, func() (bool, error) { return isHalted(n.PID) }))
		}
		testkit.NoError(t, err)
	}

	var steps sync.WaitGroup
	checkStep := func(what string, f func() error) {
		begin := time.Now()
		if err := f(); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		d := time.Since(begin)
		late, err := pulse.late()
		if err != nil {
			t.Errorf("NOOP beside %s: %v", what, err)
		}
		t.Logf("%s: %s, NOOP beside it up to %s", what, d.Round(time.Millisecond), late.Round(time.Millisecond))
		if d > refusedWithin+turns*late {
			t.Errorf("%s took %s", what, d)
		}
	}
	startStep := func(what string, f func() error) {
		steps.Go(func() { checkStep(what, f) })
	}
	// A stopped leader finds these changes in its socket when it continues, and may commit them.
	// The history allows that, if each takes effect whole and at most once.
	startStep("SMTP delivery", func() error {
		id, raw := h.New("INBOX", 500)
		outcome, err := Deliver(left.SMTP, c.Account.Address, raw)
		h.Done(id, outcome)
		if reply, ok := errors.AsType[*client.ReplyError](err); !ok || !strings.HasPrefix(reply.Status, "451") {
			return fmt.Errorf("answered %v, not 451", err)
		}
		return nil
	})
	unavailable := func(err error) error {
		var ie *imap.Error
		if !errors.As(err, &ie) || ie.Type != imap.StatusResponseTypeNo || ie.Code != imap.ResponseCodeUnavailable {
			return fmt.Errorf("answered %v, not NO [UNAVAILABLE]", err)
		}
		return nil
	}
	startStep("LOGIN", func() error {
		other, err := Dial(left, c.Account)
		if err == nil {
			other.Close()
		}
		if errors.Is(err, syscall.ECONNREFUSED) && time.Since(lost) > 9*time.Second {
			return nil // the machine is so slow that the port is closed already
		}
		return unavailable(err)
	})
	startStep("STORE", func() error {
		flags := []string{string(imap.FlagSeen)}
		h.Storing(delivered[0], flags)
		outcome, err := SetFlags(sessions["STORE"], 1, flags)
		h.Stored(delivered[0], outcome)
		return unavailable(err)
	})
	startStep("APPEND", func() error {
		id, raw := h.New("INBOX", 500)
		_, outcome, err := Append(sessions["APPEND"], "INBOX", raw)
		h.Done(id, outcome)
		return unavailable(err)
	})
	startStep("CREATE", func() error { return unavailable(sessions["CREATE"].Create("never", nil).Wait()) })
	startStep("STATUS", func() error {
		_, err := sessions["STATUS"].Status("INBOX", &imap.StatusOptions{NumMessages: true}).Wait()
		return unavailable(err)
	})
	startStep("LIST", func() error {
		_, err := sessions["LIST"].List("", "*", nil).Collect()
		return unavailable(err)
	})
	startStep("SELECT", func() error {
		_, err := sessions["SELECT"].Select("Drafts", nil).Wait()
		return unavailable(err)
	})
	steps.Wait()
	checkStep("FETCH in the open session", func() error {
		all := imap.SeqSet{}
		all.AddRange(1, 0)
		ms, err := sessions["STORE"].Fetch(all, &imap.FetchOptions{BodySection: []*imap.FetchItemBodySection{{Peek: true}}}).Collect()
		if err == nil && len(ms) != 5 {
			err = fmt.Errorf("%d messages, not 5", len(ms))
		}
		return err
	})
	if err := awaitRefusal(ctx, c, left); err != nil {
		t.Error(err)
	}
	if err := c.Wait(ctx, func() (bool, error) { return sessions["STORE"].State() == imap.ConnStateLogout, nil }); err != nil {
		t.Errorf("the session stays open without a majority: %v", err)
	}
	if err := mirror.run(ctx); err == nil {
		t.Error("mbsync says all is well without a majority")
	}
	if after := mirror.snapshot(t); after != before {
		t.Errorf("mbsync changed the local mail without a majority:\n%s\n---\n%s", before, after)
	}

	for _, n := range c.Nodes[:2] {
		if how == "killed" {
			err = c.Serve(ctx, n)
		} else {
			err = n.Signal(syscall.SIGCONT)
		}
		testkit.NoError(t, err)
	}
	id, raw := h.New("INBOX", 2000)
	if err := c.Wait(ctx, func() (bool, error) {
		o, _ := Deliver(left.SMTP, c.Account.Address, raw)
		h.Done(id, o)
		if o == Answered {
			return true, nil
		}
		id, raw = h.New("INBOX", 2000)
		return false, nil
	}); err != nil {
		t.Fatalf("no delivery is answered with a majority back: %v", err)
	}
	testkit.NoError(t, c.WaitHealthy(ctx, left, 3))
	for _, n := range c.Nodes {
		if err := VerifyAt(ctx, c, n, h, []string{"INBOX"}); err != nil {
			t.Error(err)
		}
	}
	if err := mirror.run(ctx); err != nil {
		t.Errorf("mbsync with a majority back: %v", err)
	}
	if err := c.Compare(ctx, left); err != nil {
		t.Error(err)
	}
}

// isHalted reports whether all threads of a process have obeyed SIGSTOP. On a busy machine they may
// run on for some milliseconds, which is enough to commit a message.
func isHalted(pid int) (bool, error) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	if err != nil {
		return false, err
	}
	for _, path := range threads {
		status, err := os.ReadFile(path)
		if errors.Is(err, os.ErrNotExist) {
			continue // the thread has ended
		}
		if err != nil || !strings.Contains(string(status), "State:\tT") {
			return false, err
		}
	}
	return true, nil
}
