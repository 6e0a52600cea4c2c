package peers

import (
	"context"
	"crypto/rand"
	"encoding/base32"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/load"
)

// Peer is a server that can be started to be measured. It is used by one
// goroutine at a time.
type Peer interface {
	// Name returns the peer's name in reports.
	Name() string
	// Note describes the settings that affect the figures.
	Note() string
	// DeliveryOnly is true of a peer that differs from another one only in how
	// mail comes in.
	DeliveryOnly() bool
	// Version returns the installed version, or ErrNotInstalled.
	Version(ctx context.Context) (string, error)
	// Start runs the server in dir, which it makes or which an earlier Start
	// of the same peer made, and returns once every account can log in.
	Start(ctx context.Context, dir string) (*load.Target, error)
	// Settle waits until all acknowledged mail is in its final place: queues are empty
	// and the data directories no longer change.
	Settle(ctx context.Context) error
	// Stop ends every process of the server. Afterwards none is left, also
	// when it returns an error.
	Stop(ctx context.Context) error
}

// ErrNotInstalled means that a peer's programs are not on this machine.
var ErrNotInstalled = errors.New("not installed")

// Config is common to all peers.
type Config struct {
	// Altmail is the altmail binary.
	Altmail string
	// Roots are directories searched for the peers' programs before /: a
	// package unpacked beside one that it conflicts with (dpkg -x).
	Roots []string
	// Accounts is their number. Default: DefaultAccounts.
	Accounts int
	// Smarthost, if set, makes altmail and Postfix accept submissions and send them to
	// this address in plain SMTP. Dovecot then only checks passwords for Postfix.
	Smarthost string
	// Dovecot is added to dovecot.conf.
	Dovecot string
	// RTT puts the nodes of altmail-3 apart.
	RTT lab.RTT
	// POP3S, if set, is the loopback address at which Dovecot or altmail's first node
	// serves POP3 with implicit TLS.
	POP3S string
}

// DefaultAccounts is the number of mailboxes work is spread over.
const DefaultAccounts = 32

// domain is that of every account.
const domain = "altmail.example"

// Names lists the peers in the order a comparison runs them by default; All
// has some more.
var Names = []string{
	"dovecot-sdbox-zstd", "altmail-3", "dovecot-sdbox-zstd-crypt", "altmail-1",
	"dovecot-sdbox", "dovecot-maildir", "postfix-dovecot",
}

// All returns every peer there is by name.
func All(cfg Config) map[string]Peer {
	if cfg.Accounts <= 0 {
		cfg.Accounts = DefaultAccounts
	}
	out := map[string]Peer{}
	for _, p := range []Peer{
		newDovecot(cfg, "dovecot-sdbox", format{sdbox: true}),
		newDovecot(cfg, "dovecot-sdbox-zstd", format{sdbox: true, zstd: true}),
		newDovecot(cfg, "dovecot-sdbox-zstd-crypt", format{sdbox: true, zstd: true, crypt: true}),
		newDovecot(cfg, "dovecot-maildir", format{}),
		newDovecot(cfg, "dovecot-maildir-zstd", format{zstd: true}),
		newPostfix(cfg),
		newAltmail(cfg, 1),
		newAltmail(cfg, 3),
	} {
		out[p.Name()] = p
	}
	for keys := 1; keys <= 2 && cfg.Smarthost != ""; keys++ {
		p := newPostfix(cfg)
		p.keys = keys
		out[p.Name()] = p
	}
	return out
}

// WithTLS returns the target as seen by clients that use the port with
// implicit TLS. Every peer's IMAP addresses come in pairs: the plain ones in
// IMAP.Addrs, the others kept by the peer.
func WithTLS(t *load.Target, addrs []string) *load.Target {
	c := *t
	c.IMAP = load.IMAP{Addrs: addrs, TLS: load.TLSImplicit}
	c.InsecureTLS = true
	return &c
}

// tlsAddrs is implemented by every peer in this package.
type tlsAddrs interface{ imaps() []string }

// IMAPS returns a started peer's addresses of IMAP with implicit TLS.
func IMAPS(p Peer) []string {
	if t, ok := p.(tlsAddrs); ok {
		return t.imaps()
	}
	return nil
}

// Cluster returns the nodes of a started altmail, and nil for other peers.
func Cluster(p Peer) *lab.Cluster {
	if a, ok := p.(*altmail); ok {
		return a.cluster
	}
	return nil
}

// findProgram returns the path of a program or file given by its absolute path in a
// Debian system, looked for in the roots first.
func (c Config) findProgram(paths ...string) (string, error) {
	for _, root := range append(slices.Clone(c.Roots), "/") {
		for _, p := range paths {
			full := filepath.Join(root, p)
			if st, err := os.Stat(full); err == nil && !st.IsDir() {
				return full, nil
			}
		}
	}
	return "", fmt.Errorf("%w: %s", ErrNotInstalled, paths[0])
}

// maxDir bounds a scratch directory's path: Unix sockets in it must fit into 108
// bytes.
const maxDir = 70

// makeDir makes a scratch directory that the peers' own users may enter.
func makeDir(dir string) error {
	if !filepath.IsAbs(dir) {
		return fmt.Errorf("%s is no absolute path", dir)
	}
	if len(dir) > maxDir {
		return fmt.Errorf("%s: a path longer than %d leaves no room for the sockets' names", dir, maxDir)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return nil
	}
	for d := dir; d != "/"; d = filepath.Dir(d) {
		st, err := os.Stat(d)
		if err != nil {
			return err
		}
		if st.Mode().Perm()&0o001 == 0 {
			return fmt.Errorf("%s may not be entered by the servers' own users", d)
		}
	}
	return nil
}

// accounts returns the n accounts of a directory; their passwords are drawn
// the first time and kept there.
func accounts(dir string, n int) ([]load.Account, error) {
	path := filepath.Join(dir, "passwords")
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		var s strings.Builder
		for range n {
			s.WriteString(password() + "\n")
		}
		b = []byte(s.String())
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		return nil, err
	}
	pw := strings.Fields(string(b))
	if len(pw) != n {
		return nil, fmt.Errorf("%s has %d accounts, not %d", dir, len(pw), n)
	}
	out := make([]load.Account, n)
	for i := range out {
		out[i] = load.Account{Address: fmt.Sprintf("user%02d@%s", i, domain), Password: pw[i]}
	}
	return out, nil
}

// password returns a random 80-bit password.
func password() string {
	var raw [10]byte
	// Read never fails: crypto/rand ends the process instead.
	_, _ = rand.Read(raw[:])
	return strings.ToLower(base32.StdEncoding.EncodeToString(raw[:]))
}

// commandOutput runs a program and returns its trimmed output.
func commandOutput(ctx context.Context, name string, args ...string) (string, error) {
	b, err := exec.CommandContext(ctx, name, args...).Output()
	var ee *exec.ExitError
	if errors.As(err, &ee) {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(name), err, strings.TrimSpace(string(ee.Stderr)))
	}
	if err != nil {
		return "", err
	}
	return strings.TrimSpace(string(b)), nil
}
