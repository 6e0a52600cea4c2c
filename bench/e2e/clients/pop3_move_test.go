//go:build e2e

package clients

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	labclient "altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
)

// TestPOP3Move moves accounts from Dovecot while their POP3 clients leave mail on the
// server. No client may fetch a message twice or miss one.
func TestPOP3Move(t *testing.T) {
	need(t, "fetchmail", "getmail", "mpop", "mutt", "tmux", "curl", "python3", "/usr/lib/dovecot/pop3")
	h := open(t, nil)
	t.Run("from", func(t *testing.T) {
		t.Run("Maildir", func(t *testing.T) {
			t.Parallel()
			moveMaildir(newMove(t, h, 0, "%08Xu%08Xv"))
		})
		t.Run("IMAP", func(t *testing.T) {
			t.Parallel()
			moveByIMAP(newMove(t, h, 1, "UID%u-%v"))
		})
	})
	h.settle(t)
}

// moveMaildir needs no login to keep Dovecot's default UIDLs and those in dovecot-uidlist.
func moveMaildir(m *move) {
	m.storeUIDLs()
	m.pollAll("at Dovecot")
	m.deliverToDovecot()
	m.importMail(0, "--maildir", m.maildirPath)
	m.deliverToDovecot()
	m.importMail(0, "--maildir", m.maildirPath, "--follow")
	m.importMail(0, "--maildir", m.maildirPath, "--check", "--pop3", m.dovecot.POP3S)
	m.pollEachNode()
	readWithOthers(m.seat, m.inbox)
	m.deleteWithEach(pop3Clients)
}

// moveByIMAP cannot know the UIDLs without --pop3.
func moveByIMAP(m *move) {
	source := func(more ...string) []string { return append([]string{"--imap", m.dovecot.IMAPS}, more...) }
	m.pollAll("at Dovecot")
	control := m.newSeat("control")
	mpop.poll(control, true)
	fetched := len(m.inbox)
	m.deliverToDovecot()
	m.importMail(0, source()...)
	m.importMail(3, source("--check", "--pop3", m.dovecot.POP3S)...)

	// A client that polls before the repair gets everything again.
	m.target.Store(m.h.Nodes[0])
	mpop.poll(control, true)
	if got, want := len(control.files(mpop.files)), fetched+len(m.inbox); got != want {
		m.Errorf("with wrong UIDLs, mpop has %d messages, not %d", got, want)
	}

	m.importMail(0, source("--pop3", m.dovecot.POP3S)...)
	m.deliverToDovecot()
	m.importMail(0, source("--follow", "--pop3", m.dovecot.POP3S)...)
	m.importMail(0, source("--check", "--pop3", m.dovecot.POP3S)...)
	m.pollEachNode()
	m.deleteWithEach([]pop3Client{mpop})
}

// move is an account at Dovecot and at altmail, and its clients.
type move struct {
	*seat
	dovecot     *lab.Node // only its addresses
	maildirPath string
	target      atomic.Pointer[lab.Node] // of the relay, whose address is all that the clients know
	seats       map[string]*seat
	inbox       []faults.Seen // what the server has
	sent        int
}

// newMove starts a Dovecot with a pop3_uidl_format, and fills the INBOX of its nth account.
func newMove(t *testing.T, h *house, n int, format string) *move {
	ctx, cancel := context.WithTimeout(t.Context(), playTime)
	t.Cleanup(cancel)
	m := &move{seat: &seat{T: t, h: h, dir: t.TempDir(), ctx: ctx}, seats: map[string]*seat{}}
	m.relay = newRelay(t, func() []string { return []string{m.target.Load().POP3S} })
	m.startDovecot(n, format)
	testkit.NoError(t, h.AddAccount(ctx, h.Nodes[0], m.account))
	for _, c := range pop3Clients {
		m.seats[c.name] = m.newSeat(c.name)
	}

	cl := m.dial(m.dovecot)
	defer cl.Close()
	// The first, a middle and the last UID become gaps.
	all := append([][]byte{[]byte("Subject: gap\r\n\r\n")}, messages(m.account.Address, 8)...)
	all = append(all, all[0], []byte("Subject: no final newline\r\n\r\n.\r\n.last"), formatTwin(0), all[0])
	var gaps imap.UIDSet
	for _, raw := range all {
		uid, _, err := faults.Append(cl, "INBOX", raw)
		if testkit.NoError(t, err); bytes.Equal(raw, all[0]) {
			gaps.AddNum(uid)
		}
	}
	_, err := cl.Select("INBOX", nil).Wait()
	testkit.NoError(t, err)
	testkit.NoError(t, cl.Store(gaps, &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagDeleted}}, nil).Close())
	testkit.NoError(t, cl.Expunge().Close())
	m.readDovecot(len(all) - 3)
	return m
}

// formatTwin returns messages that differ in neither header nor size.
func formatTwin(n int) []byte {
	return fmt.Appendf(nil, "From: twin@example.org\r\nSubject: twin\r\n\r\n%03d\r\n", n)
}

func (m *move) newSeat(name string) *seat {
	s := *m.seat
	s.cl.name, s.dir = name, m.TempDir()
	return &s
}

