package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/dns/dnstest"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"altmail": main})
}

// TestScripts plays testdata/script: the command as an operator types it, each
// call a process of its own. Beyond testscript's own commands:
//
//	exits CODE args...     runs altmail and expects that exit code; with --json, see checkJSON
//	await CODE args...     repeats altmail until it exits with that code
//	awaitfile FILE         waits until the file exists and is not empty
//	nodeconfig NAME [SOURCE]  writes NAME.toml for a node on free loopback
//	                       ports, with its data in NAME and its key in NAME.key;
//	                       the key comes from SOURCE: file, credential, passphrase
//	moves NAME             gives a node another address between nodes, by its
//	                       configuration
//	term NAME              sends SIGTERM to the node that runs in NAME
//	mailtree, dovecot, holds  are for migrations, see script_import_test.go
//	configure, certificate, reload, monitor  see script_status_test.go
//	zone [FILE...]         serves the files' DNS records at $RESOLVER
//	smarthost, submit, prints  see script_queue_test.go
//	receive                see script_trace_test.go
//	crash NAME             sends SIGKILL and waits until it is gone
//	$MESSAGES              the number of messages in migration scripts
//	greets NAME SERVICE TEXT [CLIENT]  reads the first line of smtp, imap or
//	                       lmtp, as a proxy of a client's address if there is one
//	announces NAME         prints the replies of smtp to EHLO and of imap to CAPABILITY
//	guess NAME COUNT AT-LEAST  makes failed logins; the last must be delayed
//	drain NAME USER PASSWORD  sends SIGTERM under clients in every state, which
//	                       must be notified at once
func TestScripts(t *testing.T) {
	t.Parallel()
	testscript.Run(t, testscript.Params{
		Dir:                "testdata/script",
		Cmds:               listScriptCommands(),
		Condition:          checkCondition,
		RequireUniqueNames: true,
		Setup: func(env *testscript.Env) error {
			provideNameServer(t, env)
			n := 5000
			if raceDetector {
				n = 2000
			}
			env.Setenv("MESSAGES", strconv.Itoa(n))
			return nil
		},
	})
}

func listScriptCommands() map[string]func(*testscript.TestScript, bool, []string) {
	return map[string]func(*testscript.TestScript, bool, []string){
		"configure": cmdConfigure, "certificate": cmdCertificate, "reload": cmdReload, "monitor": cmdMonitor, "capture": cmdCapture,
		"announces": cmdAnnounces, "smarthost": cmdSmarthost, "submit": cmdSubmit, "receive": cmdReceive, "prints": cmdPrints,
		"exits": cmdExits, "await": cmdAwait, "awaitfile": cmdAwaitFile, "nodeconfig": cmdNodeConfig,
		"zone": cmdZone, "term": cmdTerm, "crash": cmdCrash, "greets": cmdGreets, "guess": cmdGuess, "drain": cmdDrain,
		"site":     cmdSite,
		"mailtree": cmdMailTree, "keysource": cmdKeySource, "moves": cmdMoves, "shake": cmdShake, "dovecot": cmdDovecot, "holds": cmdHolds,
	}
}

// checkCondition gives scripts the condition [slow], which holds if the slow tests run.
func checkCondition(name string) (bool, error) {
	if name != "slow" {
		return false, fmt.Errorf("unknown condition %q", name)
	}
	return testkit.AreSlowTestsOn(), nil
}

// cmdCapture sets a variable to the first group of a pattern in the last standard output.
func cmdCapture(ts *testscript.TestScript, _ bool, args []string) {
	match := regexp.MustCompile(args[1]).FindStringSubmatch(ts.ReadFile("stdout"))
	if match == nil {
		ts.Fatalf("no match for %s", args[1])
	}
	ts.Setenv(args[0], match[1])
}

// patience is how long a script waits for a node: long, for busy machines.
const patience = 30 * time.Second

// altmail runs the command and returns its exit code.
func altmail(ts *testscript.TestScript, args []string) int {
	err := ts.Exec("altmail", args...)
	var ee *exec.ExitError
	switch {
	case err == nil:
		return exit.Done
	case errors.As(err, &ee):
		return ee.ExitCode()
	}
	ts.Fatalf("altmail did not run: %v", err)
	return -1
}

func codeArg(ts *testscript.TestScript, neg bool, args []string) int {
	if neg || len(args) < 1 {
		ts.Fatalf("usage: exits|await CODE args...")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	return want
}

func cmdExits(ts *testscript.TestScript, neg bool, args []string) {
	want := codeArg(ts, neg, args)
	if got := altmail(ts, args[1:]); got != want {
		ts.Fatalf("exit code %d, want %d", got, want)
	}
	checkJSON(ts, want, args[1:])
}

func cmdAwait(ts *testscript.TestScript, neg bool, args []string) {
	want := codeArg(ts, neg, args)
	got := -1
	poll(ts, func() bool {
		got = altmail(ts, args[1:])
		return got == want
	}, func() { ts.Fatalf("exit code %d after %s, want %d", got, patience, want) })
	checkJSON(ts, want, args[1:])
}

func cmdAwaitFile(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: awaitfile FILE")
	}
	poll(ts, func() bool {
		info, err := os.Stat(ts.MkAbs(args[0]))
		return err == nil && info.Size() > 0
	}, func() { ts.Fatalf("%s is missing or empty after %s", args[0], patience) })
}

