// Package namespace gives a test a network of its own, so that its addresses and routes hide nothing
// from the other programs of the machine.
package namespace

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// marker is the variable that is set inside the namespaces.
const marker = "ALTMAIL_TEST_NAMESPACES"

// Enter reports whether a top-level test has its own network, with only loopback and a resolv.conf
// that names 127.0.0.1. If not, it runs the test again in new namespaces and fails if that run does;
// the caller then returns. It needs root on Linux, unshare and ip.
func Enter(t *testing.T) bool {
	t.Helper()
	if os.Getenv(marker) != "" {
		return true
	}
	conf := filepath.Join(t.TempDir(), "resolv.conf")
	err := os.WriteFile(conf, []byte("nameserver 127.0.0.1\noptions trust-ad timeout:2\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "unshare", "--net", "--pid", "--kill-child", "--mount-proc", "sh", "-ec",
		`ip link set lo up; chmod 644 "$0"; mount --bind "$0" /etc/resolv.conf; "$@"; exit`,
		conf, os.Args[0], "-test.run=^"+t.Name()+"$",
		fmt.Sprint("-test.v=", testing.Verbose()), fmt.Sprint("-test.short=", testing.Short()))
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			cmd.Args = append(cmd.Args, "-"+f.Name+"="+f.Value.String())
		}
	})
	cmd.Env = append(os.Environ(), marker+"=1")
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
	return false
}
