//go:build e2e && linux

package guides

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/e2e/corpus"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// TestCorpusSpam measures the spam filter of a provider that has followed the install guide. Ten users
// sort one half of the corpus, and the other half arrives again after each event. ALTMAIL_CORPUS_SEED
// chooses other halves.
//
// The messages are unchanged, and so have old dates. They all come from one client, which is exempt
// from the rate limits and from nothing else. Their domains have no records in the lab's DNS.
func TestCorpusSpam(t *testing.T) {
	messages := corpus.Load(t)
	l := enterLabFor(t, time.Hour, nodes...)
	if l == nil {
		return
	}
	seed := sha256.Sum256([]byte(cmp.Or(os.Getenv("ALTMAIL_CORPUS_SEED"), "1")))
	rand.New(rand.NewChaCha8(seed)).Shuffle(len(messages), func(i, j int) { messages[i], messages[j] = messages[j], messages[i] })
	sorted := messages[:len(messages)/2]
	run := &spamRun{lab: l, arriving: messages[len(messages)/2:]}

	l.check("node1", "rm -r /var/cache/altmail-rspamd") // as on a real host
	l.installProvider()
	l.run("node1", "altmail config set inbound.exempt "+nameServer)
	run.measureFilter("before any lesson", 0, nodes...)

	const users = 10
	for share := range slices.Chunk(sorted, len(sorted)/users+1) {
		run.sortMail(share)
	}
	run.awaitLessons(nodes...)
	run.measureFilter("after the lessons", 90, nodes...)
	t.Log(l.check("node1", "altmail stats | grep junk_le; redis-cli -s /run/altmail-redis/redis.sock info memory | grep rss_human"))

	// From here on, mail arrives as soon as a node accepts it. The test does not wait for its filter.
	l.powerOff("node3")
	l.boot("node4")
	l.play(readGuide(t, "docs/install.md").section(t, "Replace a dead host"))
	run.measureFilter("at a replaced node", 90, "node4")

	run.rebootHost("node2")
	run.measureFilter("after a reboot", 90, "node2")

	living := []string{"node1", "node2", "node4"}
	run.sortMail(slices.Concat(mislabelMessages(sorted, true, 250), mislabelMessages(sorted, false, 250)))
	run.awaitLessons(living...)
	run.measureFilter("after 500 wrong lessons", 90, living...)

	run.rebootHost("node2")
	run.measureFilter("after a new sample with those", 90, "node2")

	l.run("node1", "altmail config unset junk.rspamd junk.rspamd_controller")
	run.measureFilter("without the filter", 0, living...)
}

// mislabelMessages returns the first count messages of one kind, labelled as the other.
func mislabelMessages(messages []corpus.Message, spam bool, count int) (wrong []corpus.Message) {
	for _, m := range messages {
		if m.Spam == spam && len(wrong) < count {
			m.Spam = !spam
			wrong = append(wrong, m)
		}
	}
	return wrong
}

// spamRun is the state of TestCorpusSpam.
type spamRun struct {
	*lab
	arriving []corpus.Message
	accounts int
}

// addAccount returns the address of a new account.
func (r *spamRun) addAccount() string {
	r.accounts++
	address := fmt.Sprintf("user%d@example.se", r.accounts)
	r.run("node1", "altmail account add "+address)
	return address
}

func (r *spamRun) rebootHost(host string) {
	r.powerOff(host)
	r.boot(host)
	r.await("node1", "swaks --quit-after RCPT --from "+contact+" --to anna@example.se --server "+machines[host].address)
}

