// Package demo runs a whole cluster on loopback, as an operator would: one serve process
// for each node, created by cluster init, invite and join.
package demo

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"text/tabwriter"
	"time"

	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// Node is a node of the demo as printed by --json. Fields are only added.
type Node struct {
	Name        string `json:"name"`
	PID         int    `json:"pid"`
	DataDir     string `json:"data_dir"`
	Config      string `json:"config"`
	SMTP        string `json:"smtp"`
	Submission  string `json:"submission"`
	Submissions string `json:"submissions"`
	IMAP        string `json:"imap"`
	IMAPS       string `json:"imaps"`
	LMTP        string `json:"lmtp"`
	Admin       string `json:"admin"` // host:port of health, metrics and profiles
	Socket      string `json:"socket"`
	ManageSieve string `json:"managesieve"`
	Web         string `json:"web"` // HTTPS
	POP3S       string `json:"pop3s"`
	POP3        string `json:"pop3"`
}

// Account is the demo's mail account.
type Account struct {
	Address  string `json:"address"`
	Password string `json:"password"`
}

// Info is what --json prints.
type Info struct {
	Nodes   []*Node `json:"nodes"`
	Account Account `json:"account"`
	// StripeSecret signs the events for /billing/stripe. It is set only with SignUp.
	StripeSecret string `json:"stripe_secret,omitempty"`
}

// Cluster is a demo cluster. Set the fields before Start, and call Stop even if Start fails.
type Cluster struct {
	Context   context.Context
	Stderr    io.Writer
	Exe       string // the altmail program
	Dir       string
	Smarthost string // host:port, or empty
	// Bucket, if set, is the address of a bucket for all mail, and S3Keys the file with its keys.
	Bucket, S3Keys string
	SignUp         bool // let strangers sign up and pay
	Verbose        bool // report each step of the start
	InImage        bool // the demo runs in the container image
	Info           Info // filled by Start

	mu    sync.Mutex
	procs map[string]*process
}

type process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when it has been waited for
}

// Start creates any missing nodes, starts all of them and sets up the account.
func (d *Cluster) Start(nodes int) error {
	if err := os.MkdirAll(d.Dir, 0o700); err != nil {
		return err
	}
	for i := range nodes {
		n, err := d.Configure(fmt.Sprintf("node%d", i+1))
		if err != nil {
			return err
		}
		d.Info.Nodes = append(d.Info.Nodes, n)
	}
	for i, n := range d.Info.Nodes {
		d.reportProgress("starting %s in %s", n.Name, filepath.Dir(n.Config))
		if err := d.AddNode(i, n); err != nil {
			return fmt.Errorf("%s: %w", n.Name, err)
		}
	}
	d.reportProgress("waiting until every node has a copy of the data")
	if err := d.WaitHealthy(len(d.Info.Nodes), 60*time.Second); err != nil {
		return err
	}
	d.reportProgress("creating the account")
	if err := d.setSettings(); err != nil {
		return err
	}
	if d.Bucket != "" {
		d.reportProgress("attaching the bucket")
		if err := d.attachBucket(); err != nil {
			return err
		}
	}
	if err := d.setUpAccount(); err != nil {
		return err
	}
	if !d.SignUp {
		return nil
	}
	return d.enableSignUp()
}

// listSettings returns the settings of the cluster that the demo sets.
func (d *Cluster) listSettings() map[string]string {
	return map[string]string{
		"provider.domain":                 "altmail.example",
		"provider.name":                   "Demo Mail",
		"provider.support_url":            "mailto:support@example.org",
		"provider.terms_url":              "https://example.org/terms",
		"provider.privacy_url":            "https://example.org/privacy",
		"provider.backup_within":          "0s",
		"inbound.trusted":                 "127.0.0.1,::1",
		"outbound.smarthost":              d.Smarthost,
		"outbound.smarthost_tls":          "none",
		"outbound.recipients_per_day":     "0",
		"outbound.new_recipients_per_day": "0",
		"outbound.queue_messages":         "1000000",
		"outbound.queue_size":             "10GiB",
	}
}

