package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
)

// serviceUser is the user of the systemd unit.
const serviceUser = "altmail"

// findOwner returns the user that runs the node, or nil if that is the caller.
func (s *Setup) findOwner() (*syscall.Credential, error) {
	var st unix.Stat_t
	switch {
	case os.Geteuid() != 0:
		return nil, nil
	case unix.Stat(s.cfg.DataDir, &st) == nil && st.Uid != 0:
		return &syscall.Credential{Uid: st.Uid, Gid: st.Gid}, nil
	case !s.Packaged:
		return nil, nil
	}
	u, err := user.Lookup(serviceUser)
	if err != nil {
		return nil, exit.Errorf(exit.Config, "there is no user %s; install the package, or run: "+
			"useradd --system --user-group --shell /usr/sbin/nologin %[1]s", serviceUser)
	}
	uid, err := strconv.ParseUint(u.Uid, 10, 32)
	if err != nil {
		return nil, err
	}
	gid, err := strconv.ParseUint(u.Gid, 10, 32)
	if err != nil {
		return nil, err
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

// runAs calls f with the rights of a user, so that the node can open the files that f creates.
func runAs(owner *syscall.Credential, f func() error) (err error) {
	if owner == nil {
		return f()
	}
	gid := os.Getegid()
	if err := errors.Join(syscall.Setegid(int(owner.Gid)), syscall.Seteuid(int(owner.Uid))); err != nil {
		return fmt.Errorf("become the node's user: %w", err)
	}
	defer func() { err = errors.Join(err, syscall.Seteuid(0), syscall.Setegid(gid)) }()
	return f()
}

// makeSyncedDir is os.Mkdir for a directory that must outlast a power loss.
func makeSyncedDir(dir string, mode os.FileMode) error {
	if err := os.Mkdir(dir, mode); err != nil {
		return err
	}
	return disk.SyncDir(disk.Private, filepath.Dir(filepath.Clean(dir)))
}

// prepareDir creates a directory for a user, or gives an empty one to that user.
func prepareDir(dir string, mode os.FileMode, owner *syscall.Credential) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	if err := makeSyncedDir(dir, mode); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	isUsed := slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != "lost+found" })
	if owner == nil || isUsed {
		return nil
	}
	return os.Chown(dir, int(owner.Uid), int(owner.Gid))
}

// createNode writes a new file, and makes the node a member unless it is one. If the cluster
// refuses the node, it removes the files again.
func (s *Setup) createNode(isNew bool) error {
	c := s.cfg
	owner, err := s.findOwner()
	if err != nil {
		return err
	}
	var absent []string
	for _, path := range []string{c.KeyringPath(), c.Key.File, s.Path} {
		if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
			absent = append(absent, path)
		}
	}
	// The operator learns of both directories at once.
	configErr := prepareDir(filepath.Dir(s.Path), 0o750, owner)
	dataErr := prepareDir(c.DataDir, 0o700, owner)
	if err := errors.Join(configErr, dataErr); err != nil {
		return exit.Errorf(exit.NotAllowed, "%w; run this as root, or choose other places with --config and --data-dir",
			err)
	}
	return runAs(owner, func() error {
		if isNew {
			if err := datadir.WriteFile(s.Path, c.Encode()); err != nil {
				return exit.Errorf(exit.Config, "%w; the node's user must own %s", err, filepath.Dir(s.Path))
			}
			s.reportStep("wrote %s for %s (%s)", s.Path, c.Hostname, strings.Join(c.Addresses, ", "))
		}
		// Only a member can have its key elsewhere, or run.
		_, running := datadir.LockOwner(c.DataDir)
		keyIsElsewhere := c.Key.Source != config.SourceFile && s.hasKeyring()
		if s.FileOnly || running || keyIsElsewhere {
			return nil
		}
		return s.enrollNode(absent)
	})
}

// enrollNode makes the node a member. If that fails for good, it removes the files that this run made.
func (s *Setup) enrollNode(newFiles []string) error {
	err := s.Enroll()
	switch {
	case errors.Is(err, ErrMember):
		return nil
	case exit.Code(err) == exit.Unavailable: // the cluster may have bound the token to this node's key
		return fmt.Errorf("%w; run this command again", err)
	case err != nil:
		for _, path := range newFiles {
			if failed := os.Remove(path); failed != nil && !errors.Is(failed, os.ErrNotExist) {
				err = errors.Join(err, failed)
			}
		}
		if errors.Is(err, member.ErrNameTaken) {
			return fmt.Errorf("%w; otherwise add --hostname or --name", err)
		}
		return err
	}
	if s.Join {
		s.reportStep("%s has joined the cluster", s.cfg.Name)
	} else {
		s.reportStep("%s is the first node of a new cluster", s.cfg.Name)
	}
	return nil
}

