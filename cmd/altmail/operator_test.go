package main

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// TestOthersData: root makes no files in the data directory of a node that runs
// as another user, which could not open them and would not start again.
func TestOthersData(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can write in the directories of others")
	}
	const other = 65534
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	testkit.NoError(t, os.Mkdir(data, 0o700))
	testkit.NoError(t, os.Chown(data, other, other))
	conf := filepath.Join(dir, "altmail.toml")
	text := fmt.Sprintf("name = 'n1'\ndata_dir = '%s'\n[key]\nfile = '%s/key'\n[cluster]\nadvertise = '127.0.0.1:1'\n", data, dir)
	testkit.NoError(t, os.WriteFile(conf, []byte(text), 0o600))
	for _, verb := range []string{"cluster init", "cluster recover --dry-run", "check", "serve"} {
		ctx, end := context.WithTimeout(t.Context(), 10*time.Second) // stops a node that wrongly starts serving
		var said bytes.Buffer
		code := run(ctx, append(strings.Fields(verb), "--config", conf), strings.NewReader(""), &said, &said)
		end()
		if code != exit.NotAllowed || !strings.Contains(said.String(), "give this command as that user") {
			t.Errorf("%s: exit code %d, %s", verb, code, said.String())
		}
	}
	if made, err := os.ReadDir(data); err != nil || len(made) > 0 {
		t.Errorf("root left %v, %v", made, err)
	}
}

// TestDeadSocket: a node that was killed leaves its socket, and is not running.
func TestDeadSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "admin.sock")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	testkit.NoError(t, err)
	l.SetUnlinkOnClose(false)
	testkit.NoError(t, l.Close())
	a, err := adminclient.Dial(path)
	testkit.NoError(t, err)
	_, err = a.Stats(t.Context(), &adminpb.StatsRequest{})
	if exit.Code(err) != exit.Unavailable || !strings.Contains(formatError(err), "the node is not running") {
		t.Errorf("exit code %d, %v", exit.Code(err), err)
	}
}

// A line with an invalid user is reported like other bad lines, and the import
// continues.
func TestPasswdFileBadUser(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	const hash = "{SSHA256}2C53J39GBsLRLTfHphRS6fcaG7E09dd21yZPAUo6DrQGJMS1"
	// Cia's password has a control character. Disa's is in Latin-1, which is no fault.
	lines := "anna:" + hash + "\nfax machine:" + hash + "\nbo@:" + hash + "\ncia:{PLAIN}sm\x01r\nbo:" + hash +
		"\ndisa:{PLAIN}sm\xf6r\n"
	testkit.NoError(t, os.WriteFile(file, []byte(lines), 0o600))
	var said bytes.Buffer
	c := accountImportPasswdCmd{File: file, Domain: "example.org", AcceptRisk: []string{riskPlain}}
	users, bad, err := c.readFile(&env{ctx: t.Context(), stderr: &said})
	if err != nil || bad != 3 || len(users) != 3 || users[1].address != "bo@example.org" {
		t.Errorf("%d users, %d bad, %v", len(users), bad, err)
	}
	if !strings.Contains(said.String(), `users:2: user "fax machine"`) {
		t.Errorf("said %s", said.String())
	}
}
