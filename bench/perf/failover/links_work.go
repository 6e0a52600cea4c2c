package failover

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/faults/sick"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
)

const (
	uploads     = 2
	uploadSize  = 29_230_000 // bytes of an attachment that makes a message of 40 MB
	storedSize  = 1_000_000  // bytes of the other attachments
	connections = 8          // that download, or fill the store
)

// bulkWork is work that can fill a link. run returns the bytes that had to cross the busiest link.
type bulkWork struct {
	name string
	run  func(t *linkTrial, ctx context.Context, leader *lab.Node) (useful int64, err error)
}

// bulkWorks run in this order. The uploads add to the store, and the join changes the cluster.
var bulkWorks = []bulkWork{
	{"uploads", (*linkTrial).uploadMessages},
	{"download", (*linkTrial).downloadMessages},
	{"backup", (*linkTrial).pullBackup},
	{"join", (*linkTrial).joinNode},
}

// makeAttachment returns a message that no server can store in less than size bytes.
func makeAttachment(size int) []byte {
	content := make([]byte, size)
	rand.Read(content) // never fails
	raw := make([]byte, 0, size*3/2)
	raw = fmt.Appendf(raw, "From: %s\r\nSubject: bulk\r\nMIME-Version: 1.0\r\n", sender)
	raw = append(raw, "Content-Type: application/octet-stream\r\nContent-Transfer-Encoding: base64\r\n\r\n"...)
	for line := range slices.Chunk(content, 57) {
		raw = base64.StdEncoding.AppendEncode(raw, line)
		raw = append(raw, "\r\n"...)
	}
	return raw
}

// runSessions calls work in several sessions of the bulk user at once, with INBOX open.
func (t *linkTrial) runSessions(ctx context.Context, n *lab.Node, count int, work func(*client.IMAP) error) error {
	dialer := client.Dialer{Timeout: time.Hour, TLS: sick.PatientDialer.TLS}
	var sessions errgroup.Group
	for range count {
		sessions.Go(func() error {
			c, err := dialer.IMAP(ctx, n.IMAPS)
			if err != nil {
				return err
			}
			defer c.Close()
			if err := c.Login(t.Accounts[bulkUser].Address, t.Accounts[bulkUser].Password, false); err != nil {
				return err
			}
			if _, err := c.Do("EXAMINE INBOX"); err != nil {
				return err
			}
			return work(c)
		})
	}
	return sessions.Wait()
}

// fillStore stores so much that a copy of all mail takes the wanted time at the full rate.
func (t *linkTrial) fillStore(ctx context.Context) error {
	var size int64
	if slices.Contains(t.o.Works, "backup") || slices.Contains(t.o.Works, "join") {
		size = int64(t.o.Duration.Seconds() * float64(t.capacity.Rate))
	}
	if slices.Contains(t.o.Works, "uploads") {
		size -= uploads * uploadSize
	}
	each := max(1, size/storedSize/connections)
	t.filled = each * connections
	return t.runSessions(ctx, t.Nodes[0], connections, func(c *client.IMAP) error {
		for range each {
			if _, _, err := c.Append("INBOX", nil, makeAttachment(storedSize)); err != nil {
				return err
			}
		}
		return nil
	})
}

// uploadMessages appends the large messages at once, and waits until every node serves them. Each
// must enter the leader's link once, and leave it once for each other node.
func (t *linkTrial) uploadMessages(ctx context.Context, leader *lab.Node) (int64, error) {
	var useful atomic.Int64
	err := t.runSessions(ctx, leader, uploads, func(c *client.IMAP) error {
		raw := makeAttachment(uploadSize)
		_, uid, err := c.Append("INBOX", nil, raw)
		if err != nil {
			return err
		}
		useful.Add(int64(len(raw)))
		for _, n := range t.listOthers(leader) {
			if err := t.awaitLastByte(ctx, n, uid, len(raw)); err != nil {
				return err
			}
			useful.Add(uploadSize)
		}
		return nil
	})
	return useful.Load(), err
}

// awaitLastByte waits until a node serves the end of a message.
func (t *linkTrial) awaitLastByte(ctx context.Context, n *lab.Node, uid uint32, size int) (err error) {
	waitErr := t.waitFor(ctx, n.Name+" has the message", func() bool {
		err = t.runSessions(ctx, n, 1, func(c *client.IMAP) error {
			_, err := c.Do(fmt.Sprintf("UID FETCH %d BODY.PEEK[]<%d.1>", uid, size-1))
			return err
		})
		return err == nil
	})
	return errors.Join(waitErr, err)
}

func (t *linkTrial) downloadMessages(ctx context.Context, leader *lab.Node) (int64, error) {
	var useful atomic.Int64
	end := time.Now().Add(t.o.Duration)
	err := t.runSessions(ctx, leader, connections, func(c *client.IMAP) error {
		c.Skim = true
		for time.Now().Before(end) {
			r, err := c.Do("FETCH 1 BODY.PEEK[]")
			if err != nil {
				return err
			}
			useful.Add(r.Literal)
		}
		return nil
	})
	return useful.Load(), err
}

// measureStore returns the bytes of all attachments. It asks a node, because an upload may have failed.
func (t *linkTrial) measureStore(ctx context.Context, n *lab.Node) (size int64, err error) {
	err = t.runSessions(ctx, n, 1, func(c *client.IMAP) error {
		uploaded := int64(c.Exists) - t.filled
		size = t.filled*storedSize + uploaded*uploadSize
		return nil
	})
	return size, err
}

func (t *linkTrial) pullBackup(ctx context.Context, _ *lab.Node) (int64, error) {
	return t.stored, t.PullBackup(ctx, t.backup)
}

// joinNode adds a fourth node, and waits until it holds all mail.
func (t *linkTrial) joinNode(ctx context.Context, leader *lab.Node) (int64, error) {
	n, err := t.Make(ctx, "node4", nil)
	if err != nil {
		return 0, err
	}
	for _, other := range t.Nodes {
		t.setDistance(n.Host, other.Host, slices.Max(t.o.RTT))
	}
	t.Nodes = append(t.Nodes, n)
	if err := t.limitLink(n.Host); err != nil {
		return 0, err
	}
	if err := t.Join(ctx, n, leader); err != nil {
		return 0, err
	}
	return t.stored, t.WaitHealthy(ctx, n, len(t.Nodes))
}
