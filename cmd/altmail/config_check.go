package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/cmd/altmail/server/upgrade"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/smtp/junk"
)

type configCheckCmd struct {
	configFlag
	jsonFlag
	User       string `help:"User that runs the node. Default, when run by root: the owner of data_dir." placeholder:"NAME"`
	SyntaxOnly bool   `help:"Check only the file's contents, for example on another host."`
}

func (c *configCheckCmd) Run(e *env) error {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	scope := "syntax only"
	p := &preflight{e: e, cfg: cfg, problems: []string{}, warnings: []string{}}
	if !c.SyntaxOnly {
		p.running = isListening(cfg.AdminSocket())
		p.checkUpgrade()
		p.mergeClusterSettings()
		// Ports come first: the service may bind low ones, but its user alone may not.
		p.checkPorts()
		p.checkName()
		p.user, err = c.becomeServiceUser(cfg)
		if err != nil {
			return err
		}
		p.checkFiles(c.Config)
		scope = "checked as the user " + p.user
	}
	if c.JSON {
		err = json.NewEncoder(e.stdout).Encode(map[string][]string{"problems": p.problems, "warnings": p.warnings})
	}
	switch {
	case len(p.problems) > 0:
		return exit.Errorf(exit.Config, "%s: the node would not start or not work:\n  %s",
			c.Config, strings.Join(slices.Concat(p.problems, p.warnings), "\n  "))
	case len(p.warnings) > 0:
		return exit.Errorf(exit.Partly, "%s: the node would start, but:\n  %s", c.Config, strings.Join(p.warnings, "\n  "))
	case !c.JSON:
		_, err = fmt.Fprintf(e.stdout, "%s: good (%s)\n", c.Config, scope)
	}
	return err
}

// findServiceUser returns the user that runs the node. me is the id of the calling user.
func (c *configCheckCmd) findServiceUser(cfg *config.Config, me string) (*user.User, error) {
	if c.User != "" {
		u, err := user.Lookup(c.User)
		if err != nil {
			return nil, exit.Errorf(exit.Usage, "--user: %w", err)
		}
		return u, nil
	}
	u := &user.User{Uid: me, Username: me}
	var st unix.Stat_t
	if me == "0" && unix.Stat(cfg.DataDir, &st) == nil {
		u = &user.User{Uid: fmt.Sprint(st.Uid), Gid: fmt.Sprint(st.Gid), Username: fmt.Sprint(st.Uid)}
	}
	if u.Uid == "0" && c.Config == defaultConfig {
		// systemd creates the data directory for this user.
		if unit, err := user.Lookup("altmail"); err == nil {
			return unit, nil
		}
	}
	if known, err := user.LookupId(u.Uid); err == nil {
		return known, nil
	}
	return u, nil
}

// becomeServiceUser gives up root for the rest of the process, so that the kernel
// decides what the node can read. It returns the name of the resulting user.
func (c *configCheckCmd) becomeServiceUser(cfg *config.Config) (string, error) {
	me := strconv.Itoa(os.Geteuid())
	u, err := c.findServiceUser(cfg, me)
	if err != nil {
		return "", err
	}
	if u.Uid == me {
		return u.Username, nil
	}
	groups, err := u.GroupIds()
	if err != nil {
		return "", err
	}
	var ids []int
	for _, s := range append([]string{u.Uid, u.Gid}, groups...) {
		id, err := strconv.Atoi(s)
		if err != nil {
			return "", err
		}
		ids = append(ids, id)
	}
	uid, gids := ids[0], ids[1:]
	if err := errors.Join(syscall.Setgroups(gids), syscall.Setgid(gids[0]), syscall.Setuid(uid)); err != nil {
		return "", exit.Errorf(exit.NotAllowed, "cannot check as the user %s; run this as root or as that user: %w",
			u.Username, err)
	}
	return u.Username, nil
}

// preflight tests what a node needs from its host and collects all problems.
type preflight struct {
	e        *env
	cfg      *config.Config
	running  bool
	user     string
	problems []string
	warnings []string // the node would start
}

func (p *preflight) fail(format string, a ...any) {
	p.problems = append(p.problems, fmt.Sprintf(format, a...))
}

func (p *preflight) addWarning(format string, a ...any) {
	p.warnings = append(p.warnings, fmt.Sprintf(format, a...))
}

func (p *preflight) note(format string, a ...any) {
	fmt.Fprintf(p.e.stderr, "note: "+format+"\n", a...)
}

// checkUpgrade checks that this program may replace that of the running node. The package then
// does not restart a node into a refusal. server.CheckStart covers a stopped node.
func (p *preflight) checkUpgrade() {
	if !p.running {
		return
	}
	status, err := adminclient.FetchStatus(p.e.ctx, p.cfg.AdminSocket())
	if err != nil {
		p.note("the cluster's feature level was not checked: %s", formatError(err))
		return
	}
	if err := upgrade.CheckStatus(status); err != nil {
		p.fail("%v", err)
	}
}