// setSettings sets the demo's settings, except those that were set before. The flag decides the
// smarthost at each start.
func (d *Cluster) setSettings() error {
	ctx, cancel := context.WithTimeout(d.Context, 30*time.Second)
	defer cancel()
	a, err := adminclient.Dial(d.Info.Nodes[0].Socket)
	if err != nil {
		return err
	}
	current, err := a.ListSettings(ctx, &adminpb.ListSettingsRequest{})
	if err != nil {
		return err
	}
	values := d.listSettings()
	for _, s := range current.Settings {
		if s.Origin == config.FromCluster && !strings.HasPrefix(s.Key, "outbound.smarthost") {
			delete(values, s.Key)
		}
	}
	_, err = a.SetSettings(ctx, &adminpb.SetSettingsRequest{Values: values})
	return err
}

// Configure writes a node's configuration, or reads the one that is there.
func (d *Cluster) Configure(name string) (*Node, error) {
	dir := filepath.Join(d.Dir, name)
	path := filepath.Join(dir, "altmail.toml")
	n := &Node{Name: name, DataDir: filepath.Join(dir, "data"), Config: path}
	cfg, err := config.Load(path)
	if errors.Is(err, os.ErrNotExist) {
		cfg, err = d.createConfig(n)
	}
	if err != nil {
		return nil, exit.With(exit.Config, err)
	}
	n.SMTP = cmp.Or(cfg.SMTP.Listen...)
	n.Submission = cmp.Or(cfg.Submission.Listen...)
	n.Submissions = cmp.Or(cfg.Submissions.Listen...)
	n.LMTP = cmp.Or(cfg.LMTP.Listen...)
	n.IMAP = cmp.Or(cfg.IMAP.Listen...)
	n.IMAPS = cmp.Or(cfg.IMAPS.Listen...)
	n.ManageSieve = cmp.Or(cfg.ManageSieve.Listen...)
	n.POP3 = cmp.Or(cfg.POP3.Listen...)
	n.POP3S = cmp.Or(cfg.POP3S.Listen...)
	n.Web = cmp.Or(cfg.Web.Listen...)
	n.Admin = cfg.Admin.HTTP
	n.Socket = cfg.AdminSocket()
	return n, nil
}

// createConfig writes the configuration file of a new node, with free ports on loopback.
func (d *Cluster) createConfig(n *Node) (*config.Config, error) {
	dir := filepath.Dir(n.Config)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	free, err := ports.Free(12)
	if err != nil {
		return nil, err
	}
	cfg := config.Default()
	cfg.Name = n.Name
	cfg.DataDir = n.DataDir
	cfg.Hostname = n.Name + ".altmail.example"
	cfg.Key.File = filepath.Join(dir, "unlock.key")
	cfg.Cluster.Listen = free[0]
	cfg.SMTP.Listen = free[1:2]
	cfg.Submission.Listen = free[2:3]
	cfg.Submissions.Listen = free[3:4]
	cfg.LMTP.Listen = free[4:5]
	cfg.IMAP.Listen = free[5:6]
	cfg.IMAPS.Listen = free[6:7]
	cfg.Admin.HTTP = free[7]
	cfg.ManageSieve.Listen = free[8:9]
	cfg.POP3.Listen = free[9:10]
	cfg.POP3S.Listen = free[10:11]
	cfg.Web.Listen = free[11:12]
	cfg.Outbound.LoopbackOnly = true
	if err := os.WriteFile(n.Config, cfg.Encode(), 0o600); err != nil {
		return nil, err
	}
	return cfg, nil
}

// AddNode adds a node to the cluster, unless it is a member already, and starts it.
func (d *Cluster) AddNode(i int, n *Node) error {
	_, err := os.Stat(filepath.Join(n.DataDir, "keyring"))
	isNew := errors.Is(err, os.ErrNotExist)
	if !isNew {
		return d.Serve(n)
	}
	if i == 0 {
		return d.startFirstNode(n)
	}
	if err := d.joinNode(n); err != nil {
		return err
	}
	return d.Serve(n)
}

// startFirstNode creates the cluster, starts its node and waits until that can admit others.
func (d *Cluster) startFirstNode(n *Node) error {
	if err := d.runCommand(nil, "cluster", "init", "--config", n.Config); err != nil {
		return err
	}
	if err := d.Serve(n); err != nil {
		return err
	}
	return d.WaitHealthy(1, 30*time.Second)
}

// joinNode makes a node a member, with a token from the first node.
func (d *Cluster) joinNode(n *Node) error {
	ctx, cancel := context.WithTimeout(d.Context, 30*time.Second)
	defer cancel()
	a, err := adminclient.Dial(d.Info.Nodes[0].Socket)
	if err != nil {
		return err
	}
	tok, err := a.CreateToken(ctx, &adminpb.CreateTokenRequest{})
	if err != nil {
		return err
	}
	return d.runCommand(strings.NewReader(tok.Token), "cluster", "join", "--token-file", "-", "--config", n.Config)
}

