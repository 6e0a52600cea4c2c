package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base32"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/cluster/ports"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
)

// demoCmd starts a whole cluster on loopback, as an operator would: one serve
// process a node, made by cluster init, token and join.
type demoCmd struct {
	Nodes int    `help:"Number of nodes." default:"3"`
	Dir   string `help:"Directory for the nodes' data. Default: a temporary one, removed at the end." type:"path"`
	JSON  bool   `help:"Print one JSON object once all nodes serve."`
	Check bool   `help:"Run a self-test and exit: deliver a message, kill the leader, read the message, compare all copies."`

	Smarthost string `help:"Send mail for the outside to this server, in plain SMTP. Without it, such mail stays in the queue." placeholder:"HOST:PORT"`
}

// demoNode is a node of the demo as printed by --json. Fields are only added.
type demoNode struct {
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
}

type demoAccount struct {
	Address  string `json:"address"`
	Password string `json:"password"`
}

type demoInfo struct {
	Nodes   []*demoNode `json:"nodes"`
	Account demoAccount `json:"account"`
}

// demo is a running demo cluster.
type demo struct {
	e    *env
	exe  string
	dir  string
	info demoInfo

	verbose   bool // report each step of the start
	smarthost string

	mu    sync.Mutex
	procs map[string]*demoProc
}

type demoProc struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when it has been waited for
}

func (c *demoCmd) Run(e *env) error {
	if c.Nodes < 1 || c.Nodes > 9 {
		return exit.Errorf(exit.Usage, "--nodes must be between 1 and 9")
	}
	if c.Check && c.Nodes < 3 {
		return exit.Errorf(exit.Usage, "--check needs at least three nodes")
	}
	if host, port, err := net.SplitHostPort(c.Smarthost); c.Smarthost != "" && (err != nil || host == "" || port == "") {
		return exit.Errorf(exit.Usage, "--smarthost must be HOST:PORT")
	}
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	d := &demo{e: e, exe: exe, dir: c.Dir, verbose: !c.JSON, smarthost: c.Smarthost, procs: map[string]*demoProc{}}
	if d.dir == "" {
		if d.dir, err = os.MkdirTemp("", "altmail-demo-"); err != nil {
			return err
		}
		defer os.RemoveAll(d.dir)
	}
	defer d.stopAll()
	if err := d.start(c.Nodes); err != nil {
		return err
	}
	if c.Check {
		return d.check()
	}
	if c.JSON {
		b, err := json.Marshal(d.info)
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(e.stdout, "%s\n", b); err != nil {
			return err
		}
	} else {
		d.explain(e.stdout)
	}
	<-e.ctx.Done()
	return nil
}

// start creates any missing nodes, starts all of them and sets up the account.
func (d *demo) start(nodes int) error {
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		return err
	}
	for i := range nodes {
		n, err := d.configure(fmt.Sprintf("node%d", i+1))
		if err != nil {
			return err
		}
		d.info.Nodes = append(d.info.Nodes, n)
	}
	for i, n := range d.info.Nodes {
		d.progress("starting %s in %s", n.Name, filepath.Dir(n.Config))
		if err := d.enter(i, n); err != nil {
			return fmt.Errorf("%s: %w", n.Name, err)
		}
	}
	d.progress("waiting until every node has a copy of the data")
	if err := d.waitHealthy(len(d.info.Nodes), 60*time.Second); err != nil {
		return err
	}
	d.progress("creating the account")
	return d.account()
}

// configure writes a node's configuration, or reads the one that is there.
func (d *demo) configure(name string) (*demoNode, error) {
	dir := filepath.Join(d.dir, name)
	path := filepath.Join(dir, "altmail.toml")
	n := &demoNode{Name: name, DataDir: filepath.Join(dir, "data"), Config: path}
	cfg, err := config.Load(path)
	fresh := errors.Is(err, os.ErrNotExist)
	if fresh {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
		p, err := ports.Free(9)
		if err != nil {
			return nil, err
		}
		cfg = config.Default()
		cfg.Name, cfg.DataDir, cfg.Hostname = name, n.DataDir, name+".altmail.example"
		cfg.Key.File = filepath.Join(dir, "unlock.key")
		cfg.Cluster.Listen = p[0]
		cfg.SMTP.Listen, cfg.Submission.Listen, cfg.Submissions.Listen = p[1:2], p[2:3], p[3:4]
		cfg.LMTP.Listen, cfg.IMAP.Listen, cfg.IMAPS.Listen = p[4:5], p[5:6], p[6:7]
		cfg.Admin.HTTP, cfg.ManageSieve.Listen = p[7], p[8:9]
		cfg.Limits.ConnectionsPerIP = 20000 // everything comes from one address here
		cfg.Outbound.RecipientsPerDay, cfg.Outbound.NewRecipientsPerDay = 0, 0
		cfg.Outbound.QueueMessages, cfg.Outbound.QueueSize = 1_000_000, 10<<30
	} else if err != nil {
		return nil, err
	}
	// The flag decides at each start, also for a directory of an earlier run.
	if o := &cfg.Outbound; fresh || !o.LoopbackOnly || o.Smarthost != d.smarthost {
		o.LoopbackOnly, o.Smarthost, o.SmarthostTLS = true, d.smarthost, "none"
		b, err := cfg.Encode()
		if err != nil {
			return nil, err
		}
		if err := os.WriteFile(path, b, 0o600); err != nil {
			return nil, err
		}
	}
	n.SMTP, n.Submission, n.Submissions = cfg.SMTP.Listen[0], cfg.Submission.Listen[0], cfg.Submissions.Listen[0]
	n.LMTP, n.IMAP, n.IMAPS = cfg.LMTP.Listen[0], cfg.IMAP.Listen[0], cfg.IMAPS.Listen[0]
	n.Admin, n.Socket = cfg.Admin.HTTP, cfg.AdminSocket()
	if l := cfg.ManageSieve.Listen; len(l) > 0 { // an older demo has none
		n.ManageSieve = l[0]
	}
	return n, nil
}