// mergeClusterSettings makes the checks see the settings that a restart would apply.
func (p *preflight) mergeClusterSettings() {
	ctx, cancel := context.WithTimeout(p.e.ctx, 3*time.Second)
	defer cancel()
	a, err := adminclient.Dial(p.cfg.AdminSocket())
	if err != nil {
		p.note("the cluster's settings were not checked: %s", formatError(err))
		return
	}
	live, err := a.ListSettings(ctx, &adminpb.ListSettingsRequest{})
	if err != nil {
		p.note("the cluster's settings were not checked: %s", formatError(err))
		return
	}
	values := map[string]string{}
	for _, s := range live.Settings {
		if s.Origin == config.FromCluster {
			values[s.Key] = s.Value
		}
	}
	var refused map[string]error
	p.cfg, refused = p.cfg.Merge(values)
	for _, key := range slices.Sorted(maps.Keys(refused)) {
		p.addWarning("it would ignore the cluster's %s (%v); correct the file, or run altmail config unset %[1]s",
			key, refused[key])
	}
}

// checkPorts binds all TCP addresses at once, which also finds duplicates.
func (p *preflight) checkPorts() {
	var own []string // addresses of the running node; a restart frees them
	if p.running {
		st, err := adminclient.FetchStatus(p.e.ctx, p.cfg.AdminSocket())
		if err != nil || len(st.Listeners) == 0 {
			p.note("ports were not checked: the running node did not report which ones it holds")
			return
		}
		own = st.Listeners
	}
	port := func(addr string) string { return addr[strings.LastIndex(addr, ":")+1:] }
	seen := map[string]string{}
	for _, a := range p.cfg.Listeners() {
		if other := seen[a.Addr]; other != "" && port(a.Addr) != "0" {
			p.fail("%s: %s is also in %s; choose another port", a.Key, a.Addr, other)
			continue
		}
		seen[a.Addr] = a.Key
		if strings.HasPrefix(a.Addr, "unix:") {
			continue
		}
		l, err := net.Listen("tcp", a.Addr)
		switch {
		case err == nil:
			defer l.Close()
		case errors.Is(err, syscall.EADDRINUSE):
			report := p.fail
			if config.IsWebListener(a.Key) {
				report = p.addWarning
			}
			if !slices.ContainsFunc(own, func(o string) bool { return port(o) == port(a.Addr) }) {
				report("%s: %s is in use; stop the program that listens there, or choose another port", a.Key, a.Addr)
			}
		case errors.Is(err, os.ErrPermission):
			p.note("%s: %s was not checked; that needs root", a.Key, a.Addr)
		default:
			p.fail("%s: %v; use an address of this host", a.Key, err)
		}
	}
}

func (p *preflight) checkName() {
	ctx, cancel := context.WithTimeout(p.e.ctx, 10*time.Second)
	defer cancel()
	host, _, err := net.SplitHostPort(p.cfg.Cluster.AdvertiseAddr())
	if err != nil {
		p.fail("cluster.advertise: %v", err)
		return
	}
	if _, err := net.DefaultResolver.LookupHost(ctx, host); err != nil {
		p.fail("cluster.advertise: %s does not resolve; add it to DNS or use an IP address (%v)", host, err)
	}
}

func (p *preflight) checkFiles(configFile string) {
	cfg := p.cfg
	p.checkReadable("--config", configFile)
	if cfg.TLS.CertFile != "" {
		p.checkCertificate()
	}
	p.checkOutbound()
	p.checkJunk()
	p.checkSocket("admin.socket", cfg.AdminSocket())
	for _, a := range cfg.Listeners() {
		if path, ok := strings.CutPrefix(a.Addr, "unix:"); ok {
			p.checkSocket(a.Key, path)
		}
	}
	if p.checkData() {
		p.checkKey()
	}
}

func (p *preflight) checkCertificate() {
	t := p.cfg.TLS
	hasCert := p.checkReadable("tls.cert_file", t.CertFile)
	hasKey := p.checkReadable("tls.key_file", t.KeyFile)
	if !hasCert || !hasKey {
		return
	}
	c, err := t.Load()
	if err != nil {
		p.fail("%v", err)
		return
	}
	if time.Now().After(c.Leaf.NotAfter) {
		p.fail("tls.cert_file: the certificate expired on %s; renew it", c.Leaf.NotAfter.Format(time.DateOnly))
		return
	}
	p.warnings = append(p.warnings, condition.ListTexts(p.cfg.ListCertificateFlaws(c.Leaf, time.Now()))...)
}