// poll asks until the answer is yes or patience ends.
func poll(ts *testscript.TestScript, ask func() bool, fail func()) {
	if !testkit.Poll(patience, 50*time.Millisecond, ask) {
		fail()
	}
}

func cmdNodeConfig(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 1 || len(args) > 2 {
		ts.Fatalf("usage: nodeconfig NAME [SOURCE]")
	}
	name := args[0]
	dir := ts.MkAbs(name)
	ts.Defer(func() { // setup starts nodes that the script does not know
		if pid, ok := datadir.LockOwner(dir); ok {
			ts.Logf("ending %s: %v", name, syscall.Kill(pid, syscall.SIGKILL))
		}
	})
	p, err := ports.Free(8)
	ts.Check(err)
	c := config.Default()
	c.Name, c.DataDir, c.Hostname = name, ts.MkAbs(name), name+".altmail.example"
	c.Key.File = ts.MkAbs(name + ".key")
	if len(args) == 2 {
		c.Key.Source, c.Key.Credential = args[1], name+".key"
	}
	c.Cluster.Listen = p[0]
	c.Cluster.MinNodes = 1 // most scripts run one node; status.txtar tests the warning
	c.SMTP.Listen, c.Submission.Listen, c.Submissions.Listen = p[1:2], p[2:3], p[3:4]
	c.LMTP.Listen, c.IMAP.Listen, c.IMAPS.Listen = p[4:5], p[5:6], p[6:7]
	c.Admin.HTTP = p[7]
	b := c.Encode()
	ts.Check(os.WriteFile(ts.MkAbs(name+".toml"), b, 0o600))
}

// cmdKeySource writes another source of the unlock key into a node's
// configuration.
func cmdKeySource(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: keysource NAME SOURCE")
	}
	editNodeFile(ts, args[0], func(c *config.Config) { c.Key.Source = args[1] })
}

// cmdSite sets cluster.site in a node's file: site NAME SITE.
func cmdSite(ts *testscript.TestScript, _ bool, args []string) {
	editNodeFile(ts, args[0], func(c *config.Config) { c.Cluster.Site = args[1] })
}

func editNodeFile(ts *testscript.TestScript, name string, edit func(*config.Config)) {
	file := ts.MkAbs(name + ".toml")
	c, err := config.Load(file)
	ts.Check(err)
	edit(c)
	ts.Check(os.WriteFile(file, c.Encode(), 0o600))
}

// zoneKey names the function that returns a script's DNS server.
type zoneKey struct{}

// provideNameServer gives a script the DNS server that its first command zone starts.
func provideNameServer(t *testing.T, env *testscript.Env) {
	env.Values[zoneKey{}] = sync.OnceValue(func() *dnstest.Server { return dnstest.Start(t, "") })
}

func cmdZone(ts *testscript.TestScript, neg bool, files []string) {
	if neg {
		ts.Fatalf("usage: zone [FILE...]")
	}
	var zone string
	for _, f := range files {
		zone += ts.ReadFile(f)
	}
	s := ts.Value(zoneKey{}).(func() *dnstest.Server)()
	s.Set(zone)
	ts.Setenv("RESOLVER", s.Addr)
}

func cmdMoves(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: moves NAME")
	}
	file := ts.MkAbs(args[0] + ".toml")
	c, err := config.Load(file)
	ts.Check(err)
	p, err := ports.Free(1)
	ts.Check(err)
	c.Cluster.Listen = p[0]
	ts.Check(os.WriteFile(file, c.Encode(), 0o600))
}

// holder is the process that serves a node, by its lock file.
func holder(ts *testscript.TestScript, neg bool, args []string) int {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: term|crash NAME")
	}
	pid, ok := datadir.LockOwner(ts.MkAbs(args[0]))
	if !ok {
		ts.Fatalf("no process runs in %s", args[0])
	}
	return pid
}

func cmdTerm(ts *testscript.TestScript, neg bool, args []string) {
	ts.Check(syscall.Kill(holder(ts, neg, args), syscall.SIGTERM))
}

func cmdCrash(ts *testscript.TestScript, neg bool, args []string) {
	pid := holder(ts, neg, args)
	ts.Check(syscall.Kill(pid, syscall.SIGKILL))
	poll(ts, func() bool {
		_, ok := datadir.LockOwner(ts.MkAbs(args[0]))
		return !ok
	}, func() { ts.Fatalf("%d outlives SIGKILL", pid) })
}

func cmdGreets(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 || len(args) > 4 {
		ts.Fatalf("usage: greets NAME SERVICE TEXT [CLIENT]")
	}
	conn, err := net.DialTimeout("tcp", plain(ts, args[0], args[1]), patience)
	ts.Check(err)
	defer conn.Close()
	ts.Check(conn.SetDeadline(time.Now().Add(patience)))
	if len(args) == 4 {
		_, err := fmt.Fprintf(conn, "PROXY TCP4 %s 127.0.0.1 4711 143\r\n", args[3])
		ts.Check(err)
	}
	b := make([]byte, 512)
	n, err := conn.Read(b)
	ts.Check(err)
	if !bytes.Contains(b[:n], []byte(args[2])) {
		ts.Fatalf("%s greets %q, not with %q", args[1], b[:n], args[2])
	}
}