// checkMount returns an error if the node cannot write to a directory of its container. In the image,
// the directory of the unlock key belongs to root, so that no key is made that ends with the container.
func (s *Setup) checkMount(dir string) error {
	if !s.InImage {
		return nil
	}
	if os.Geteuid() == 0 {
		return exit.Errorf(exit.NotAllowed, "run altmail setup as the image's own user, not as root")
	}
	if err := unix.Access(dir, unix.W_OK); err != nil {
		return exit.Errorf(exit.Config, "%s: %w; mount a directory there that belongs to the user %d, "+
			"as docs/container.md shows", dir, err, os.Geteuid())
	}
	return nil
}

// runsSystemd reports whether the host was booted with systemd; see sd_booted(3).
func runsSystemd() bool {
	_, err := os.Stat("/run/systemd/system")
	return err == nil
}

// hiddenDirs matches the places that ProtectHome and PrivateTmp in the unit hide.
var hiddenDirs = regexp.MustCompile(`^/(home|root|run/user|tmp|var/tmp)(/|$)`)

// allowDataDir lets the unit write to a data directory other than the default, unless a drop-in
// for that exists.
func (s *Setup) allowDataDir(ctx context.Context) error {
	const path = "/etc/systemd/system/altmail.service.d/data-dir.conf"
	if !s.Packaged || s.cfg.DataDir == defaultDataDir {
		return nil
	}
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	text := fmt.Sprintf("[Unit]\nRequiresMountsFor=%q\n\n[Service]\nReadWritePaths=%[1]q\n",
		strings.ReplaceAll(s.cfg.DataDir, "%", "%%"))
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		return err
	}
	s.reportStep("wrote %s", path)
	if !runsSystemd() {
		return nil
	}
	return exec.CommandContext(ctx, "systemctl", "daemon-reload").Run()
}

// startService enables and starts the unit. Without systemd, it starts the node in the background.
func (s *Setup) startService(ctx context.Context) error {
	_, err := exec.LookPath("systemctl")
	hasSystemctl := err == nil
	if s.Packaged && hasSystemctl {
		out, err := exec.CommandContext(ctx, "systemctl", "enable", "--now", "altmail").CombinedOutput()
		if err == nil {
			s.reportStep("the service runs, and starts at boot")
			return nil
		}
		if runsSystemd() {
			return fmt.Errorf("systemctl enable --now altmail: %w: %s; "+
				"altmail config check and journalctl -u altmail tell why", err, strings.TrimSpace(string(out)))
		}
	}
	if _, running := datadir.LockOwner(s.cfg.DataDir); running {
		return nil
	}
	return s.startInBackground(ctx)
}

func (s *Setup) startInBackground(ctx context.Context) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	owner, err := s.findOwner()
	if err != nil {
		return err
	}
	var log *os.File
	path := strings.TrimSuffix(s.Path, ".toml") + ".log"
	err = runAs(owner, func() (err error) {
		log, err = os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		return err
	})
	if err != nil {
		return err
	}
	defer log.Close()

	cmd := exec.Command(program, "serve", "--config", s.Path)
	cmd.Dir = "/"
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: owner}
	if owner != nil {
		allowLowPorts(cmd.SysProcAttr)
	}
	if err := cmd.Start(); err != nil {
		return err
	}

	ended := make(chan error, 1)
	go func() {
		ended <- cmd.Wait()
		close(ended)
	}()
	if s.InImage {
		s.stopNode = func() error { return stopProcess(cmd.Process, ended, path) }
	}
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case err := <-ended:
			return fmt.Errorf("the node has ended (%v); %s tells why", err, path)
		case <-time.After(pollEvery):
		}
		if _, err := adminclient.FetchStatus(ctx, s.cfg.AdminSocket()); err != nil {
			continue
		}
		if s.InImage {
			s.reportStep("the node runs until this command ends, and then needs a container of its own")
			return nil
		}
		s.addWarning("systemd does not run this node, so it is process %d and logs to %s; "+
			"make the host run this at boot: altmail serve --config %s",
			cmd.Process.Pid, path, s.Path)
		return nil
	}
}

// Close stops the node if Run has started it in a container, whose end would kill it. Any other node
// goes on running.
func (s *Setup) Close() error {
	if s.stopNode == nil {
		return nil
	}
	return s.stopNode()
}

// stopProcess stops a node, and waits for its result from ended.
func stopProcess(node *os.Process, ended <-chan error, logPath string) error {
	if err := node.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop the node: %w", err)
	}
	if err := <-ended; err != nil {
		return fmt.Errorf("the node has ended (%w); %s tells why", err, logPath)
	}
	return nil
}
