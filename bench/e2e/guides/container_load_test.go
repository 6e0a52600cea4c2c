//go:build e2e && linux

package guides

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"maps"
	random "math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/bench/lab/client"
)

var (
	loadAccounts = flag.Int("container.accounts", 6, "accounts of TestContainerMemory, each with five connections at once")
	loadRounds   = flag.Int("container.rounds", 1, "rounds of uploads, searches and downloads in TestContainerMemory")
)

const (
	// largeSize is just below the default of limits.message_size.
	largeSize = 49 << 20
	// needle is a word at the beginning of every message's text.
	needle = "haystack"
	// answerTimeout is the longest wait for an answer. Three nodes share the cores of a busy machine.
	answerTimeout = 5 * time.Minute
)

// largeLoad is clients that upload, search and download messages of up to largeSize at all nodes.
type largeLoad struct {
	nodes    []*limitedNode
	accounts []string
	// contents are the messages without their Subject fields.
	contents [][]byte
	dialer   client.Dialer
	uploads  atomic.Int64 // those that have begun

	mu       sync.Mutex
	accepted map[string][]string // the subjects of each account's acknowledged messages
	outcomes map[string]int      // by operation and result
}

func newLargeLoad(t *testing.T, nodes []*limitedNode) *largeLoad {
	l := &largeLoad{
		nodes:    nodes,
		dialer:   client.Dialer{Timeout: answerTimeout, TLS: &tls.Config{InsecureSkipVerify: true}},
		accepted: map[string][]string{},
		outcomes: map[string]int{},
	}
	for i := range *loadAccounts {
		l.accounts = append(l.accounts, fmt.Sprintf("user%d@altmail.example", i))
	}
	text := append([]byte(needle+"\r\n"), client.Octets(t.Name(), largeSize)...)
	encoded := encodeLines(text[:largeSize/4*3/78*76])
	const inBase64 = "Content-Transfer-Encoding: base64\r\n\r\n"
	l.contents = [][]byte{
		slices.Concat([]byte("\r\n"), text),
		slices.Concat([]byte("Content-Type: text/html; charset=iso-8859-1\r\n"+inBase64), encoded),
		slices.Concat([]byte("Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n\r\n"+needle+
			"\r\n--b\r\nContent-Type: application/zip\r\n"+inBase64), encoded, []byte("--b--\r\n")),
		// Smaller messages fill what the largest leave of a budget.
		slices.Concat([]byte("\r\n"), text[:largeSize/4], []byte("\r\n")),
	}
	return l
}

// encodeLines returns data in base64, in lines of 76 characters.
func encodeLines(data []byte) (lines []byte) {
	for chunk := range slices.Chunk(data, 57) {
		lines = append(base64.StdEncoding.AppendEncode(lines, chunk), "\r\n"...)
	}
	return lines
}

// run returns an error if a client gets no answer, a permanent error or a wrong result, or if an
// acknowledged message is missing. The first uploads must all succeed in the end, and leave mail that no
// search has indexed yet.
func (l *largeLoad) run(ctx context.Context) error {
	if err := l.runClients(ctx, l.insist(l.uploadFirst)); err != nil {
		return err
	}
	for range *loadRounds {
		if err := l.runClients(ctx, l.appendMessage, l.submitMessage, l.deliverMessage, l.searchBodies, l.fetchNewest); err != nil {
			return err
		}
	}
	return l.runClients(ctx, l.insist(l.checkAccepted))
}

// operation is what one client does for an account at a node.
type operation func(ctx context.Context, n *limitedNode, address string) error

// runClients runs each operation for each account, all at once. It accepts temporary errors.
func (l *largeLoad) runClients(ctx context.Context, operations ...operation) error {
	clients, ctx := errgroup.WithContext(ctx)
	for i, address := range l.accounts {
		for j, operate := range operations {
			n := l.nodes[(i+j)%len(l.nodes)]
			clients.Go(func() error {
				if err := operate(ctx, n, address); err != nil && !isDeferral(err) {
					return fmt.Errorf("%s at %s: %w", address, n.name, err)
				}
				return nil
			})
		}
	}
	return clients.Wait()
}

// isDeferral reports whether the node has answered that the client should try again.
func isDeferral(err error) bool {
	reply, ok := errors.AsType[*client.ReplyError](err)
	return ok && (client.IsTemporary(err) || strings.HasPrefix(reply.Status, "4") || strings.HasSuffix(reply.Text, "try again later"))
}

// insist returns an operation that is repeated until it is not deferred. It backs off as real clients
// do, because a small node takes one of the largest messages only while it receives few others.
func (l *largeLoad) insist(operate operation) operation {
	return func(ctx context.Context, n *limitedNode, address string) error {
		end := time.Now().Add(2 * answerTimeout)
		for pause := time.Second; ; pause = min(2*pause, 20*time.Second) {
			err := operate(ctx, n, address)
			if !isDeferral(err) {
				return err
			}
			if time.Now().After(end) {
				return fmt.Errorf("%w: still deferred: %v", os.ErrDeadlineExceeded, err)
			}
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-time.After(random.N(pause)):
			}
		}
	}
}

