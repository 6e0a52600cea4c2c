package peers

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cluster/host/ports"
)

// postfix is Postfix in front of Dovecot, or a submission server if it has a smarthost.
type postfix struct {
	cfg     Config
	dovecot *dovecot
	keys    int // how many keys sign submissions: RSA, then Ed25519

	proc    *process.Process
	milters []*process.Process
	queue   string
	wrapper []string // a command that runs Postfix, or nil
}

func newPostfix(cfg Config) *postfix {
	return &postfix{cfg: cfg, dovecot: newDovecot(cfg, "dovecot-sdbox-zstd", format{sdbox: true, zstd: true})}
}

func (p *postfix) Name() string {
	if p.cfg.Smarthost != "" {
		return [...]string{"postfix", "postfix-opendkim-rsa", "postfix-opendkim"}[p.keys]
	}
	return "postfix-dovecot"
}

func (p *postfix) DeliveryOnly() bool { return true }
func (p *postfix) imaps() []string    { return p.dovecot.imaps() }

func (p *postfix) Note() string {
	return "SMTP to Postfix, whose 250 only says that the message is durable in its queue; LMTP from there to dovecot-sdbox-zstd, which shares the machine meanwhile and is behind at the end"
}

const postfixBin = "/usr/sbin/postfix"

// postfixServices are the services that an MX uses, none of them in a chroot.
const postfixServices = `postlog unix-dgram n - n - 1 postlogd
pickup unix n - n 60 1 pickup
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
verify unix - - n - 1 verify
flush unix n - n 1000? 0 flush
proxymap unix - - n - - proxymap
smtp unix - - n - - smtp
error unix - - n - - error
retry unix - - n - - error
discard unix - - n - - discard
lmtp unix - - n - - lmtp
anvil unix - - n - 1 anvil
scache unix - - n - 1 scache
`

func (p *postfix) Version(ctx context.Context) (string, error) {
	if _, err := p.cfg.findProgram(postfixBin); err != nil {
		return "", err
	}
	if os.Geteuid() != 0 {
		return "", fmt.Errorf("%w: Postfix runs as root only", ErrNotInstalled)
	}
	conf, err := p.cfg.findProgram("/usr/sbin/postconf")
	if err != nil {
		return "", err
	}
	v, err := commandOutput(ctx, conf, "-d", "-h", "mail_version")
	if err != nil {
		return "", err
	}
	dv, err := p.dovecot.Version(ctx)
	if err != nil {
		return "", err
	}
	return "Postfix " + v + ", " + dv, nil
}

func (p *postfix) Start(ctx context.Context, dir string) (*load.Target, error) {
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	t, err := p.dovecot.Start(ctx, filepath.Join(dir, "dovecot"))
	if err != nil {
		return nil, err
	}
	if p.cfg.Smarthost != "" {
		return t, startedOr(ctx, p, p.startRelay(ctx, dir, t))
	}
	var boxes strings.Builder
	for _, a := range t.Accounts {
		fmt.Fprintf(&boxes, "%s ok\n", a.Address)
	}
	if err := os.WriteFile(filepath.Join(dir, "boxes"), []byte(boxes.String()), 0o644); err != nil {
		return nil, startedOr(ctx, p, err)
	}
	addr, err := p.startMTA(ctx, dir, fmt.Sprintf("virtual_mailbox_domains = %s\nvirtual_mailbox_maps = texthash:%s/boxes\nvirtual_transport = lmtp:inet:%s",
		domain, dir, t.Delivery.Addrs[0]))
	if err != nil {
		return nil, startedOr(ctx, p, err)
	}
	return t, startedOr(ctx, p, p.completeTarget(ctx, t, addr))
}