func (m *move) startDovecot(n int, format string) {
	// Dovecot's own users must be able to enter it, which rules out TempDir.
	dir, err := os.MkdirTemp("", "dovecot-")
	testkit.NoError(m, err)
	m.Cleanup(func() { testkit.NoError(m, os.RemoveAll(dir)) })
	testkit.NoError(m, errors.Join(os.Chmod(dir, 0o755), os.Symlink(m.h.Launch.CertFile, dir+"/cert.pem"), os.Symlink(m.h.Launch.KeyFile, dir+"/key.pem")))
	free, err := ports.Free(1)
	testkit.NoError(m, err)
	peer := peers.All(peers.Config{Accounts: n + 1, POP3S: free[0], Dovecot: "pop3_uidl_format = " + format + "\n"})["dovecot-maildir"]
	target, err := peer.Start(m.ctx, dir)
	testkit.NoError(m, err)
	m.Cleanup(func() { testkit.NoError(m, peer.Stop(context.Background())) })
	m.account = lab.Account{Address: target.Accounts[n].Address, Password: target.Accounts[n].Password}
	m.maildirPath = filepath.Join(target.DataDirs[0], m.account.Address, "mail")
	m.dovecot = &lab.Node{Name: "Dovecot", LMTP: target.Delivery.Addrs[0], IMAPS: peers.IMAPS(peer)[0], POP3S: free[0]}
	m.target.Store(m.dovecot)
}

// storeUIDLs gives two messages UIDLs of their own, as an earlier move to Dovecot does.
func (m *move) storeUIDLs() {
	path := filepath.Join(m.maildirPath, "dovecot-uidlist")
	list, err := os.ReadFile(path)
	testkit.NoError(m, err)
	list = regexp.MustCompile(`(?m)^3 `).ReplaceAll(list, []byte("3 PFrom-Courier.3/Z "))
	list = regexp.MustCompile(`(?m)^5 `).ReplaceAll(list, []byte("5 P "))
	testkit.NoError(m, os.WriteFile(path, list, 0o600))
	uidls := m.askWithCurl("-X", "UIDL", "pop3s://localhost:"+m.relay.port)
	if !regexp.MustCompile(`(?s)1 00000002[0-9a-f]{8}\r\n2 From-Courier.3/Z\r\n.*\n4 \d+\.M\d+P`).MatchString(uidls) {
		m.Fatalf("Dovecot does not list three kinds of UIDL:\n%s\ndovecot-uidlist:\n%s", uidls, list)
	}
}

func (m *move) readDovecot(count int) {
	m.Helper()
	cl := m.dial(m.dovecot)
	defer cl.Close()
	var err error
	if _, m.inbox, err = faults.List(cl, "INBOX"); err != nil || len(m.inbox) != count {
		m.Fatalf("Dovecot has %d messages, not %d: %v", len(m.inbox), count, err)
	}
}

func (m *move) formatNext() []byte {
	m.sent++
	return fmt.Appendf(nil, "From: new@example.org\r\nSubject: new %d\r\n\r\n.\r\n..%[1]d\r\n", m.sent)
}

// deliverToDovecot adds two messages, one of them with the header of an earlier one.
func (m *move) deliverToDovecot() {
	testkit.NoError(m, labclient.Deliver(m.dovecot.LMTP, true, "new@example.org", []string{m.account.Address}, m.formatNext(), time.Minute)[0].Err)
	cl := m.dial(m.dovecot)
	defer cl.Close()
	_, _, err := faults.Append(cl, "INBOX", formatTwin(m.sent))
	testkit.NoError(m, err)
	m.readDovecot(len(m.inbox) + 2)
}

// deliverToAltmail adds a message and returns it with its trace fields.
func (m *move) deliverToAltmail() faults.Seen {
	raw := m.formatNext()
	m.deliver(string(raw))
	_, now := m.look("INBOX")
	if len(now) != len(m.inbox)+1 || !bytes.HasSuffix(now[len(m.inbox)].Raw, raw) {
		m.Fatalf("%d messages and a delivery make %d, or the last is another", len(m.inbox), len(now))
	}
	m.inbox = append(m.inbox, now[len(m.inbox)])
	return m.inbox[len(m.inbox)-1]
}

func (m *move) importMail(want int, flags ...string) {
	m.Helper()
	args := append([]string{"account", "import", m.account.Address}, flags...)
	if slices.Contains(flags, "--imap") || slices.Contains(flags, "--pop3") {
		args = append(args, "--password-file", m.file("password", m.account.Password), "--ca-file", m.h.ca)
	}
	if out, code, err := m.h.CLI(m.ctx, m.h.Nodes[0], args...); code != want {
		m.Fatalf("import %v: exit code %d, not %d: %v\n%s", flags, code, want, err, out)
	}
}

// poll lets a client fetch. Afterwards it must have each of want once.
func (m *move) poll(c pop3Client, keep bool, when string, want []faults.Seen) {
	m.Helper()
	s := m.seats[c.name]
	c.poll(s, keep)
	got, texts := s.files(c.files), unix(endLines(want))
	if c.normalize != nil {
		got, texts = c.normalize(got), c.normalize(texts)
	}
	s.same(when, got, texts)
}

func (m *move) pollAll(when string) {
	m.Helper()
	for _, c := range pop3Clients {
		m.poll(c, true, when, m.inbox)
	}
}

// pollEachNode leads the clients to one node after the other, each time with new mail.
func (m *move) pollEachNode() {
	m.Helper()
	for _, n := range m.h.Nodes {
		m.target.Store(n)
		m.deliverToAltmail()
		m.pollAll("at " + n.Name)
	}
}

// deleteWithEach lets one client after the other fetch two more messages and empty the mailbox.
func (m *move) deleteWithEach(clients []pop3Client) {
	m.Helper()
	kept := m.inbox[:len(m.inbox):len(m.inbox)]
	for _, c := range clients {
		m.poll(c, false, "deleting", append(kept, m.deliverToAltmail(), m.deliverToAltmail()))
		if _, m.inbox = m.look("INBOX"); len(m.inbox) > 0 {
			m.Fatalf("%s leaves %d messages on the server", c.name, len(m.inbox))
		}
	}
}
