package demo

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"
	"github.com/emersion/go-smtp"

	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// story implements demo --check: it runs the steps that the demo suggests to its user.
// Each step prints one line about its result.
type story struct {
	d      *Cluster
	victim *Node // leads the account's group at first, then killed
	reader *Node // another one
	writer *Node // a third
}

// Check runs the self-test on a started cluster of at least three nodes, and reports each
// step to w.
func (d *Cluster) Check(w io.Writer) error {
	s := &story{d: d}
	steps := []struct {
		description string
		do          func(context.Context) error
	}{
		{"one node leads the account's group; it will be killed", s.chooseNodes},
		{"delivered at that node: answered 250 only when a majority has it on disk", s.deliver},
		{"killed it (kill -9)", s.killLeader},
		{"another node answers mail again and gives the message back byte for byte", s.readFromSurvivor},
		{"flagged it and appended a second message there, with a node missing", s.changeMailbox},
		{"a third node shows both at once", s.checkThirdNode},
		{"started the killed node again; it has caught up", s.restart},
		{"the restarted node itself gives both messages and the flag back", s.checkRestartedNode},
		{"every replica of every group has the same digest at one index", s.compareDigests},
		{"every node's stores are consistent", s.checkStores},
	}
	for i, st := range steps {
		ctx, cancel := context.WithTimeout(d.Context, 60*time.Second)
		start := time.Now()
		err := st.do(ctx)
		cancel()
		if err != nil {
			return fmt.Errorf("step %d (%s): %w", i+1, st.description, err)
		}
		fmt.Fprintf(w, "%2d. %s (%s)\n", i+1, st.description, time.Since(start).Round(time.Millisecond))
	}
	fmt.Fprintln(w, "all checks passed")
	return nil
}

const (
	storyOne = "From: you@example.org\r\nTo: demo@altmail.example\r\nSubject: first\r\n" +
		"Message-ID: <first@example.org>\r\nDate: Mon, 23 Nov 2026 20:00:00 +0100\r\n\r\nSurvives a kill. Överlever.\r\n"
	storyTwo = "From: you@example.org\r\nSubject: second\r\nMessage-ID: <second@example.org>\r\n" +
		"Date: Mon, 23 Nov 2026 20:00:01 +0100\r\n\r\nAppended while a node was missing.\r\n"
)

func (s *story) chooseNodes(ctx context.Context) error {
	a, err := adminclient.Dial(s.d.Info.Nodes[0].Socket)
	if err != nil {
		return err
	}
	acct, err := a.ShowAccount(ctx, &adminpb.ShowAccountRequest{Address: s.d.Info.Account.Address})
	if err != nil {
		return err
	}
	st, err := a.ClusterStatus(ctx, &adminpb.ClusterStatusRequest{})
	if err != nil {
		return err
	}
	names := map[string]string{}
	for _, n := range st.Nodes {
		names[n.Id] = n.Name
	}
	var leader string
	for _, g := range st.Groups {
		if g.Group == acct.Group {
			leader = names[g.Leader]
		}
	}
	for _, n := range s.d.Info.Nodes {
		switch {
		case n.Name == leader:
			s.victim = n
		case s.reader == nil:
			s.reader = n
		default:
			s.writer = n
		}
	}
	if s.victim == nil || s.reader == nil || s.writer == nil {
		return fmt.Errorf("group %d has no leader among the nodes", acct.Group)
	}
	return nil
}

func (s *story) deliver(context.Context) error {
	c, err := smtp.Dial(s.victim.SMTP)
	if err != nil {
		return err
	}
	defer c.Close()
	to := []string{s.d.Info.Account.Address}
	if err := c.SendMail("you@example.org", to, bytes.NewReader([]byte(storyOne))); err != nil {
		return err
	}
	return c.Quit()
}