// completeTarget makes Dovecot's target deliver to Postfix at addr, and waits for Postfix.
func (p *postfix) completeTarget(ctx context.Context, t *load.Target, addr string) error {
	mda, mta := p.dovecot.proc, p.proc
	t.Name = p.Name()
	t.Delivery = load.Delivery{Proto: load.SMTP, Addrs: []string{addr}}
	pids := []int{mta.Pid, mda.Pid}
	for _, m := range p.milters {
		pids = append(pids, m.Pid)
	}
	t.PIDs = func() []int { return pids }
	return waitFor(ctx, func() error { return errors.Join(mta.Ended(), mda.Ended()) },
		func() error { return probeDelivery(ctx, addr, load.SMTP) })
}

// startMTA starts Postfix with the given lines of main.cf and returns its address.
func (p *postfix) startMTA(ctx context.Context, dir, routing string) (string, error) {
	addrs, err := ports.Free(1)
	if err != nil {
		return "", err
	}
	bin, err := p.cfg.findProgram(postfixBin)
	if err != nil {
		return "", err
	}
	who, err := runAs("postfix")
	if err != nil {
		return "", err
	}
	conf := filepath.Join(dir, "conf")
	p.queue = filepath.Join(dir, "queue")
	data := filepath.Join(dir, "data")
	for _, d := range []string{conf, p.queue, data} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return "", err
		}
	}
	if err := who.chownFile(data); err != nil {
		return "", err
	}
	main := fmt.Sprintf(`compatibility_level = 3.6
queue_directory = %[1]s
data_directory = %[2]s
command_directory = /usr/sbin
daemon_directory = /usr/lib/postfix/sbin
mail_owner = postfix
setgid_group = postdrop
myhostname = localhost
myorigin = localhost
inet_interfaces = 127.0.0.1
inet_protocols = ipv4
mynetworks = 127.0.0.0/8
mydestination =
alias_maps =
local_recipient_maps =
%[3]s
smtpd_peername_lookup = no
message_size_limit = 104857600
mailbox_size_limit = 0
maillog_file = %[4]s/log
maillog_file_prefixes = /
`, p.queue, data, routing, dir)
	master := addrs[0] + " inet n - n - - smtpd\ntlsmgr unix - - n 1000? 1 tlsmgr\n" + postfixServices
	for name, text := range map[string]string{
		filepath.Join(conf, "main.cf"): main, filepath.Join(conf, "master.cf"): master,
	} {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			return "", err
		}
	}
	args := slices.Concat(p.wrapper, []string{bin, "-c", conf, "start-fg"})
	p.proc, err = process.Start(ctx, filepath.Join(dir, "pid"), filepath.Join(dir, "start.log"),
		exec.CommandContext(context.WithoutCancel(ctx), args[0], args[1:]...))
	return addrs[0], err
}

// Settle waits until the queue is empty.
func (p *postfix) Settle(ctx context.Context) error {
	return process.Poll(ctx, 50*time.Millisecond, func() (bool, error) {
		for _, sub := range []string{"incoming", "active", "deferred", "maildrop"} {
			empty := true
			err := filepath.WalkDir(filepath.Join(p.queue, sub), func(_ string, e fs.DirEntry, err error) error {
				if errors.Is(err, fs.ErrNotExist) {
					return nil // sent meanwhile
				}
				if err == nil && !e.IsDir() {
					empty = false
					return fs.SkipAll
				}
				return err
			})
			if err != nil || !empty {
				return false, err
			}
		}
		return true, nil
	})
}

func (p *postfix) Stop(ctx context.Context) error {
	var err error
	if p.proc != nil {
		err = stopPostfix(ctx, p.proc)
		p.proc = nil
	}
	for _, m := range p.milters {
		err = errors.Join(err, m.Stop(ctx))
	}
	p.milters = nil
	return errors.Join(err, p.dovecot.Stop(ctx))
}

// stopPostfix signals master itself, because the shell of start-fg passes no signal on.
func stopPostfix(ctx context.Context, p *process.Process) (err error) {
	for _, c := range process.Tree(p.Pid) {
		if name, rerr := os.Readlink(fmt.Sprintf("/proc/%d/exe", c.PID)); rerr == nil && filepath.Base(name) == "master" {
			err = errors.Join(err, c.Terminate())
		}
	}
	return errors.Join(err, p.Stop(ctx))
}