// count counts the result of an operation, and returns its error.
func (l *largeLoad) count(name string, err error) error {
	result := "done"
	if err != nil {
		result = err.Error()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outcomes[name+": "+result]++
	return err
}

// describe returns a line for each result, with its count.
func (l *largeLoad) describe() (lines string) {
	for _, outcome := range slices.Sorted(maps.Keys(l.outcomes)) {
		lines += fmt.Sprintf("\n%5d %s", l.outcomes[outcome], outcome)
	}
	return lines
}

// upload passes a new message to send, and records it if it is acknowledged. The first character of
// its subject is the index of its content.
func (l *largeLoad) upload(name, address string, send func(header, content []byte) error) error {
	kind := int(l.uploads.Add(1)) % len(l.contents)
	subject := strconv.Itoa(kind) + rand.Text()
	err := send([]byte("From: "+address+"\r\nSubject: "+subject+"\r\n"), l.contents[kind])
	if err == nil {
		l.mu.Lock()
		l.accepted[address] = append(l.accepted[address], subject)
		l.mu.Unlock()
	}
	return l.count(name, err)
}

func (l *largeLoad) listAccepted(address string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.accepted[address])
}

// useInbox calls use with a new connection that has selected an account's INBOX.
func (l *largeLoad) useInbox(ctx context.Context, n *limitedNode, address string, use func(*client.IMAP) error) error {
	c, err := l.dialer.IMAP(ctx, n.imaps)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Login(address, password, false); err != nil {
		return err
	}
	if _, err := c.Select("INBOX", ""); err != nil {
		return err
	}
	return use(c)
}

// uploadFirst uploads a message in one of the three ways, so that each node gets different ones.
func (l *largeLoad) uploadFirst(ctx context.Context, n *limitedNode, address string) error {
	ways := []operation{l.appendMessage, l.submitMessage, l.deliverMessage}
	i := slices.Index(l.accounts, address)
	return ways[(i+i/len(l.nodes))%len(ways)](ctx, n, address)
}

func (l *largeLoad) appendMessage(ctx context.Context, n *limitedNode, address string) error {
	return l.upload("APPEND", address, func(header, content []byte) error {
		return l.useInbox(ctx, n, address, func(c *client.IMAP) error {
			_, _, err := c.Append("INBOX", nil, header, content)
			return err
		})
	})
}

func (l *largeLoad) submitMessage(ctx context.Context, n *limitedNode, address string) error {
	return l.upload("submission", address, func(header, content []byte) error {
		return l.dialer.Submit(ctx, n.submissions, client.Sender{Address: address, Password: password}, address, slices.Concat(header, content))
	})
}

func (l *largeLoad) deliverMessage(ctx context.Context, n *limitedNode, address string) error {
	return l.upload("delivery", address, func(header, content []byte) error {
		c, err := client.Dialer{Timeout: answerTimeout}.SMTP(ctx, n.smtp, "client.example.org", false)
		if err != nil {
			return err
		}
		defer c.Quit()
		_, err = c.Send(client.Mail{From: contact, To: address, Parts: [3][]byte{header, content}, Size: len(header) + len(content)})
		return err
	})
}

// searchBodies searches for a word that every message has, and for one that none has.
func (l *largeLoad) searchBodies(ctx context.Context, n *limitedNode, address string) error {
	want := len(l.listAccepted(address))
	return l.count("SEARCH", l.useInbox(ctx, n, address, func(c *client.IMAP) error {
		found, err := c.Search("BODY " + needle + " NOT TEXT " + rand.Text())
		if err == nil && len(found) < want {
			return fmt.Errorf("the search has found %d of %d messages", len(found), want)
		}
		return err
	}))
}

func (l *largeLoad) fetchNewest(ctx context.Context, n *limitedNode, address string) error {
	return l.count("FETCH", l.useInbox(ctx, n, address, func(c *client.IMAP) error {
		if _, err := c.Do("UID FETCH * (BODYSTRUCTURE BINARY.SIZE[1] PREVIEW)"); err != nil {
			return err
		}
		_, err := l.fetchMessage(c, "*")
		return err
	}))
}

// fetchMessage downloads a message, compares it with the one that was sent, and returns its subject.
func (l *largeLoad) fetchMessage(c *client.IMAP, uid string) (string, error) {
	fetched, err := c.Fetch(uid, "BODY.PEEK[]", "")
	if err != nil {
		return "", err
	}
	for _, f := range fetched {
		subject := client.Header(f.Data, "Subject")
		if subject != "" && bytes.HasSuffix(f.Data, l.contents[subject[0]-'0']) {
			return subject, nil
		}
	}
	return "", fmt.Errorf("the message %s is missing or has changed", uid)
}

// checkAccepted returns an error unless an account has all its acknowledged messages.
func (l *largeLoad) checkAccepted(ctx context.Context, n *limitedNode, address string) error {
	missing := l.listAccepted(address)
	return l.count("final check", l.useInbox(ctx, n, address, func(c *client.IMAP) error {
		uids, err := c.Search("ALL")
		if err != nil {
			return err
		}
		for _, uid := range uids {
			subject, err := l.fetchMessage(c, fmt.Sprint(uid))
			if err != nil {
				return err
			}
			missing = slices.DeleteFunc(missing, func(s string) bool { return s == subject })
		}
		if len(missing) > 0 {
			return fmt.Errorf("acknowledged messages are missing: %q", missing)
		}
		return nil
	}))
}
