package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
)

// hostileUser is an account that sends the most expensive commands it can. The
// rules do not check its mail.
type hostileUser struct {
	lab.Account
	sent atomic.Int64 // attacks
}

// attack is a series of commands on one mailbox.
type attack struct {
	name, mailbox string
	commands      []string // SCRATCH stands for a mailbox of the session's own
	unread        bool     // the client does not read the last response
	pipelined     bool     // the client sends all commands at once
}

var attacks = []attack{
	{name: "search", mailbox: "INBOX", commands: []string{"SEARCH" + numbered(2400, " NOT BODY x%d")}},
	{name: "copy", mailbox: "INBOX", commands: []string{"DELETE SCRATCH", "CREATE SCRATCH", "UID COPY 1:10000 SCRATCH"}},
	{name: "store", mailbox: "INBOX", commands: []string{`STORE 1:* +FLAGS (\Seen)`, `STORE 1:* -FLAGS (\Seen)`}},
	{name: "flood", mailbox: "Drafts", commands: strings.Split(strings.Repeat(`STORE 1 FLAGS (\Seen);STORE 1 FLAGS ();`, 100)+"NOOP", ";")},
	{name: "pipeline", mailbox: "Drafts", pipelined: true, commands: slices.Repeat([]string{`UID STORE 1 FLAGS.SILENT (\Seen)`, `UID STORE 1 FLAGS.SILENT ()`}, 1000)},
	{name: "fetch", mailbox: "INBOX", commands: []string{"FETCH 1:* (ENVELOPE PREVIEW BINARY.PEEK[1])"}},
	{name: "sort", mailbox: "INBOX", commands: []string{"SORT (SUBJECT FROM) UTF-8 ALL", "THREAD REFERENCES UTF-8 ALL"}},
	{name: "header", mailbox: "Drafts", commands: []string{"FETCH 1 (BODYSTRUCTURE" + numbered(199, " BODY.PEEK[1.HEADER.FIELDS (TO X%d)]") + ")"}, unread: true},
}

func numbered(n int, format string) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

// newHostileUser fills an account with a header bomb and at least n messages. It
// retries until ctx ends.
func newHostileUser(ctx context.Context, c *lab.Cluster, a lab.Account, n uint32) (*hostileUser, error) {
	h := &hostileUser{Account: a}
	var last error
	err := c.Wait(ctx, func() (bool, error) {
		last = h.fillMailbox(c.Nodes[0], n)
		return last == nil, nil
	})
	if err != nil {
		return nil, fmt.Errorf("fill the hostile account: %w", errors.Join(err, last))
	}
	return h, nil
}

func (h *hostileUser) fillMailbox(at *lab.Node, n uint32) error {
	c, err := client.DialIMAP(at.IMAP, h.Address, h.Password, time.Minute)
	if err != nil {
		return err
	}
	defer c.Close()
	for box, raw := range map[string]string{
		"Drafts": "Content-Type: message/rfc822\r\n\r\nTo:" + numbered(10_000, " a%d@example.org,\r\n") + "\r\nx\r\n",
		"INBOX":  "From: a@example.org\r\nSubject: filler\r\n\r\n" + numbered(200, "line %d of the text\r\n"),
	} {
		if _, _, err := c.Append(box, nil, []byte(raw)); err != nil {
			return err
		}
	}
	for {
		box, err := c.Select("INBOX", "")
		if err != nil || box.Exists >= n {
			return err
		}
		if _, err := c.Do(fmt.Sprintf("COPY 1:%d INBOX", min(box.Exists, n-box.Exists))); err != nil {
			return err
		}
	}
}

// run plays attacks at random in the given number of sessions per node until ctx ends.
func (h *hostileUser) run(ctx context.Context, nodes []*lab.Node, sessions int, from []attack, seed uint64) {
	var wg sync.WaitGroup
	for i := range sessions * len(nodes) {
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() {
			for ctx.Err() == nil {
				// Searches and unread responses would keep a session forever.
				try, cancel := context.WithTimeout(ctx, randomDuration(rng, 5*time.Second, 15*time.Second))
				if h.repeatAttack(try, nodes[i%len(nodes)], fmt.Sprint("Scratch", i), from[rng.IntN(len(from))]) != nil {
					waitInRound(try, 200*time.Millisecond) // the node may be down
				}
				cancel()
			}
		})
	}
	wg.Wait()
}

// repeatAttack repeats one attack until ctx ends. A NO does not stop it.
func (h *hostileUser) repeatAttack(ctx context.Context, at *lab.Node, scratch string, a attack) error {
	c, err := client.Dialer{Timeout: time.Minute, Buffer: 64 << 10}.IMAP(ctx, at.IMAP)
	if err != nil {
		return err
	}
	defer c.Close()
	c.Skim = true
	if err := c.Login(h.Address, h.Password, false); err != nil {
		return err
	}
	if _, err := c.Do("SELECT " + a.mailbox); err != nil {
		return err
	}
	for {
		h.sent.Add(1)
		if a.pipelined {
			if _, err := c.DoAll(a.commands...); err != nil {
				return err
			}
			continue
		}
		for i, command := range a.commands {
			command = strings.ReplaceAll(command, "SCRATCH", scratch)
			if a.unread && i == len(a.commands)-1 {
				if err := c.Send(command); err != nil {
					return err
				}
				<-ctx.Done()
				return ctx.Err()
			}
			_, err := c.Do(command)
			if reply, ok := errors.AsType[*client.ReplyError](err); err != nil && (!ok || reply.Status != "NO") {
				return err
			}
		}
	}
}

// prepareKinds creates the accounts that the chosen kinds need.
func (f *field) prepareKinds(ctx context.Context, chosen []kind) error {
	for _, k := range chosen {
		if k.prepare == nil {
			continue
		}
		if err := k.prepare(f, ctx); err != nil {
			return fmt.Errorf("prepare %s: %w", k.name, err)
		}
	}
	return nil
}

// addHostileUser prepares the account of the fault kind hostileuser.
func (f *field) addHostileUser(ctx context.Context) (err error) {
	a := lab.Account{Address: "hostile@altmail.example", Password: "password-of-the-hostile-user"}
	if err := f.c.AddAccount(ctx, f.c.Nodes[0], a); err != nil {
		return err
	}
	f.hostile, err = newHostileUser(ctx, f.c, a, 1200)
	return err
}

// playHostileUser attacks every node. No node counts as faulty meanwhile.
func playHostileUser(ctx context.Context, f *field, rng *rand.Rand) error {
	over := f.rec.recordFault("hostile user on all nodes")
	defer over()
	ctx, cancel := context.WithTimeout(ctx, randomDuration(rng, 3*time.Second, 10*time.Second))
	defer cancel()
	f.hostile.run(ctx, f.c.Nodes, 4, attacks, rng.Uint64())
	f.rec.logLine("the hostile user has sent %d attacks so far", f.hostile.sent.Load())
	return nil
}
