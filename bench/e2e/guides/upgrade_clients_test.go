//go:build e2e && linux

package guides

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/bench/faults"
	demo "altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/cluster/testkit"
)

const (
	anna       = "anna@example.se"
	maildir    = "/srv/maildir/" // of mbsync, on the host backup
	clientTime = 30 * time.Second
)

var (
	annasMailboxes = []string{"INBOX", "Saved"}
	anyCertificate = &tls.Config{InsecureSkipVerify: true}
)

// brokenPromise marks an error that a restart of the node does not excuse.
type brokenPromise struct{ error }

// clients are Anna's mail programs and the servers that send to her. Each node has its own.
type clients struct {
	*lab
	history *faults.History
	// running is held for reading during each use of a node, and for writing while mail is compared.
	running sync.RWMutex
	syncing sync.Mutex      // held during a run of mbsync
	fetched map[string]bool // the files of the Maildir, without their flags

	mu       sync.Mutex
	uidls    []string       // the longest answer to UIDL
	done     map[string]int // successes, by protocol and node
	excused  map[string]int // other errors, by their text without numbers
	messages int
}

// startClients uses all nodes until stop is called. It fails the test if a promise is broken.
func (l *lab) startClients() (c *clients, stop func()) {
	c = &clients{lab: l, history: faults.NewHistory(), done: map[string]int{}, excused: map[string]int{}}
	l.await("node1", "curl -sSk -u "+anna+":"+password+" imaps://localhost/ -X 'CREATE Saved'")
	testkit.NoError(l.t, os.Mkdir(maildir, 0o700))
	protocols := map[string]func(node string) error{
		"SMTP": c.deliver, "submission": c.logInToSubmit, "IMAP": c.appendAndFlag, "POP3": c.listUIDLs, "mbsync": c.runMbsync,
	}
	ctx, cancel := context.WithCancel(l.t.Context())
	var workers sync.WaitGroup
	for _, node := range nodes {
		writeFile(l.t, maildir+node+".rc", fmt.Sprintf(mbsyncConfig, machines[node].fqdn, anna, password, maildir))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, node := range nodes {
		for name, use := range protocols {
			c.done[name+" at "+node] = 0
			workers.Go(func() { c.repeatUse(ctx, name+" at "+node, func() error { return use(node) }) })
		}
	}
	stop = sync.OnceFunc(func() {
		cancel()
		workers.Wait()
		answered, refused, unknown := c.history.Count()
		l.t.Logf("%d messages were acknowledged, %d refused and %d not answered; successes: %v", answered, refused, unknown, c.done)
		for _, text := range slices.Sorted(maps.Keys(c.excused)) {
			l.t.Logf("%d times: %s", c.excused[text], text)
		}
	})
	l.t.Cleanup(stop)
	return c, stop
}

var numbers = regexp.MustCompile(`\d{4,}`)

// repeatUse calls use once a second, until ctx ends or a promise is broken.
func (c *clients) repeatUse(ctx context.Context, name string, use func() error) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for ; ctx.Err() == nil; <-tick.C {
		c.running.RLock()
		err := use()
		c.running.RUnlock()
		if _, isBroken := errors.AsType[brokenPromise](err); isBroken {
			c.t.Errorf("%s: %v", name, err)
			return
		}
		c.mu.Lock()
		if err == nil {
			c.done[name]++
		} else {
			c.excused[name+": "+numbers.ReplaceAllString(err.Error(), "N")]++
		}
		c.mu.Unlock()
	}
}

// awaitTraffic waits until each protocol has worked at each of the given nodes again.
func (c *clients) awaitTraffic(hosts ...string) {
	c.t.Helper()
	c.mu.Lock()
	idle := maps.Clone(c.done)
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	err := process.Poll(ctx, 250*time.Millisecond, func() (bool, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		maps.DeleteFunc(idle, func(name string, before int) bool {
			_, node, _ := strings.Cut(name, " at ")
			return c.done[name] >= before+2 || !slices.Contains(hosts, node) // the first may have begun earlier
		})
		return len(idle) == 0, nil
	})
	if err != nil {
		c.t.Fatalf("these clients are not served: %q", slices.Sorted(maps.Keys(idle)))
	}
}

// markDenial marks a permanent refusal as a broken promise.
func markDenial(err error) error {
	if client.Denied(err) {
		return brokenPromise{err}
	}
	return err
}

// makeMessage returns a new message. Each tenth is large enough for the bucket.
func (c *clients) makeMessage(mailbox string) (id string, raw []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.messages++
	if c.messages%10 == 1 {
		return c.history.New(mailbox, 60_000)
	}
	return c.history.New(mailbox, 1000)
}

func (c *clients) deliver(node string) error {
	id, raw := c.makeMessage("INBOX")
	outcome, err := faults.Deliver(machines[node].address+":25", anna, raw)
	c.history.Done(id, outcome)
	return markDenial(err)
}

func (c *clients) logInToSubmit(node string) error {
	dialer := client.Dialer{Timeout: clientTime, TLS: anyCertificate}
	session, err := dialer.SMTP(c.t.Context(), machines[node].address+":465", "laptop.example.org", false)
	if err != nil {
		return err
	}
	defer session.Quit()
	return markDenial(session.Do("AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00"+anna+"\x00"+password))))
}

func (c *clients) logInToIMAP(node string) (*imapclient.Client, error) {
	session, err := faults.Dial(&demo.Node{IMAPS: machines[node].address + ":993"}, demo.Account{Address: anna, Password: password})
	if err != nil && refusedLogin.MatchString(err.Error()) {
		return nil, brokenPromise{err}
	}
	return session, err
}

