package distance

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
)

// times holds the duration of each action by name.
type times map[string]time.Duration

// trial is one use of an account at one node. All its mailboxes are new.
type trial struct {
	name     string // begins the names of its mailboxes
	account  load.Account
	imaps    string
	farIMAPS string // the address for mbsync
	smtp     string
	mail     corpus.Source
}

// newCorpus returns the same mail for the same name, so that all servers get equal work.
func newCorpus(name string) corpus.Source {
	h := fnv.New64a()
	h.Write([]byte(name)) // never fails
	return corpus.New(corpus.Text, h.Sum64())
}

const timeout = time.Minute

// logIn connects with TLS and logs in. The connection is closed when ctx ends.
func (t trial) logIn(ctx context.Context) (*client.IMAP, error) {
	// The certificate is self-signed, and the server is on loopback.
	d := client.Dialer{Timeout: timeout, Buffer: 64 << 10, TLS: &tls.Config{InsecureSkipVerify: true}}
	c, err := d.IMAP(ctx, t.imaps)
	if err != nil {
		return nil, err
	}
	if err := c.Login(t.account.Address, t.account.Password, false); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (t trial) folderName(i int) string { return fmt.Sprintf("%s-f%d", t.name, i) }

// script runs commands on one connection. After the first error, it does nothing.
type script struct {
	trial
	c     *client.IMAP
	times times
	err   error
}

// runScript logs in, calls steps and returns the times that they recorded.
func (t trial) runScript(ctx context.Context, steps func(*script)) (times, error) {
	c, err := t.logIn(ctx)
	if err != nil {
		return nil, err
	}
	s := &script{trial: t, c: c, times: times{}}
	steps(s)
	if s.err != nil {
		c.Close() // it may be closed already
		return nil, s.err
	}
	return s.times, c.Logout()
}

// runCommands pipelines commands without timing them.
func (s *script) runCommands(commands ...string) (b client.Batch) {
	if s.err == nil {
		b, s.err = s.c.DoAll(commands...)
	}
	return b
}

// timeBatch times n pipelined commands.
func (s *script) timeBatch(action string, n int, command func(i int) string) client.Batch {
	commands := make([]string, n)
	for i := range commands {
		commands[i] = command(i)
	}
	began := time.Now()
	b := s.runCommands(commands...)
	s.times[action] = time.Since(began)
	return b
}

// timeEach records the median time of n calls, one after the other.
func (s *script) timeEach(action string, n int, call func(i int) error) {
	took := make([]time.Duration, n)
	for i := 0; i < n && s.err == nil; i++ {
		began := time.Now()
		s.err = call(i)
		took[i] = time.Since(began)
	}
	slices.Sort(took)
	s.times[action] = took[n/2]
}

func (s *script) failUnless(ok bool, format string, a ...any) {
	if s.err == nil && !ok {
		s.err = fmt.Errorf(format, a...)
	}
}

func (s *script) appendCommand(mailbox string, i int) string {
	m := s.mail.Message(i)
	return fmt.Sprintf("APPEND %s {%d+}\r\n%s", mailbox, len(m), m)
}

// checkMailbox selects a mailbox and checks that it holds n messages of the corpus in
// order, starting with first, and that message i has exactly flags(i).
func (s *script) checkMailbox(mailbox string, first, n int, flags func(i int) []string) {
	s.runCommands("SELECT " + mailbox)
	s.failUnless(s.c.Exists == n, "%s holds %d messages, not %d", mailbox, s.c.Exists, n)
	if n == 0 {
		return
	}
	got := s.runCommands("UID FETCH 1:* (FLAGS BODY.PEEK[])").Fetched
	if s.err == nil {
		if err := compareMessages(got, s.mail, first, n, flags); err != nil {
			s.err = fmt.Errorf("%s: %w", mailbox, err)
		}
	}
}

// compareMessages compares the text after the header, because mbsync and delivery add
// header fields. It ignores \Recent, and the flags altogether if flags is nil.
func compareMessages(got []client.Fetched, mail corpus.Source, first, n int, flags func(i int) []string) error {
	got = slices.DeleteFunc(slices.Clone(got), func(f client.Fetched) bool { return f.Data == nil })
	if len(got) != n {
		return fmt.Errorf("fetched %d messages, not %d", len(got), n)
	}
	for k, f := range got {
		_, want, _ := bytes.Cut(mail.Message(first+k), []byte("\r\n\r\n"))
		if _, text, _ := bytes.Cut(f.Data, []byte("\r\n\r\n")); !bytes.Equal(text, want) {
			return fmt.Errorf("message %d is damaged or out of order", k+1)
		}
		if flags == nil {
			continue
		}
		have := slices.DeleteFunc(slices.Sorted(slices.Values(f.Flags)), func(f string) bool { return f == `\Recent` })
		if want := flags(first + k); !slices.Equal(have, want) {
			return fmt.Errorf("message %d has the flags %v, not %v", k+1, have, want)
		}
	}
	return nil
}

// batches holds the number of commands in each batch. The messages that are moved and
// those that are fetched are separate parts of those that are appended.
type batches struct {
	folders, appends, moves, fetches int
	selected                         bool // APPEND goes to the selected mailbox
}

// timeBatches times pipelined CREATE, APPEND, STORE, FETCH, MOVE and STATUS.
func (t trial) timeBatches(ctx context.Context, n batches) (times, error) {
	return t.runScript(ctx, func(s *script) {
		box := t.name + "-batch"
		s.runCommands("CREATE " + box)
		s.timeBatch("create", n.folders, func(i int) string { return "CREATE " + t.folderName(i) })
		if n.selected {
			s.runCommands("SELECT " + box)
		}
		s.timeBatch("append", n.appends, func(i int) string { return s.appendCommand(box, i) })
		if !n.selected {
			s.runCommands("SELECT " + box)
		}
		// The UIDs of a new mailbox begin at 1. If not, the checks below fail.
		s.timeBatch("store", n.appends, func(i int) string {
			return fmt.Sprintf(`UID STORE %d +FLAGS.SILENT (\Answered)`, i+1)
		})
		if n.fetches > 0 {
			b := s.timeBatch("fetch", n.fetches, func(i int) string {
				return fmt.Sprintf("UID FETCH %d BODY[]", n.moves+i+1)
			})
			err := compareMessages(b.Fetched, t.mail, n.moves, n.fetches, nil)
			s.failUnless(err == nil, "FETCH: %w", err)
		}
		s.timeBatch("move", n.moves, func(i int) string { return fmt.Sprintf("UID MOVE %d %s", i+1, t.folderName(0)) })
		want := map[string]int{}
		for i := range n.folders {
			want[t.folderName(i)] = 0
		}
		want[t.folderName(0)] = n.moves
		got := s.timeBatch("status", n.folders, func(i int) string {
			return "STATUS " + t.folderName(i) + " (MESSAGES UNSEEN)"
		}).Messages
		s.failUnless(maps.Equal(got, want), "STATUS reports %v, not %v", got, want)

		flags := func(i int) []string {
			if i >= n.moves && i < n.moves+n.fetches {
				return []string{`\Answered`, `\Seen`}
			}
			return []string{`\Answered`}
		}
		s.checkMailbox(t.folderName(0), 0, n.moves, flags)
		s.checkMailbox(box, n.moves, n.appends-n.moves, flags)
	})
}

// timeSingles takes the median of n logins, SELECTs, APPENDs, STOREs and deliveries.
func (t trial) timeSingles(ctx context.Context, n int) (times, error) {
	return t.runScript(ctx, func(s *script) {
		box := t.name + "-single"
		timeCommand := func(action string, command func(i int) string) {
			commands := make([]string, n)
			for i := range commands {
				commands[i] = command(i)
			}
			s.timeEach(action, n, func(i int) error {
				_, err := s.c.Do(commands[i])
				return err
			})
		}
		s.timeEach("login", n, func(int) error {
			c, err := t.logIn(ctx)
			if err != nil {
				return err
			}
			return c.Close()
		})
		s.runCommands("CREATE " + box)
		timeCommand("select", func(int) string { return "SELECT " + box })
		timeCommand("append1", func(i int) string { return s.appendCommand(box, i) })
		timeCommand("store1", func(i int) string { return fmt.Sprintf(`UID STORE %d +FLAGS.SILENT (\Flagged)`, i+1) })
		s.checkMailbox(box, 0, n, func(int) []string { return []string{`\Flagged`} })

		countInbox := func() int { return s.runCommands("STATUS INBOX (MESSAGES)").Messages["INBOX"] }
		before := countInbox()
		messages := make([][]byte, n)
		for i := range messages {
			messages[i] = t.mail.Message(n + i)
		}
		s.timeEach("deliver", n, func(i int) error {
			return client.Deliver(t.smtp, false, "bench@example.org", []string{t.account.Address}, messages[i], timeout)[0].Err
		})
		s.runCommands("SELECT INBOX")
		err := compareMessages(s.runCommands(fmt.Sprintf("FETCH %d:* BODY.PEEK[]", before+1)).Fetched, t.mail, n, n, nil)
		s.failUnless(err == nil, "INBOX: %w", err)
	})
}

// measureDeliveries returns the rate of count SMTP deliveries, spread over all nodes and
// accounts of t, whose IMAP addresses must have implicit TLS.
func measureDeliveries(ctx context.Context, t *load.Target, name string, connections, count int) (*load.Result, error) {
	before, err := countInboxes(ctx, t)
	if err != nil {
		return nil, err
	}
	// The first run opens the connections between the nodes and fills their caches.
	var r *load.Result
	warm := count / 10
	for i, n := range []int{warm, count} {
		o := load.Options{Connections: connections, Count: n}
		r, err = load.Deliver(ctx, t, load.DeliverOptions{Options: o, Source: newCorpus(fmt.Sprint(name, i))})
		if err != nil {
			return nil, err
		}
		if r.Failed() > 0 {
			return nil, fmt.Errorf("deliveries failed: %v", r.Errors)
		}
	}
	after, err := countInboxes(ctx, t)
	if err != nil {
		return r, err
	}
	if after-before != warm+count {
		return r, fmt.Errorf("%d of %d messages arrived", after-before, warm+count)
	}
	return r, nil
}

// countInboxes returns the number of messages in the INBOXes of all accounts.
func countInboxes(ctx context.Context, t *load.Target) (sum int, err error) {
	counts := make([]int, len(t.Accounts))
	errs := make([]error, len(t.Accounts))
	slots := make(chan struct{}, 8)
	var wg sync.WaitGroup
	for i, a := range t.Accounts {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			_, errs[i] = trial{account: a, imaps: t.IMAP.Addrs[0]}.runScript(ctx, func(s *script) {
				counts[i], s.err = s.c.CountMessages("INBOX")
			})
		})
	}
	wg.Wait()
	for _, n := range counts {
		sum += n
	}
	return sum, errors.Join(errs...)
}
