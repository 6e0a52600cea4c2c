//go:build e2e

package peers

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cluster/host/ports"
)

// maildrop is a filled INBOX at a running server.
type maildrop struct {
	peer, addr, dir string
	account         load.Account
	messages        int
	delivered       int64 // octets, without the fields that the server adds
}

// BenchmarkPOP3 fetches the same 10,000 messages (200 with -short) from each server in
// turn, over TLS and with warm caches. An iteration is one session at every server; the
// figures are the median milliseconds of a session.
func BenchmarkPOP3(b *testing.B) {
	if _, err := (Config{}).findProgram("/usr/lib/dovecot/pop3"); err != nil {
		b.Skip(err)
	}
	bin, messages := findAltmail(b), 10_000
	if testing.Short() {
		messages = 200
	}
	for _, mix := range []corpus.Mix{corpus.Text, corpus.Mixed} {
		b.Run(string(mix), func(b *testing.B) {
			var drops []maildrop
			for _, peer := range []string{"dovecot-sdbox-zstd", "altmail-3", "dovecot-maildir-zstd"} {
				drops = append(drops, fillMaildrop(b, bin, peer, mix, messages))
			}
			b.Run("pipelined", func(b *testing.B) {
				timeSessions(b, drops, func(m maildrop) error { return m.fetchAll(b.Context(), true) })
			})
			b.Run("serial", func(b *testing.B) {
				timeSessions(b, drops, func(m maildrop) error { return m.fetchAll(b.Context(), false) })
			})
			b.Run("mpop", func(b *testing.B) {
				if _, err := exec.LookPath("mpop"); err != nil {
					b.Skip(err)
				}
				var used []time.Duration
				timeSessions(b, drops, func(m maildrop) error {
					cpu, err := m.runMpop(b.Context())
					if m.peer == "altmail-3" {
						used = append(used, cpu)
					}
					return err
				})
				// mpop has one thread, so a session with altmail cannot be shorter than this.
				slices.Sort(used)
				b.ReportMetric(float64(used[len(used)/2].Milliseconds()), "ms/mpop-cpu")
			})
		})
	}
}

// fillMaildrop starts a peer until the benchmark ends, delivers messages to one account,
// and fetches them once to warm the caches.
func fillMaildrop(b *testing.B, bin, peer string, mix corpus.Mix, messages int) maildrop {
	check := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatalf("%s: %v", peer, err)
		}
	}
	ctx := b.Context()
	addrs, err := ports.Free(1)
	check(err)
	// Dovecot's users may not enter what b.TempDir makes.
	dir, err := os.MkdirTemp("/tmp", "pop")
	check(err)
	b.Cleanup(func() { check(os.RemoveAll(dir)) })
	check(os.Chmod(dir, 0o755))
	p := All(Config{Altmail: bin, Accounts: 1, POP3S: addrs[0]})[peer]
	target, err := p.Start(ctx, dir)
	check(err)
	b.Cleanup(func() { check(p.Stop(context.WithoutCancel(ctx))) })
	r, err := load.Deliver(ctx, target, load.DeliverOptions{
		Options: load.Options{Connections: 8, Count: messages}, Source: corpus.New(mix, 1),
	})
	check(err)
	check(p.Settle(ctx))
	m := maildrop{peer: peer, addr: addrs[0], dir: dir, account: target.Accounts[0], messages: messages, delivered: r.Bytes}
	check(m.fetchAll(ctx, true))
	return m
}

// timeSessions runs a session at each server in turn and reports the medians.
func timeSessions(b *testing.B, drops []maildrop, run func(maildrop) error) {
	took := make([][]time.Duration, len(drops))
	for b.Loop() {
		for i, m := range drops {
			began := time.Now()
			if err := run(m); err != nil {
				b.Fatalf("%s: %v", m.peer, err)
			}
			took[i] = append(took[i], time.Since(began).Round(time.Millisecond))
		}
	}
	b.ReportMetric(0, "ns/op") // the sum over the servers means nothing
	for i, m := range drops {
		b.Logf("%s, %d MB: %v", m.peer, m.delivered/1e6, took[i])
		slices.Sort(took[i])
		b.ReportMetric(float64(took[i][len(took[i])/2].Milliseconds()), "ms/"+m.peer)
	}
}

