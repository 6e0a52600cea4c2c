//go:build e2e

package bucket

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

type fate int

const (
	absent  fate = iota // refused or expunged
	stored              // acknowledged
	unknown             // its delivery or expunge got no answer
)

// ledger records what the clients of one INBOX were told. It is for one goroutine at a time.
type ledger struct {
	account lab.Account
	fates   map[string]fate     // by subject
	sums    map[string][32]byte // of the first read, with the trace headers
	present int                 // messages at the last verify
}

func newLedger(a lab.Account) *ledger {
	return &ledger{account: a, fates: map[string]fate{}, sums: map[string][32]byte{}}
}

// listStored returns the subjects of the acknowledged messages, oldest first.
func (l *ledger) listStored() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(l.fates)), func(name string) bool { return l.fates[name] != stored })
}

// deliver sends a message that is too large for Garage's metadata. Some need several ranges.
func (l *ledger) deliver(n *lab.Node, timeout time.Duration) error {
	name, size := fmt.Sprintf("moose%06d", len(l.fates)), 10_000
	if len(l.fates)%8 == 1 {
		size = 400_000
	}
	a := client.Deliver(n.SMTP, false, "writer@example.org", []string{l.account.Address}, client.Octets(name, size), timeout)[0]
	switch {
	case a.Done:
		l.fates[name] = stored
	case a.Refused:
		l.fates[name] = absent
	default:
		l.fates[name] = unknown
	}
	return a.Err
}

// useInbox calls do in a new session.
func (l *ledger) useInbox(n *lab.Node, timeout time.Duration, do func(*client.IMAP) error) error {
	conn, err := client.DialIMAP(n.IMAP, l.account.Address, l.account.Password, timeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := conn.Select("INBOX", ""); err != nil {
		return err
	}
	return do(conn)
}

func findUID(t *testing.T, conn *client.IMAP, name string) (string, error) {
	uids, err := conn.Search("SUBJECT " + name)
	if err == nil && len(uids) != 1 {
		err = fmt.Errorf("the acknowledged message %s has the UIDs %v", name, uids)
		t.Error(err)
	}
	return client.FormatSet(uids), err
}

func (l *ledger) expunge(t *testing.T, conn *client.IMAP, name string) error {
	uid, err := findUID(t, conn, name)
	if err != nil {
		return err
	}
	l.fates[name] = unknown
	if _, err = conn.Do("UID STORE " + uid + ` +FLAGS (\Deleted)`); err == nil {
		err = conn.Expunge(uid)
	}
	if err == nil {
		l.fates[name] = absent
	}
	return err
}

func isUnavailable(err error) bool {
	e, ok := errors.AsType[*client.ReplyError](err)
	return ok && e.Status == "NO" && e.Code == "UNAVAILABLE"
}

// fetch returns how often each message of a UID set was sent. Wrong bytes fail the test, and so
// does a refusal that is not temporary, because a failed read means only "unavailable" (O8).
func (l *ledger) fetch(t *testing.T, conn *client.IMAP, set string) (map[string]int, error) {
	all, err := conn.Fetch(set, "BODY.PEEK[]", "")
	if client.Refused(err) {
		t.Errorf("FETCH %s is refused for good: %v", set, err)
	}
	got := map[string]int{}
	for _, m := range all {
		if m.Data == nil && m.HasFlags {
			continue
		}
		name, bad := client.Judge(m.Data, true)
		sum := sha256.Sum256(m.Data)
		if first, ok := l.sums[name]; bad != "" || ok && first != sum {
			t.Errorf("UID %d, %q, has other bytes: %s", m.UID, name, bad)
		}
		l.sums[name] = sum
		got[name]++
	}
	return got, err
}

func (l *ledger) read(t *testing.T, conn *client.IMAP, name string) error {
	uid, err := findUID(t, conn, name)
	if err != nil {
		return err
	}
	got, err := l.fetch(t, conn, uid)
	if err == nil && got[name] != 1 {
		t.Errorf("FETCH succeeds without the acknowledged message %s", name)
	}
	return err
}

// verify reads all mail at a node. It returns the errors that may pass, and reports the others.
func (l *ledger) verify(t *testing.T, n *lab.Node) error {
	return l.useInbox(n, patience, func(conn *client.IMAP) error {
		got, err := l.fetch(t, conn, "1:*")
		if err != nil {
			return err
		}
		for name, f := range l.fates {
			if got[name] > 1 || f == stored && got[name] == 0 || f == absent && got[name] > 0 {
				t.Errorf("%s has %s %d times; acknowledged and not expunged: %v", n.Name, name, got[name], f == stored)
			}
		}
		l.present = len(got)
		return nil
	})
}

// verifyList lists the acknowledged mail as clients do. That needs no store (O12), so it reports
// the refusal that an outage causes. It returns the other errors, which may pass.
func (l *ledger) verifyList(t *testing.T, conn *client.IMAP) error {
	for _, section := range []string{"HEADER", "HEADER.FIELDS (Subject Chat-Version)"} {
		all, err := conn.Fetch("1:*", "BODY.PEEK["+section+"] BODYSTRUCTURE PREVIEW", "")
		if isUnavailable(err) && strings.Contains(err.Error(), "Older mail") {
			t.Errorf("a list with %s needs the store: %v", section, err)
		}
		if err != nil {
			return err
		}
		listed := map[string]bool{}
		for _, m := range all {
			listed[client.Header(m.Data, "Subject")] = true
		}
		for _, name := range l.listStored() {
			if !listed[name] {
				t.Errorf("a list with %s lacks %s", section, name)
			}
		}
	}
	return nil
}

// deliverMail adds n acknowledged messages.
func (c *cluster) deliverMail(l *ledger, n int) {
	c.t.Helper()
	c.await(fmt.Sprint(n, " deliveries"), func() error {
		for nodes := c.listServing(); n > 0; n-- {
			if err := l.deliver(nodes[n%len(nodes)], patience); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *cluster) expungeMail(names ...string) {
	c.t.Helper()
	testkit.NoError(c.t, c.mail.useInbox(c.listServing()[0], patience, func(conn *client.IMAP) (err error) {
		for _, name := range names {
			err = errors.Join(err, c.mail.expunge(c.t, conn, name))
		}
		return err
	}))
}

// startLoad delivers, reads and expunges at random nodes until stop is called.
func (c *cluster) startLoad() (stop func()) {
	const timeout = 10 * time.Second // then another node gets its turn
	ctx, cancel := context.WithCancel(c.ctx)
	var wg sync.WaitGroup
	var steps, failed atomic.Int64
	l := c.mail
	wg.Go(func() {
		for tick := time.Tick(500 * time.Millisecond); ctx.Err() == nil; <-tick {
			nodes := c.listServing()
			err := l.deliver(nodes[rand.N(len(nodes))], timeout)
			if names := l.listStored(); len(names) > 0 {
				err = errors.Join(err, l.useInbox(nodes[rand.N(len(nodes))], timeout, func(conn *client.IMAP) error {
					err := l.read(c.t, conn, names[rand.N(len(names))])
					if (err == nil || client.Usable(err)) && rand.N(100) < len(names) {
						err = errors.Join(err, l.expunge(c.t, conn, names[rand.N(len(names))]))
					}
					return err
				}))
			}
			if steps.Add(1); err != nil {
				failed.Add(1)
			}
		}
	})
	stop = sync.OnceFunc(func() {
		cancel()
		wg.Wait()
		c.t.Logf("%d steps of load, %d with an error; %d messages remain", steps.Load(), failed.Load(), len(l.listStored()))
	})
	c.t.Cleanup(stop)
	return stop
}