func (s *story) killLeader(ctx context.Context) error {
	if err := syscall.Kill(s.victim.PID, syscall.SIGKILL); err != nil {
		return err
	}
	select {
	case <-s.d.Done(s.victim):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// selectInbox logs in at a node and selects INBOX, retrying while no majority is
// available.
func (s *story) selectInbox(ctx context.Context, n *Node) (*imapclient.Client, *imap.SelectData, error) {
	for {
		c, sel, err := s.openInbox(n)
		if err == nil {
			return c, sel, nil
		}
		select {
		case <-ctx.Done():
			return nil, nil, fmt.Errorf("%s: %w", n.Name, errors.Join(ctx.Err(), err))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (s *story) openInbox(n *Node) (*imapclient.Client, *imap.SelectData, error) {
	// The demo's certificate is self-signed and the connection is loopback.
	c, err := imapclient.DialTLS(n.IMAPS, &imapclient.Options{TLSConfig: &tls.Config{InsecureSkipVerify: true}})
	if err != nil {
		return nil, nil, err
	}
	if err := c.Login(s.d.Info.Account.Address, s.d.Info.Account.Password).Wait(); err != nil {
		return nil, nil, errors.Join(err, c.Close())
	}
	sel, err := c.Select("INBOX", nil).Wait()
	if err != nil {
		return nil, nil, errors.Join(err, c.Close())
	}
	return c, sel, nil
}

// fetchMessages fetches the bodies and flags of INBOX in UID order.
func fetchMessages(c *imapclient.Client) ([]*imapclient.FetchMessageBuffer, error) {
	all := imap.SeqSet{}
	all.AddRange(1, 0)
	return c.Fetch(all, &imap.FetchOptions{
		UID:         true,
		Flags:       true,
		BodySection: []*imap.FetchItemBodySection{{Peek: true}},
	}).Collect()
}

func (s *story) readFromSurvivor(ctx context.Context) error {
	c, _, err := s.selectInbox(ctx, s.reader)
	if err != nil {
		return err
	}
	defer c.Close()
	ms, err := fetchMessages(c)
	if err != nil {
		return err
	}
	return compareMessages(ms, []string{storyOne}, nil)
}

// compareMessages compares messages with those sent. A delivered message has additional trace
// headers in front.
func compareMessages(ms []*imapclient.FetchMessageBuffer, want []string, flagged []bool) error {
	if len(ms) != len(want) {
		return fmt.Errorf("%d messages, not %d", len(ms), len(want))
	}
	for i, m := range ms {
		if len(m.BodySection) != 1 || !bytes.HasSuffix(m.BodySection[0].Bytes, []byte(want[i])) {
			return fmt.Errorf("message %d differs from what was sent", i+1)
		}
		if flagged != nil {
			has := slices.Contains(m.Flags, imap.FlagFlagged)
			if has != flagged[i] {
				return fmt.Errorf("message %d: \\Flagged is %v", i+1, has)
			}
		}
		if i > 0 && m.UID <= ms[i-1].UID {
			return fmt.Errorf("UIDs do not ascend")
		}
	}
	return nil
}

func (s *story) changeMailbox(ctx context.Context) error {
	c, _, err := s.selectInbox(ctx, s.reader)
	if err != nil {
		return err
	}
	defer c.Close()
	err = c.Store(imap.SeqSetNum(1), &imap.StoreFlags{
		Op:    imap.StoreFlagsAdd,
		Flags: []imap.Flag{imap.FlagFlagged},
	}, nil).Close()
	if err != nil {
		return err
	}
	app := c.Append("INBOX", int64(len(storyTwo)), nil)
	if _, err := io.WriteString(app, storyTwo); err != nil {
		return err
	}
	if err := app.Close(); err != nil {
		return err
	}
	_, err = app.Wait()
	return err
}

func (s *story) checkMailboxAt(ctx context.Context, n *Node) error {
	c, _, err := s.selectInbox(ctx, n)
	if err != nil {
		return err
	}
	defer c.Close()
	ms, err := fetchMessages(c)
	if err != nil {
		return err
	}
	return compareMessages(ms, []string{storyOne, storyTwo}, []bool{true, false})
}

func (s *story) checkThirdNode(ctx context.Context) error { return s.checkMailboxAt(ctx, s.writer) }

func (s *story) restart(context.Context) error {
	if err := s.d.Serve(s.victim); err != nil {
		return err
	}
	return s.d.WaitHealthy(len(s.d.Info.Nodes), 50*time.Second)
}

func (s *story) checkRestartedNode(ctx context.Context) error { return s.checkMailboxAt(ctx, s.victim) }

func (s *story) compareDigests(ctx context.Context) error {
	a, err := adminclient.Dial(s.reader.Socket)
	if err != nil {
		return err
	}
	r, err := a.CompareReplicas(ctx, &adminpb.CompareReplicasRequest{})
	if err != nil {
		return err
	}
	if !r.Equal {
		return fmt.Errorf("the replicas differ: %v", r.Groups)
	}
	return nil
}

func (s *story) checkStores(ctx context.Context) error {
	for _, n := range s.d.Info.Nodes {
		a, err := adminclient.Dial(n.Socket)
		if err != nil {
			return err
		}
		r, err := a.Check(ctx, &adminpb.CheckRequest{Bodies: true})
		if err != nil {
			return err
		}
		if len(r.Problems) > 0 {
			return fmt.Errorf("%s: %v", n.Name, r.Problems)
		}
		if r.Messages != 2 {
			return fmt.Errorf("%s holds %d messages, not 2", n.Name, r.Messages)
		}
	}
	return nil
}