// fetchAll runs one session of login, STAT, UIDL, RETR of every message and QUIT. It fails
// unless it gets all messages and exactly the octets that STAT announced.
func (m maildrop) fetchAll(ctx context.Context, pipelined bool) error {
	c, err := (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}).DialContext(ctx, "tcp", m.addr)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(5 * time.Minute)); err != nil {
		return err
	}
	r := bufio.NewReaderSize(c, 64<<10)
	// ask sends commands, if any, and reads one status line.
	ask := func(commands string) (string, error) {
		if _, err := io.WriteString(c, commands); err != nil {
			return "", err
		}
		line, err := r.ReadString('\n')
		if err == nil && !strings.HasPrefix(line, "+OK") {
			err = fmt.Errorf("the server answers %q", line)
		}
		return line, err
	}
	var line string
	for _, command := range []string{"", "USER " + m.account.Address + "\r\n", "PASS " + m.account.Password + "\r\n", "STAT\r\n"} {
		if line, err = ask(command); err != nil {
			return err
		}
	}
	var count int
	var announced int64
	if _, err := fmt.Sscanf(line, "+OK %d %d", &count, &announced); err != nil || count != m.messages || announced < m.delivered {
		return fmt.Errorf("STAT answers %q for %d messages of %d octets", line, m.messages, m.delivered)
	}
	if _, err := ask("UIDL\r\n"); err != nil {
		return err
	}
	if list, err := textproto.NewReader(r).ReadDotLines(); err != nil || len(list) != count {
		return errors.Join(err, fmt.Errorf("UIDL lists %d of %d messages", len(list), count))
	}
	// Like mpop, a pipelining client has between low and high commands outstanding.
	low, high := 0, 1
	if pipelined {
		low, high = 20, 100
	}
	var received int64
	for done, sent := 0, 0; done < count; done++ {
		var commands []byte
		if sent-done <= low {
			for ; sent < min(done+high, count); sent++ {
				commands = fmt.Appendf(commands, "RETR %d\r\n", sent+1)
			}
		}
		if _, err := ask(string(commands)); err != nil {
			return err
		}
		n, err := skipMessage(r)
		if err != nil {
			return err
		}
		received += n
	}
	if received != announced {
		return fmt.Errorf("received %d of %d octets", received, announced)
	}
	_, err = ask("QUIT\r\n")
	return err
}

// skipMessage reads a multi-line response and returns its octets without stuffed dots. It
// searches for dots, which are much rarer than line ends in attachments.
func skipMessage(r *bufio.Reader) (int64, error) {
	var octets int64
	for last := byte('\n'); ; {
		part, err := r.ReadSlice('.')
		octets += int64(len(part))
		if errors.Is(err, bufio.ErrBufferFull) {
			last = part[len(part)-1]
			continue
		} else if err != nil {
			return 0, err
		}
		if len(part) > 1 {
			last = part[len(part)-2]
		}
		if last == '\n' {
			octets--
			next, err := r.Peek(2)
			if err != nil {
				return 0, err
			}
			if string(next) == "\r\n" {
				_, err = r.Discard(2)
				return octets, err
			}
		}
		last = '.'
	}
}

// runMpop fetches every message with mpop and discards it. It returns mpop's CPU time.
func (m maildrop) runMpop(ctx context.Context) (time.Duration, error) {
	uidls := filepath.Join(m.dir, "uidls")
	cmd := exec.CommandContext(ctx, "mpop", "--host=127.0.0.1", "--port="+port(m.addr),
		"--tls=on", "--tls-starttls=off", "--tls-certcheck=off", "--auth=plain", "--user="+m.account.Address,
		"--passwordeval=cat "+filepath.Join(m.dir, "passwords"), "--keep=on", "--half-quiet",
		"--uidls-file="+uidls, "--delivery=mbox,/dev/null")
	out, err := cmd.CombinedOutput()
	if err != nil || !bytes.Contains(out, fmt.Appendf(nil, "new: %d messages", m.messages)) {
		return 0, errors.Join(err, fmt.Errorf("mpop prints %q", out))
	}
	// Without its list of UIDLs, all mail is new again.
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), os.Remove(uidls)
}