// refusedLogin matches the codes by which IMAP and POP3 blame the credentials (RFC 5530, RFC 3206).
var refusedLogin = regexp.MustCompile(`\[(AUTH|AUTHENTICATIONFAILED|AUTHORIZATIONFAILED|CONTACTADMIN|EXPIRED|SYS/PERM)\]`)

func (c *clients) appendAndFlag(node string) error {
	session, err := c.logInToIMAP(node)
	if err != nil {
		return err
	}
	defer session.Close()
	if _, err := session.Select("Saved", nil).Wait(); err != nil {
		return err
	}
	id, raw := c.makeMessage("Saved")
	uid, outcome, err := faults.Append(session, "Saved", raw)
	c.history.Done(id, outcome)
	if err != nil {
		return err
	}
	flags := []string{`\Flagged`, `\Seen`}
	c.history.Storing(id, flags)
	outcome, err = faults.SetFlags(session, uid, flags)
	c.history.Stored(id, outcome)
	return err
}

// listUIDLs logs in with the name alone. Nobody deletes mail, so each list must continue the earlier ones.
func (c *clients) listUIDLs(node string) error {
	c.mu.Lock()
	known := len(c.uidls)
	c.mu.Unlock()
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: clientTime}, "tcp", machines[node].address+":995", anyCertificate)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(clientTime)); err != nil {
		return err
	}
	session := client.NewPOP3(conn)
	if err := session.Login("anna", password); err != nil {
		if refusedLogin.MatchString(err.Error()) {
			return brokenPromise{err}
		}
		return err
	}
	if err := session.Do("UIDL"); err != nil {
		return err
	}
	list, err := session.ReadDotLines()
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	common := min(len(list), len(c.uidls))
	if len(list) < known || !slices.Equal(list[:common], c.uidls[:common]) {
		return brokenPromise{fmt.Errorf("UIDL gives %q after %q", list, c.uidls)}
	}
	c.uidls = append(c.uidls, list[common:]...)
	return nil
}

const mbsyncConfig = `IMAPStore far
Host %s
User %s
Pass %s
SSLType IMAPS
CertificateFile /run/lab/roots.pem

MaildirStore near
Path %[4]s
Inbox %[4]sINBOX

Channel all
Far :far:
Near :near:
Patterns INBOX Saved
Create Near
Sync Pull
SyncState *
`

// runMbsync updates the one Maildir from a node. Each file that it had must stay.
func (c *clients) runMbsync(node string) error {
	c.syncing.Lock()
	defer c.syncing.Unlock()
	args := c.on("backup", "HOME=/root mbsync -a -c "+maildir+node+".rc")
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	// A new Maildir gets its own UIDVALIDITY with a notice.
	text := strings.ReplaceAll(string(out), "no UIDVALIDITY, creating new", "")
	if refusedLogin.MatchString(text) || strings.Contains(text, "UIDVALIDITY") {
		return brokenPromise{errors.New(text)}
	}
	if err != nil {
		return fmt.Errorf("%w: %.200q", err, text)
	}
	paths, err := filepath.Glob(maildir + "*/[cn][ue][rw]/*")
	if err != nil {
		return brokenPromise{err}
	}
	files := map[string]bool{}
	for _, path := range paths {
		name, _, _ := strings.Cut(filepath.Base(path), ":")
		files[name] = true
	}
	for name := range c.fetched {
		if !files[name] {
			return brokenPromise{fmt.Errorf("mbsync has removed or replaced %s", name)}
		}
	}
	c.fetched = files
	return nil
}

// searchText returns an error unless a search for the first line of a message's body finds just that
// message. The searches make each version use the index that the other one has built.
func searchText(session *imapclient.Client, m faults.Seen) error {
	_, body, _ := strings.Cut(string(m.Raw), "\r\n\r\n")
	line, _, _ := strings.Cut(body, "\r\n")
	found, err := session.UIDSearch(&imap.SearchCriteria{Body: []string{line}}, nil).Wait()
	if err != nil {
		return err
	}
	if !slices.Equal(found.AllUIDs(), []imap.UID{imap.UID(m.UID)}) {
		return fmt.Errorf("a search for the text of UID %d finds %v", m.UID, found.AllUIDs())
	}
	return nil
}

// verifyMail checks that each node has all acknowledged mail with its flags, bytes and former UIDs,
// and that POP3 and mbsync have each message once. The clients pause meanwhile.
func (c *clients) verifyMail() {
	t := c.t
	t.Helper()
	c.running.Lock()
	defer c.running.Unlock()
	count := map[string]int{}
	for _, node := range nodes {
		session, err := c.logInToIMAP(node)
		testkit.NoError(t, err)
		defer session.Close()
		for _, mailbox := range annasMailboxes {
			validity, all, err := faults.List(session, mailbox)
			testkit.NoError(t, err)
			count[mailbox] = len(all)
			testkit.NoError(t, c.history.Verify(mailbox, validity, all))
			testkit.NoError(t, searchText(session, all[0]))
			testkit.NoError(t, searchText(session, all[len(all)-1]))
		}
		testkit.NoError(t, c.listUIDLs(node))
		testkit.NoError(t, c.runMbsync(node))
	}
	if len(c.uidls) != count["INBOX"] || len(c.fetched) != count["INBOX"]+count["Saved"] {
		t.Fatalf("POP3 has %d messages and mbsync %d, but IMAP has %v", len(c.uidls), len(c.fetched), count)
	}
}
