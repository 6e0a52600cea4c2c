//go:build e2e

package inbound

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/smtp"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/smtp/junk"
)

// rspamdConfig loads no rules and no plugins, so rspamd asks neither DNS nor any server.
const rspamdConfig = `
options {
	pidfile = "DIR/pid"; tempdir = "DIR"; hs_cache_dir = "DIR"; url_tld = "DIR/tld";
	filters = ""; disable_hyperscan = true; enable_test_patterns = true; gtube_patterns = "all";
	dns { nameserver = ["127.0.0.1:9"]; }
}
lang_detection { languages = "DIR/none"; }
logging { type = "console"; level = "notice"; }
redis { servers = %q; db = "%d"; timeout = 60s; }
actions { reject = 15; add_header = 6; }
classifier "bayes" {
	tokenizer { name = "osb"; }
	backend = "redis"; new_schema = true; min_tokens = 11; cache {}
	statfile { symbol = "BAYES_HAM"; spam = false; }
	statfile { symbol = "BAYES_SPAM"; spam = true; }
}
worker "normal" { bind_socket = %q; count = 1; }
worker "controller" { bind_socket = %q; count = 1; password = "secret"; }
worker "rspamd_proxy" { bind_socket = %q; count = 1; milter = true; upstream "local" { default = true; self_scan = true; } }
`

// gtube is rspamd's test pattern. After X it means "reject", after Y "add header".
const gtube = "JS*C4JDBQADN1.NSBN3*2IDNEN*GTUBE-STANDARD-ANTI-UBE-TEST-EMAIL*C.34X"

// rspamd is the filter of one node.
type rspamd struct {
	dir                        string
	normal, controller, milter string
	cmd                        *exec.Cmd
}

// junkWorld is three nodes with an rspamd each. The last node uses it as a milter.
type junkWorld struct {
	*testing.T
	ctx     context.Context
	cluster *lab.Cluster
	filters map[string]*rspamd
}

func (w *junkWorld) until(what string, cond func() bool) {
	w.Helper()
	for !cond() {
		select {
		case <-w.ctx.Done():
			w.Fatalf("timed out waiting for %s", what)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func (w *junkWorld) start(r *rspamd) {
	log, err := os.Create(filepath.Join(r.dir, "log"))
	testkit.NoError(w, err)
	defer log.Close()
	r.cmd = exec.Command("rspamd", "--no-fork", "--insecure", "-c", filepath.Join(r.dir, "conf"), "--var=DBDIR="+r.dir, "--var=RUNDIR="+r.dir)
	r.cmd.Stderr, r.cmd.SysProcAttr = log, &syscall.SysProcAttr{Setpgid: true}
	testkit.NoError(w, r.cmd.Start())
}

func (w *junkWorld) kill(r *rspamd) {
	if r.cmd.ProcessState == nil {
		testkit.NoError(w, syscall.Kill(-r.cmd.Process.Pid, syscall.SIGKILL))
		_ = r.cmd.Wait() // it reports the signal
	}
}

// get returns the body of a page, or "".
func (w *junkWorld) get(address, path string) string {
	req, err := http.NewRequestWithContext(w.ctx, http.MethodGet, "http://localhost"+path, nil)
	testkit.NoError(w, err)
	req.Header.Set("Password", "secret")
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return junk.Dial(ctx, address)
	}}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	b, _ := io.ReadAll(resp.Body) // the callers ask again
	return string(b)
}

// makeShortDir returns a directory whose path is short enough for sockets.
func (w *junkWorld) makeShortDir() string {
	dir, err := os.MkdirTemp("", "junk")
	testkit.NoError(w, err)
	w.Cleanup(func() { testkit.NoError(w, os.RemoveAll(dir)) })
	return dir
}

// startRedis starts a Redis server, and returns its socket.
func (w *junkWorld) startRedis(dir string) string {
	socket := filepath.Join(dir, "redis.sock")
	redis := exec.Command("redis-server", "--port", "0", "--unixsocket", socket, "--save", "", "--dir", dir)
	testkit.NoError(w, redis.Start())
	w.Cleanup(func() {
		testkit.NoError(w, redis.Process.Kill())
		_ = redis.Wait() // it reports the signal
	})
	w.until("Redis", func() bool { _, err := os.Stat(socket); return err == nil })
	return socket
}

func newJunkWorld(t *testing.T) *junkWorld {
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	t.Cleanup(cancel)
	w := &junkWorld{T: t, ctx: ctx, filters: map[string]*rspamd{}}
	dir := w.makeShortDir()
	password := filepath.Join(dir, "password")
	testkit.NoError(t, os.WriteFile(password, []byte("secret\n"), 0o600))
	socket := w.startRedis(dir)
	for db, node := range []string{"node1", "node2", "node3"} {
		free, err := ports.Free(3)
		testkit.NoError(t, err)
		r := &rspamd{dir: t.TempDir(), normal: free[0], controller: free[1], milter: free[2]}
		config := strings.ReplaceAll(fmt.Sprintf(rspamdConfig, socket, db, r.normal, r.controller, r.milter), "DIR/", r.dir+"/")
		testkit.NoError(t, os.WriteFile(filepath.Join(r.dir, "conf"), []byte(strings.ReplaceAll(config, `"DIR"`, `"`+r.dir+`"`)), 0o600))
		testkit.NoError(t, os.WriteFile(filepath.Join(r.dir, "tld"), []byte("net\n"), 0o600))
		w.start(r)
		w.filters[node] = r
		t.Cleanup(func() {
			if w.kill(r); t.Failed() {
				log, _ := os.ReadFile(filepath.Join(r.dir, "log"))
				t.Logf("--- rspamd of %s\n%s", node, log)
			}
		})
	}
	bin, err := lab.Build(ctx, t.TempDir())
	testkit.NoError(t, err)
	for _, r := range w.filters {
		w.until("rspamd", func() bool { return w.get(r.normal, "/ping") != "" && w.get(r.controller, "/ping") != "" })
	}
	w.cluster, err = lab.Launch{Bin: bin, Dir: filepath.Join(dir, "c"), Nodes: 3, Accounts: 1, Plain: true, Settings: func(node string) string {
		r := w.filters[node]
		filter := map[string]string{
			"node1": fmt.Sprintf("rspamd = %q\ntimeout = \"1s\"", r.normal),
			"node2": fmt.Sprintf("rspamd = %q\ntimeout = \"2m\"", r.normal),
			"node3": fmt.Sprintf("milters = [%q]\ntimeout = \"2m\"\non_failure = \"defer\"", r.milter),
		}[node]
		return fmt.Sprintf("[outbound]\nloopback_only = true\n[junk]\n%s\nrspamd_controller = %q\nrspamd_password_file = %q\n", filter, r.controller, password)
	}}.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		for _, n := range w.cluster.Nodes {
			if t.Failed() {
				t.Logf("--- %s\n%s", n.Name, n.Log(40))
			}
		}
		testkit.NoError(t, w.cluster.Stop())
	})
	return w
}