// sortMail makes a new user move messages from INBOX to Junk and Archive.
func (r *spamRun) sortMail(messages []corpus.Message) {
	c := r.dialIMAP("node1", r.addAccount())
	defer c.Close()
	moves := map[string][]uint32{}
	for _, m := range messages {
		_, uid, err := c.Append("INBOX", nil, m.Raw)
		testkit.NoError(r.t, err)
		mailbox := "Archive"
		if m.Spam {
			mailbox = "Junk"
		}
		moves[mailbox] = append(moves[mailbox], uid)
	}
	_, err := c.Select("INBOX", "")
	testkit.NoError(r.t, err)
	for mailbox, uids := range moves {
		_, err := c.Copy(true, client.FormatSet(uids), mailbox)
		testkit.NoError(r.t, err)
	}
}

// awaitLessons waits until the hosts have seen the last moves, and have taught them.
func (r *spamRun) awaitLessons(hosts ...string) {
	const runs = "altmail_job_runs_total.*junk-training"
	for _, host := range hosts {
		r.awaitTraining(host)
		r.awaitCounter(host, runs, fmt.Sprintf(">= %d", r.awaitCounter(host, runs, "> 0")+2))
		r.awaitTraining(host)
	}
}

// readCPUTime returns the CPU time that all running hosts have used.
func (r *spamRun) readCPUTime() (sum time.Duration) {
	for host := range r.hosts {
		fields := strings.Fields(r.check(host, "grep usage_usec /sys/fs/cgroup/cpu.stat"))
		microseconds, err := strconv.Atoi(fields[1])
		testkit.NoError(r.t, err)
		sum += time.Duration(microseconds) * time.Microsecond
	}
	return sum
}

// tally counts the fates of one kind of mail, which an account of its own receives.
type tally struct {
	address                    string
	sent, refused, inbox, junk int
}

// countStored fills in where the accepted messages are.
func (r *spamRun) countStored(kind *tally) {
	c := r.dialIMAP("node1", kind.address)
	defer c.Close()
	var err error
	kind.inbox, err = c.CountMessages("INBOX")
	testkit.NoError(r.t, err)
	kind.junk, err = c.CountMessages("Junk")
	testkit.NoError(r.t, err)
	if kind.refused+kind.inbox+kind.junk != kind.sent {
		r.t.Errorf("the messages do not add up: %+v", *kind)
	}
}

// measureFilter delivers the arriving mail to the hosts in turn, and logs the figures. At least
// minCaught percent of the spam must stay out of INBOX.
func (r *spamRun) measureFilter(event string, minCaught float64, hosts ...string) {
	t := r.t
	good := &tally{address: r.addAccount()}
	spam := &tally{address: r.addAccount()}
	var times []time.Duration
	cpuBefore := r.readCPUTime()
	for i, m := range r.arriving {
		kind := good
		if m.Spam {
			kind = spam
		}
		raw := slices.Concat(bytes.TrimSuffix(m.Raw, []byte("\r\n")), []byte("\r\n"))
		began := time.Now()
		err := deliverFromStranger(hosts[i%len(hosts)], contact, kind.address, raw)
		times = append(times, time.Since(began))
		kind.sent++
		if err == nil {
			continue
		}
		if !m.Spam || client.IsTemporary(err) {
			t.Fatalf("%s: %s: %v", event, m.Name, err)
		}
		kind.refused++
	}
	cpu := (r.readCPUTime() - cpuBefore) / time.Duration(len(times))
	r.countStored(good)
	r.countStored(spam)

	caught := 100 * float64(spam.sent-spam.inbox) / float64(spam.sent)
	mistaken := 100 * float64(good.junk) / float64(good.sent)
	slices.Sort(times)
	t.Logf("%s: %.1f %% of %d spam kept out (%d refused), %.2f %% of %d good in Junk; a delivery takes %v (longest %v), and %v of CPU",
		event, caught, spam.sent, spam.refused, mistaken, good.sent,
		times[len(times)/2].Round(100*time.Microsecond), slices.Max(times).Round(time.Millisecond), cpu.Round(100*time.Microsecond))
	if caught < minCaught || mistaken > 1 {
		t.Errorf("%s: want at least %.0f %% of spam kept out, and at most 1 %% of good mail in Junk", event, minCaught)
	}
}
