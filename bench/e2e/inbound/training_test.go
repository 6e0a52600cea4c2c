//go:build e2e

package inbound

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/smtp/junk"
)

// classifierConfig runs our classifiers without any rule. It refuses spam, so that the reply to a
// message shows the verdict. The test of the install guide runs the whole configuration.
const classifierConfig = `
options {
	pidfile = "%[1]s/pid"; tempdir = "%[1]s"; hs_cache_dir = "%[1]s"; url_tld = "%[1]s/tld";
	filters = ""; disable_hyperscan = true; task_timeout = 2min;
	dns { nameserver = ["127.0.0.1:9"]; }
}
lang_detection { languages = "%[1]s/none"; }
logging { type = "console"; level = "error"; }
redis { servers = "%[1]s/redis.sock"; timeout = 60s; }
actions { reject = 1; }
group "statistics" { symbols { BAYES_SPAM { weight = 5; } BAYES_HAM { weight = -3; } } }
lua = "%[1]s/altmail.lua";
.include "%[1]s/classifier.conf"
worker "normal" { bind_socket = %[2]q; count = 1; }
worker "controller" { bind_socket = %[3]q; count = 1; secure_ip = "127.0.0.1"; }
`

// trainingWorld is one node whose rspamd has the classifiers of deploy/filter.
type trainingWorld struct {
	*junkWorld
	filter *rspamd
	node   *lab.Node
	random *rand.Rand
}

func newTrainingWorld(t *testing.T) *trainingWorld {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	w := &trainingWorld{junkWorld: &junkWorld{T: t, ctx: ctx}, random: rand.New(rand.NewPCG(1, 2))}
	dir := w.makeShortDir()
	free, err := ports.Free(2)
	testkit.NoError(t, err)
	w.filter = &rspamd{dir: dir, normal: free[0], controller: free[1]}
	files := map[string]string{"tld": "net\n", "conf": fmt.Sprintf(classifierConfig, dir, free[0], free[1])}
	for _, name := range []string{"classifier.conf", "altmail.lua"} {
		text, err := os.ReadFile(filepath.Join("../../../deploy/filter", name))
		testkit.NoError(t, err)
		files[name] = strings.NewReplacer("/run/altmail-redis", dir, "timeout = 5s", "timeout = 60s").Replace(string(text))
	}
	for name, text := range files {
		testkit.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	w.startRedis(dir)
	w.start(w.filter)
	t.Cleanup(func() { w.kill(w.filter) })
	w.until("rspamd", func() bool { return w.get(free[0], "/ping") != "" && w.get(free[1], "/ping") != "" })

	bin, err := lab.Build(ctx, t.TempDir())
	testkit.NoError(t, err)
	w.cluster, err = lab.Launch{Bin: bin, Dir: filepath.Join(dir, "c"), Nodes: 1, Accounts: 1, Plain: true, Settings: func(string) string {
		return fmt.Sprintf("[junk]\nrspamd = %q\nrspamd_controller = %q\ntimeout = \"2m\"\n", free[0], free[1])
	}}.Start(ctx)
	testkit.NoError(t, err)
	w.node = w.cluster.Nodes[0]
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.node.Log(40))
		}
		testkit.NoError(t, w.cluster.Stop())
	})
	return w
}

// compose returns a message of random words from the vocabulary "spam" or "good".
func (w *trainingWorld) compose(vocabulary string) string {
	text := "From: x@example.net\r\nSubject: hello\r\n\r\n"
	for range 40 {
		text += fmt.Sprintf("%s%c ", vocabulary, 'a'+w.random.IntN(16))
	}
	return text + "\r\n"
}

func (w *trainingWorld) logIn() *client.IMAP {
	c, err := client.DialIMAP(w.node.IMAP, w.cluster.Account.Address, w.cluster.Account.Password, 2*time.Minute)
	testkit.NoError(w, err)
	w.Cleanup(func() { c.Close() })
	return c
}

func (w *trainingWorld) upload(mailbox, vocabulary string, count int) {
	c := w.logIn()
	for range count {
		_, _, err := c.Append(mailbox, nil, []byte(w.compose(vocabulary)))
		testkit.NoError(w, err)
	}
}

