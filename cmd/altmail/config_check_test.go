package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestConfigCheckAsServiceUser: root can read every file, so the check must not
// run as root. One run reports all problems.
func TestConfigCheckAsServiceUser(t *testing.T) {
	dir := t.TempDir()
	c := config.Default()
	c.Name, c.DataDir, c.Key.File = "n", filepath.Join(dir, "data"), filepath.Join(dir, "unlock.key")
	c.Cluster.Listen, c.Cluster.Advertise = "127.0.0.1:0", "no..such:7190"
	c.SMTP.Listen, c.Submission.Listen, c.Submissions.Listen = nil, nil, nil
	c.IMAP.Listen, c.IMAPS.Listen = []string{"127.0.0.1:1"}, []string{"127.0.0.1:1"}
	c.TLS.CertFile, c.TLS.KeyFile = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	c.Outbound.CAFile = filepath.Join(dir, "ca.pem")
	c.Outbound.Smarthost = "r:25"
	c.Outbound.SmarthostUser = "u"
	c.Outbound.SmarthostPasswordFile = c.TLS.KeyFile
	file := filepath.Join(dir, "altmail.toml")
	err := errors.Join(os.WriteFile(file, c.Encode(), 0o644), os.WriteFile(c.TLS.KeyFile, nil, 0), os.Mkdir(c.DataDir, 0o700))
	if os.Geteuid() == 0 {
		err = errors.Join(err, os.Chown(c.DataDir, 65534, 65534))
	}
	testkit.NoError(t, err)
	// A process of its own, because the command gives up root.
	cmd := exec.CommandContext(t.Context(), "altmail", "config", "check", "--config", file)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != exit.Config {
		t.Fatalf("%v: %s", err, out)
	}
	for _, want := range []string{"key.pem: the user ", "no..such does not resolve", "is also in imap.listen", "outbound.ca_file", "smarthost_password_file"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("no %q in: %s", want, out)
		}
	}
}