// send returns the code of the reply to a message. It tries again while the cluster has no
// leader, so a message may be stored twice.
func (w *junkWorld) send(n *lab.Node, from, message string) (code int) {
	w.Helper()
	w.until("an answer of "+n.Name, func() bool {
		c, err := smtp.Dial(n.SMTP)
		testkit.NoError(w, err)
		defer c.Close()
		var data io.WriteCloser
		if err = errors.Join(c.Mail(from), c.Rcpt(w.cluster.Account.Address)); err == nil {
			data, err = c.Data()
		}
		if err == nil {
			_, err = io.WriteString(data, message)
			err = errors.Join(err, data.Close())
		}
		refusal, ok := errors.AsType[*textproto.Error](err)
		if code = 250; ok {
			code = refusal.Code
			return !strings.HasPrefix(refusal.Msg, "4.3.2")
		}
		testkit.NoError(w, err)
		return true
	})
	return code
}

func (w *junkWorld) expect(n *lab.Node, subject, text string, want int) {
	w.Helper()
	message := fmt.Sprintf("From: x@example.net\r\nMessage-ID: <%s@example.net>\r\nSubject: %[1]s\r\n\r\n%s\r\n"+
		"alpha bravo charlie delta echo foxtrot golf hotel india juliet kilo lima %[1]s\r\n", subject, text)
	if code := w.send(n, "x@example.net", message); code != want {
		w.Fatalf("%s: reply %d, want %d", subject, code, want)
	}
}

// find returns a session in a mailbox and a message with a subject and all given texts.
func (w *junkWorld) find(mailbox, subject string, texts ...string) (c *imapclient.Client, uid imap.UID) {
	w.Helper()
	var found *imap.SearchData
	w.until(mailbox, func() bool {
		var err error
		if c, err = faults.Dial(w.cluster.Nodes[1], w.cluster.Account); err != nil {
			return false
		}
		session := c
		w.Cleanup(func() { session.Close() })
		if _, err = c.Select(mailbox, nil).Wait(); err == nil {
			found, err = c.UIDSearch(&imap.SearchCriteria{Header: []imap.SearchCriteriaHeaderField{{Key: "Subject", Value: subject}}, Text: texts}, nil).Wait()
		}
		return err == nil
	})
	if len(found.AllUIDs()) == 0 {
		w.Fatalf("%s has no message %q with %q", mailbox, subject, texts)
	}
	return c, found.AllUIDs()[0]
}

func (w *junkWorld) move(subject, from, to string) {
	w.Helper()
	c, uid := w.find(from, subject)
	_, err := c.Move(imap.UIDSetNum(uid), to).Wait()
	testkit.NoError(w, err)
}