// runCommand runs this binary to its end.
func (d *Cluster) runCommand(stdin io.Reader, args ...string) error {
	cmd := exec.CommandContext(d.Context, d.Exe, args...)
	cmd.Stdin = stdin
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("altmail %s: %w: %s", args[0], err, out.String())
	}
	return nil
}

// Serve starts a node's process; its log goes beside its configuration.
func (d *Cluster) Serve(n *Node) error {
	log, err := os.OpenFile(filepath.Join(filepath.Dir(n.Config), "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(d.Exe, "serve", "--config", n.Config)
	cmd.Stdout, cmd.Stderr = log, log
	// The nodes end with the demo even when it is killed, and do not get the
	// terminal's Ctrl-C, so that it is the demo that stops them in order.
	cmd.SysProcAttr = childAttr()
	if err := startChild(cmd); err != nil {
		return err
	}
	p := &process{cmd: cmd, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		// How it ended is in its log; a node killed by hand stays down.
		if err := cmd.Wait(); err != nil && d.Context.Err() == nil {
			fmt.Fprintf(d.Stderr, "%s has ended: %v\n", n.Name, err)
		}
	}()
	n.PID = cmd.Process.Pid
	d.mu.Lock()
	if d.procs == nil {
		d.procs = map[string]*process{}
	}
	d.procs[n.Name] = p
	d.mu.Unlock()
	return nil
}

// Done returns a channel that is closed when the node's latest process has ended, or nil
// if Serve has started none.
func (d *Cluster) Done(n *Node) <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.procs[n.Name]; p != nil {
		return p.done
	}
	return nil
}

// WaitHealthy waits until some node reports a healthy cluster of n nodes.
func (d *Cluster) WaitHealthy(n int, within time.Duration) error {
	ctx, cancel := context.WithTimeout(d.Context, within)
	defer cancel()
	last := "no node answers"
	for {
		for _, node := range d.Info.Nodes {
			r, err := adminclient.FetchStatus(ctx, node.Socket)
			if err != nil {
				continue
			}
			switch {
			case len(r.Nodes) != n:
				last = fmt.Sprintf("%d of %d nodes", len(r.Nodes), n)
			case !r.Healthy:
				last = strings.Join(r.Problems, "; ")
			default:
				return nil
			}
		}
		if err := d.checkNodesRun(); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the cluster is not healthy after %s: %s", within, last)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// checkNodesRun returns an error with the end of a node's log if that node has ended.
func (d *Cluster) checkNodesRun() error {
	for _, node := range d.Info.Nodes {
		select {
		case <-d.Done(node):
			return fmt.Errorf("%s has ended:\n%s", node.Name, TailLog(filepath.Join(filepath.Dir(node.Config), "log")))
		default:
		}
	}
	return nil
}

// setUpAccount makes the demo's account, or gives it a new password.
func (d *Cluster) setUpAccount() error {
	var raw [10]byte
	if _, err := rand.Read(raw[:]); err != nil {
		return err
	}
	d.Info.Account = Account{
		Address:  "demo@altmail.example",
		Password: strings.ToLower(base32.StdEncoding.EncodeToString(raw[:])),
	}
	ctx, cancel := context.WithTimeout(d.Context, 30*time.Second)
	defer cancel()
	a, err := adminclient.Dial(d.Info.Nodes[0].Socket)
	if err != nil {
		return err
	}
	if _, err := a.ShowAccount(ctx, &adminpb.ShowAccountRequest{Address: d.Info.Account.Address}); err == nil {
		_, err := a.SetPassword(ctx, &adminpb.SetPasswordRequest{
			Address:  d.Info.Account.Address,
			Password: []byte(d.Info.Account.Password),
		})
		return err
	}
	_, err = a.AddAccount(ctx, &adminpb.AddAccountRequest{
		Address:  d.Info.Account.Address,
		Password: []byte(d.Info.Account.Password),
	})
	return err
}

// Stop ends every node, also one that was started again by hand: the pid in
// a node's lock file counts when the lock is held.
func (d *Cluster) Stop() {
	var wg sync.WaitGroup
	for _, n := range d.Info.Nodes {
		if pid, ok := datadir.LockOwner(n.DataDir); ok && pid != 1 { // 1 is a node in another container
			wg.Go(func() { d.stopProcess(n, pid) })
		}
	}
	wg.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.procs {
		// The loop above misses a node that had not taken its lock yet.
		if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
			fmt.Fprintf(d.Stderr, "%v\n", err)
		}
		<-p.done
	}
}

// stopProcess ends the process that holds a node's lock. It kills one that takes more than 20 s.
func (d *Cluster) stopProcess(n *Node, pid int) {
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		return
	}
	deadline := time.Now().Add(20 * time.Second)
	for {
		if owner, ok := datadir.LockOwner(n.DataDir); !ok || owner != pid {
			return
		}
		if time.Now().After(deadline) {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
		fmt.Fprintf(d.Stderr, "%s: %v\n", n.Name, err)
	}
}

// Explain prints what to type into a mail client and what to kill.
func (d *Cluster) Explain(w io.Writer) {
	n := d.Info.Nodes
	a := d.Info.Account
	fmt.Fprintf(w, "\nThe cluster is running. Account: %s  password: %s\n\n", a.Address, a.Password)
	tw := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(tw, "NODE\tPID\tSMTP\tSUBMISSION (TLS)\tIMAP (TLS)\tIMAP (STARTTLS)")
	for _, x := range n {
		fmt.Fprintf(tw, "%s\t%d\t%s\t%s\t%s\t%s\n", x.Name, x.PID, x.SMTP, x.Submissions, x.IMAPS, x.IMAP)
	}
	if err := tw.Flush(); err != nil {
		return
	}
	first, last := n[0], n[len(n)-1]
	send := func(at *Node, subject, text string) {
		fmt.Fprintf(w, `  printf 'Subject: %s\r\n\r\n%s\r\n' | curl -sS smtp://%s --mail-from you@example.org --mail-rcpt %s -T -`+"\n", subject, text, at.SMTP, a.Address)
	}
	read := func(uid int) {
		fmt.Fprintf(w, "  curl -sSk 'imaps://%s/INBOX;UID=%d' -u %s:%s\n", last.IMAPS, uid, a.Address, a.Password)
	}
	fmt.Fprintf(w, "\nIn a mail client, use IMAP %s and SMTP %s, both with SSL/TLS.\n"+
		"The user name is the whole address. Accept the self-signed certificate.\nPOP3 with SSL/TLS is at %s.\n"+
		"The user's page is at https://%s/account/\n", last.IMAPS, last.Submissions, last.POP3S, last.Web)
	fmt.Fprintf(w, "\nIn another terminal, deliver a message to %s:\n", first.Name)
	send(first, "one", "It works.")
	switch {
	case len(n) < 3: // the cluster would not survive a kill
		fmt.Fprintln(w, "Read it:")
		read(1)
	case d.InImage && os.Getppid() <= 1: // on the host, the PIDs would name other processes
		fmt.Fprintln(w, "Read it:")
		read(1)
		fmt.Fprintln(w, "The PIDs are those inside the container. To kill a node, start the container with --pid host.")
	default:
		fmt.Fprintf(w, "Kill that node and read the message from %s:\n  kill -9 %d\n", last.Name, first.PID)
		read(1)
		fmt.Fprintln(w, "The other nodes still accept mail:")
		send(n[1], "two", "It still works.")
		read(2)
		fmt.Fprintf(w, "Start %s again:\n  %s serve --config %s &\n", first.Name, d.formatProgram(), first.Config)
	}
	fmt.Fprintf(w, "Show the cluster:\n  %s cluster status --config %s\n", d.formatProgram(), last.Config)
	if d.Bucket != "" {
		d.explainBucket(w, last)
	}
	if d.SignUp {
		d.explainSignUp(w, last)
	}
	fmt.Fprintln(w, "\nEach node's log is beside its altmail.toml. Ctrl-C ends the demo.")
}

// formatProgram returns how the user runs the program in another terminal. The container has its
// name from docs/container.md.
func (d *Cluster) formatProgram() string {
	if d.InImage {
		return "podman exec altmail-demo altmail"
	}
	return d.Exe
}

// reportProgress reports a step of the start to a person who waits for it.
func (d *Cluster) reportProgress(format string, a ...any) {
	if d.Verbose {
		fmt.Fprintf(d.Stderr, format+"\n", a...)
	}
}

// TailLog returns the last lines of a log.
func TailLog(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	var last []string
	s := bufio.NewScanner(f)
	for s.Scan() {
		last = append(last, s.Text())
		if len(last) > 20 {
			last = last[1:]
		}
	}
	return strings.Join(last, "\n")
}