// enter adds a node to the cluster, unless it is a member already, and starts it.
func (d *demo) enter(i int, n *demoNode) error {
	first := false
	if _, err := os.Stat(filepath.Join(n.DataDir, "keyring")); errors.Is(err, os.ErrNotExist) {
		if i == 0 {
			if err := d.run(nil, "cluster", "init", "--config", n.Config); err != nil {
				return err
			}
			first = true
		} else {
			ctx, cancel := context.WithTimeout(d.e.ctx, 30*time.Second)
			defer cancel()
			a, err := dialSocket(d.info.Nodes[0].Socket)
			if err != nil {
				return err
			}
			tok, err := unary(ctx, a.CreateToken, &adminpb.CreateTokenRequest{})
			if err != nil {
				return err
			}
			if err := d.run(strings.NewReader(tok.Token), "cluster", "join", "--token-file", "-", "--config", n.Config); err != nil {
				return err
			}
		}
	}
	if err := d.serve(n); err != nil {
		return err
	}
	if first {
		return d.waitHealthy(1, 30*time.Second)
	}
	return nil
}

// run runs this binary to its end.
func (d *demo) run(stdin io.Reader, args ...string) error {
	cmd := exec.CommandContext(d.e.ctx, d.exe, args...)
	cmd.Stdin = stdin
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("altmail %s: %w: %s", args[0], err, out.String())
	}
	return nil
}