func (w *junkWorld) cli(args ...string) (out string) {
	w.Helper()
	w.until(strings.Join(args, " "), func() bool {
		text, code, err := w.cluster.CLI(w.ctx, w.cluster.Nodes[0], args...)
		if out = text; code == 69 || code == 75 {
			return false
		}
		testkit.NoError(w, err)
		return true
	})
	return out
}

// taught waits until a node has taught exactly these numbers of messages since its start.
func (w *junkWorld) taught(n *lab.Node, spam, ham int) {
	w.Helper()
	w.until(fmt.Sprintf("%s to teach %d junk and %d wanted messages", n.Name, spam, ham), func() bool {
		page := w.get("unix:"+filepath.Join(filepath.Dir(n.Config), "admin.sock"), "/metrics")
		has := func(result string, v int) bool {
			return strings.Contains(page, fmt.Sprintf("altmail_junk_lessons_total{result=%q} %d\n", result, v))
		}
		return has("junk", spam) && has("wanted", ham)
	})
}

func TestRspamd(t *testing.T) {
	t.Parallel()
	w := newJunkWorld(t)
	nodes := w.cluster.Nodes
	w.cli("address", "forward", w.cluster.Account.Address, "away@example.net")
	for _, n := range nodes[1:] {
		w.expect(n, "sure-"+n.Name, "X"+gtube, 550)
		w.expect(n, "unsure-"+n.Name, "Y"+gtube, 250)
	}
	w.find("Junk", "unsure-node2", "X-Spam-Reason: rspamd", "X-Spam-Score: 6.00")
	w.find("Junk", "unsure-node3", "X-Spam-Reason: milter")
	if code := w.send(nodes[1], "", "From: MAILER-DAEMON@example.net\r\nSubject: backscatter\r\n"+
		"Content-Type: multipart/report; report-type=delivery-status; boundary=b\r\n\r\n--b\r\n\r\n"+
		"This report names eleven or more different words because the classifier ignores shorter texts entirely.\r\n"+
		"--b\r\nContent-Type: message/delivery-status\r\n\r\nFinal-Recipient: rfc822; y@example.net\r\n--b--\r\n"); code != 250 {
		t.Fatalf("the bounce got %d", code)
	}
	w.find("Junk", "backscatter", "X-Spam-Reason: unmatched-bounce")
	if queue := w.cli("queue", "list", "--done", "--json"); strings.Contains(queue, "away@") {
		t.Errorf("junk is forwarded: %s", queue)
	}
	w.expect(nodes[1], "plain-http", "", 250)
	w.expect(nodes[2], "plain-milter", "", 250)
	w.find("INBOX", "plain-milter")
	if queue := w.cli("queue", "list", "--done", "--json"); !strings.Contains(queue, "away@") {
		t.Errorf("wanted mail is not forwarded: %s", queue)
	}

	w.move("unsure-node3", "Junk", "Trash")
	// rspamd 3.4 reports success for a message with a test pattern, but learns nothing.
	w.move("backscatter", "Junk", "INBOX")
	for _, n := range nodes {
		w.taught(n, 0, 1)
		var stat struct{ Learned int }
		testkit.NoError(t, json.Unmarshal([]byte(w.get(w.filters[n.Name].controller, "/stat")), &stat))
		if stat.Learned != 1 {
			t.Errorf("rspamd of %s has learned %d messages", n.Name, stat.Learned)
		}
	}

	// One rspamd hangs, and another is gone.
	hung, gone := w.filters["node1"], w.filters["node3"]
	testkit.NoError(t, syscall.Kill(-hung.cmd.Process.Pid, syscall.SIGSTOP))
	w.kill(gone)
	w.expect(nodes[0], "unfiltered", "X"+gtube, 250)
	w.find("INBOX", "unfiltered")
	testkit.NoError(t, syscall.Kill(-hung.cmd.Process.Pid, syscall.SIGCONT))
	w.expect(nodes[2], "deferred", "", 451)
	w.until("the warning", func() bool {
		s, err := w.cluster.Status(w.ctx, nodes[1])
		return err == nil && slices.ContainsFunc(s.Conditions, func(c lab.Condition) bool {
			return strings.HasPrefix(c.Code, "junk_filter_") && c.Subject == "milter "+gone.milter
		})
	})

	// After its restart, the node teaches the move that rspamd missed. rspamd knows the earlier one.
	w.move("plain-http", "INBOX", "Junk")
	testkit.NoError(t, nodes[2].Kill())
	w.start(gone)
	testkit.NoError(t, w.cluster.Serve(w.ctx, nodes[2]))
	w.taught(nodes[0], 1, 1)
	w.taught(nodes[1], 1, 1)
	w.taught(nodes[2], 1, 0)
}