func (p *preflight) checkOutbound() {
	o := p.cfg.Outbound
	if _, err := o.Roots(); err != nil {
		p.fail("%v", err)
	}
	if _, err := o.ReadSmarthostPassword(); err != nil {
		p.fail("%v", err)
	}
	p.checkSourceAddress("outbound.source_ipv4", o.SourceIPv4)
	p.checkSourceAddress("outbound.source_ipv6", o.SourceIPv6)
}

// checkSourceAddress checks that this host has the address, if one is set.
func (p *preflight) checkSourceAddress(key, address string) {
	if address == "" {
		return
	}
	l, err := net.ListenPacket("udp", net.JoinHostPort(address, "0"))
	if err != nil {
		p.fail("%s: %v; use an address of this host", key, err)
		return
	}
	l.Close()
}

// checkJunk only notes a filter that is not running: it may start after the node.
func (p *preflight) checkJunk() {
	if _, err := p.cfg.Junk.Password(); err != nil {
		p.fail("%v", err)
	}
	for _, peer := range p.cfg.Junk.Peers() {
		key, address := peer[0], peer[1]
		ctx, cancel := context.WithTimeout(p.e.ctx, 3*time.Second)
		conn, err := junk.Dial(ctx, address)
		cancel()
		switch {
		case err == nil:
			conn.Close()
		case errors.Is(err, os.ErrPermission):
			p.fail("%s: the user %s may not connect to %s", key, p.user, address)
		default:
			p.note("%s: %s does not answer now: %v", key, address, err)
		}
	}
}

func (p *preflight) checkReadable(key, path string) bool {
	err := unix.Access(path, unix.R_OK)
	if err != nil {
		p.fail("%s: %s: the user %s cannot read it: %v", key, path, p.user, err)
	}
	return err == nil
}

func (p *preflight) checkWritable(key, dir string) bool {
	err := unix.Access(dir+"/.", unix.W_OK)
	if err != nil {
		p.fail("%s: the user %s cannot create files in %s: %v", key, p.user, dir, err)
	}
	return err == nil
}

func (p *preflight) checkSocket(key, path string) {
	if limit := len(unix.RawSockaddrUnix{}.Path) - 1; len(path) > limit {
		p.fail("%s: %s is longer than %d bytes; choose a shorter path", key, path, limit)
	}
	// The unit creates /run/altmail at each start.
	if dir := filepath.Dir(path); dir != filepath.Clean(p.cfg.DataDir) && dir != "/run/altmail" {
		p.checkWritable(key, dir)
	}
}

// checkData reports whether the user can use the data directory, or create it.
func (p *preflight) checkData() bool {
	dir := p.cfg.DataDir
	for errors.Is(unix.Access(dir, unix.F_OK), os.ErrNotExist) {
		dir = filepath.Dir(dir)
	}
	if !p.checkWritable("data_dir", dir) {
		return false
	}
	err := filepath.WalkDir(p.cfg.DataDir+"/", func(path string, _ fs.DirEntry, err error) error {
		if filepath.Base(path) == "lost+found" {
			return fs.SkipDir
		}
		if err != nil {
			return describeAccessError(path, err)
		}
		return describeAccessError(path, unix.Access(path, unix.R_OK|unix.W_OK))
	})
	if err != nil {
		p.fail("data_dir: %v; run chown -R %s: %s", err, p.user, p.cfg.DataDir)
	}
	return err == nil
}

func (p *preflight) checkKey() {
	cfg := p.cfg
	isNode := unix.Access(cfg.KeyringPath(), unix.F_OK) == nil
	if !isNode {
		if err := server.CheckNoStores(cfg, exit.Config); err != nil {
			p.fail("data_dir: %v", err)
			return
		}
		p.note("%s has no keyring; a new node needs altmail cluster init or cluster join before it starts", cfg.DataDir)
	}
	key := keyring.FileSource{Path: cfg.Key.File}
	if cfg.Key.Source != config.SourceFile {
		p.note("the unlock key was not checked: it comes from %s at the start", cfg.KeyPlace())
		return
	}
	if !isNode && errors.Is(unix.Access(key.Path, unix.F_OK), os.ErrNotExist) {
		p.checkWritable("key.file", filepath.Dir(key.Path)) // init and join create it
		return
	}
	if !p.checkReadable("key.file", key.Path) {
		return
	}
	if !isNode {
		if _, err := key.UnlockKey(keyring.Params{}); err != nil {
			p.fail("key.file: %v", err)
		}
		return
	}
	if err := keyring.Verify(cfg.KeyringPath(), key); err != nil {
		p.fail("key.file: %v", err)
		return
	}
	if p.running {
		return
	}
	if err := server.CheckStart(cfg, key); err != nil {
		p.fail("data_dir: %v", err)
	}
}

// describeAccessError adds the path to err. It returns nil for a file that is gone, because a
// running node removes files.
func describeAccessError(path string, err error) error {
	if err == nil || errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("%s: %w", path, err)
}