// serve starts a node's process; its log goes beside its configuration.
func (d *demo) serve(n *demoNode) error {
	log, err := os.OpenFile(filepath.Join(filepath.Dir(n.Config), "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(d.exe, "serve", "--config", n.Config)
	cmd.Stdout, cmd.Stderr = log, log
	// The nodes end with the demo even when it is killed, and do not get the
	// terminal's Ctrl-C, so that it is the demo that stops them in order.
	cmd.SysProcAttr = childAttr()
	if err := startChild(cmd); err != nil {
		return err
	}
	p := &demoProc{cmd: cmd, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		// How it ended is in its log; a node killed by hand stays down.
		if err := cmd.Wait(); err != nil && d.e.ctx.Err() == nil {
			fmt.Fprintf(d.e.stderr, "%s has ended: %v\n", n.Name, err)
		}
	}()
	n.PID = cmd.Process.Pid
	d.mu.Lock()
	d.procs[n.Name] = p
	d.mu.Unlock()
	return nil
}

// waitHealthy waits until some node reports a healthy cluster of n nodes.
func (d *demo) waitHealthy(n int, within time.Duration) error {
	ctx, cancel := context.WithTimeout(d.e.ctx, within)
	defer cancel()
	last := "no node answers"
	for {
		for _, node := range d.info.Nodes {
			r, err := nodeStatus(ctx, node.Socket)
			if err != nil {
				continue
			}
			last = strings.Join(r.Problems, "; ")
			if r.Healthy && len(r.Nodes) == n {
				return nil
			}
			if len(r.Nodes) != n {
				last = fmt.Sprintf("%d of %d nodes", len(r.Nodes), n)
			}
		}
		for _, node := range d.info.Nodes {
			d.mu.Lock()
			p := d.procs[node.Name]
			d.mu.Unlock()
			if p == nil {
				continue
			}
			select {
			case <-p.done:
				return fmt.Errorf("%s has ended:\n%s", node.Name, tail(filepath.Join(filepath.Dir(node.Config), "log")))
			default:
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the cluster is not healthy after %s: %s", within, last)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func nodeStatus(ctx context.Context, socket string) (*adminpb.ClusterStatusResponse, error) {
	a, err := dialSocket(socket)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	return unary(ctx, a.ClusterStatus, &adminpb.ClusterStatusRequest{})
}

// account makes the demo's account, or gives it a new password.
func (d *demo) account() error {
	var raw [10]byte
	if _, err := rand.Read(raw[:]); err != nil {
		return err
	}
	d.info.Account = demoAccount{
		Address:  "demo@altmail.example",
		Password: strings.ToLower(base32.StdEncoding.EncodeToString(raw[:])),
	}
	ctx, cancel := context.WithTimeout(d.e.ctx, 30*time.Second)
	defer cancel()
	a, err := dialSocket(d.info.Nodes[0].Socket)
	if err != nil {
		return err
	}
	if _, err := unary(ctx, a.ShowAccount, &adminpb.ShowAccountRequest{Address: d.info.Account.Address}); err == nil {
		_, err := unary(ctx, a.SetPassword, &adminpb.SetPasswordRequest{Address: d.info.Account.Address, Password: []byte(d.info.Account.Password)})
		return err
	}
	_, err = unary(ctx, a.AddAccount, &adminpb.AddAccountRequest{Address: d.info.Account.Address, Password: []byte(d.info.Account.Password), QuotaBytes: uint64(config.Default().Limits.DefaultQuota)})
	return err
}

// stopAll ends every node, also one that was started again by hand: the pid in
// a node's lock file counts when the lock is held.
func (d *demo) stopAll() {
	var wg sync.WaitGroup
	for _, n := range d.info.Nodes {
		pid, ok := datadir.Holder(n.DataDir)
		if !ok {
			continue
		}
		wg.Go(func() {
			if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
				return
			}
			deadline := time.Now().Add(20 * time.Second)
			for {
				if p, ok := datadir.Holder(n.DataDir); !ok || p != pid {
					break
				}
				if time.Now().After(deadline) {
					if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
						fmt.Fprintf(d.e.stderr, "%s: %v\n", n.Name, err)
					}
					break
				}
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
	wg.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.procs {
		// The loop above misses a node that had not taken its lock yet.
		if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
			fmt.Fprintf(d.e.stderr, "%v\n", err)
		}
		<-p.done
	}
}

// explain prints what to type into a mail client and what to kill.
func (d *demo) explain(w io.Writer) {
	n := d.info.Nodes
	a := d.info.Account
	fmt.Fprintf(w, "\nThe cluster is running. Account: %s  password: %s\n\n", a.Address, a.Password)
	rows := [][]string{}
	for _, x := range n {
		rows = append(rows, []string{x.Name, strconv.Itoa(x.PID), x.SMTP, x.Submissions, x.IMAPS, x.IMAP})
	}
	if err := table(w, []string{"NODE", "PID", "SMTP", "SUBMISSION (TLS)", "IMAP (TLS)", "IMAP (STARTTLS)"}, rows); err != nil {
		return
	}
	first, last := n[0], n[len(n)-1]
	send := func(at *demoNode, subject, text string) {
		fmt.Fprintf(w, `  printf 'Subject: %s\r\n\r\n%s\r\n' | curl -sS smtp://%s --mail-from you@example.org --mail-rcpt %s -T -`+"\n", subject, text, at.SMTP, a.Address)
	}
	read := func(uid int) {
		fmt.Fprintf(w, "  curl -sSk 'imaps://%s/INBOX;UID=%d' -u %s:%s\n", last.IMAPS, uid, a.Address, a.Password)
	}
	fmt.Fprintf(w, "\nIn a mail client, use IMAP %s and SMTP %s, both with SSL/TLS.\nThe user name is the whole address. Accept the self-signed certificate.\n", last.IMAPS, last.Submissions)
	fmt.Fprintf(w, "\nIn another terminal, deliver a message to %s:\n", first.Name)
	send(first, "one", "It works.")
	if len(n) < 3 { // the cluster would not survive a kill
		fmt.Fprintln(w, "Read it:")
		read(1)
	} else {
		fmt.Fprintf(w, "Kill that node and read the message from %s:\n  kill -9 %d\n", last.Name, first.PID)
		read(1)
		fmt.Fprintln(w, "The other nodes still accept mail:")
		send(n[1], "two", "It still works.")
		read(2)
		fmt.Fprintf(w, "Start %s again:\n  %s serve --config %s &\n", first.Name, d.exe, first.Config)
	}
	fmt.Fprintf(w, "Show the cluster:\n  %s cluster status --config %s\n", d.exe, last.Config)
	fmt.Fprintln(w, "\nEach node's log is beside its altmail.toml. Ctrl-C ends the demo.")
}

// progress reports a step of the start to a person who waits for it.
func (d *demo) progress(format string, a ...any) {
	if d.verbose {
		fmt.Fprintf(d.e.stderr, format+"\n", a...)
	}
}

// tail returns the last lines of a log.
func tail(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	var last []string
	s := bufio.NewScanner(f)
	for s.Scan() {
		if last = append(last, s.Text()); len(last) > 20 {
			last = last[1:]
		}
	}
	return strings.Join(last, "\n")
}

// adminOf dials a demo node.
func adminOf(n *demoNode) (adminpbconnect.AdminClient, error) { return dialSocket(n.Socket) }