// hasMetrics reports whether the node has all given lines among the metrics about junk.
func (w *trainingWorld) hasMetrics(lines ...string) bool {
	page := w.get("unix:"+filepath.Join(filepath.Dir(w.node.Config), "admin.sock"), "/metrics")
	for _, line := range lines {
		if !strings.Contains(page, "altmail_junk_"+line+"\n") {
			return false
		}
	}
	return true
}

func (w *trainingWorld) awaitMetrics(lines ...string) {
	w.Helper()
	w.until(strings.Join(lines, ", "), func() bool { return w.hasMetrics(lines...) })
}

func (w *trainingWorld) expectVerdicts(when string) {
	w.Helper()
	for vocabulary, want := range map[string]int{"spam": 550, "good": 250} {
		if code := w.send(w.node, "x@example.net", w.compose(vocabulary)); code != want {
			w.Fatalf("%s, %s mail gets %d", when, vocabulary, code)
		}
	}
}

// askRedis runs a command, and returns its reply.
func (w *trainingWorld) askRedis(args ...string) string {
	out, err := exec.Command("redis-cli", append([]string{"-s", filepath.Join(w.filter.dir, "redis.sock")}, args...)...).Output()
	testkit.NoError(w, err)
	return strings.TrimSpace(string(out))
}

func TestTrainingOfRspamd(t *testing.T) {
	t.Parallel()
	w := newTrainingWorld(t)
	w.awaitMetrics("renewals_total 1")
	testkit.NoError(t, junk.ProveFilter(w.ctx, w.filter.normal, w.filter.controller, ""))
	w.upload("Junk", "spam", 200)
	w.upload("Archive", "good", 190)
	w.until("the number of missing lessons", func() bool {
		status, _, _ := w.cluster.CLI(w.ctx, w.node, "cluster", "status") // its exit code does not matter here
		return strings.Contains(status, "needs 10 more lessons of good mail")
	})
	w.upload("Archive", "good", 10)
	w.awaitMetrics(`learned{kind="wanted"} 200`)
	w.expectVerdicts("after the training")

	w.upload("Archive", "spam", 100)
	w.awaitMetrics(`learned{kind="wanted"} 225`, `lessons_total{result="skipped"} 75`)
	w.expectVerdicts("after wrong lessons")

	// A lesson has a bounded number of words, in all its parts together.
	c := w.logIn()
	part := "--b\r\nContent-Type: text/plain\r\n\r\n" + strings.Repeat("lorem ipsum\r\n", 250)
	_, _, err := c.Append("Junk", nil, []byte("Content-Type: multipart/mixed; boundary=b\r\n\r\n"+strings.Repeat(part, 8)+"--b--\r\n"))
	testkit.NoError(t, err)
	w.awaitMetrics(`lessons_total{result="skipped"} 76`)

	// A restart renews the classifier, which then has forgotten the deleted mail.
	for _, command := range []string{"SELECT Archive", `STORE 201:* +FLAGS.SILENT (\Deleted)`, "CLOSE"} {
		_, err := c.Do(command)
		testkit.NoError(t, err)
	}
	testkit.NoError(t, w.node.Kill())
	testkit.NoError(t, w.cluster.Serve(w.ctx, w.node))
	w.until("the renewal", func() bool {
		w.expectVerdicts("during the renewal")
		return w.hasMetrics(`learned{kind="wanted"} 200`)
	})
	if keys := w.askRedis("-n", "1", "DBSIZE"); keys != "0" {
		t.Errorf("%s keys of the former classifier remain", keys)
	}

	// After a reboot, even the first message is judged.
	testkit.NoError(t, w.node.Kill())
	w.askRedis("FLUSHALL")
	testkit.NoError(t, w.cluster.Serve(w.ctx, w.node))
	w.expectVerdicts("after a reboot")

	w.askRedis("FLUSHALL")
	w.awaitMetrics("renewals_total 2")
	w.expectVerdicts("after a restart of Redis")

	w.cli("config", "set", "junk.on_failure", "defer")
	w.askRedis("SHUTDOWN")
	w.until("mail to be deferred without Redis", func() bool { return w.send(w.node, "x@example.net", w.compose("spam")) == 451 })
}
