package demo

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// TestDemoJSON: the line demo --json prints, which fault runs and people's
// scripts read. Keys may be added at the end; none may change.
func TestDemoJSON(t *testing.T) {
	b, err := json.Marshal(Info{
		Nodes: []*Node{{
			Name: "node1", PID: 4711, DataDir: "/d/node1/data", Config: "/d/node1/altmail.toml",
			SMTP: "127.0.0.1:1", Submission: "127.0.0.1:2", Submissions: "127.0.0.1:3",
			IMAP: "127.0.0.1:4", IMAPS: "127.0.0.1:5", LMTP: "127.0.0.1:6",
			Admin: "127.0.0.1:7", Socket: "/d/node1/data/admin.sock", ManageSieve: "127.0.0.1:8", Web: "127.0.0.1:9", POP3S: "127.0.0.1:10", POP3: "127.0.0.1:11",
		}},
		Account: Account{Address: "demo@altmail.example", Password: "secret"},
	})
	testkit.NoError(t, err)
	const want = `{"nodes":[{"name":"node1","pid":4711,"data_dir":"/d/node1/data","config":"/d/node1/altmail.toml",` +
		`"smtp":"127.0.0.1:1","submission":"127.0.0.1:2","submissions":"127.0.0.1:3",` +
		`"imap":"127.0.0.1:4","imaps":"127.0.0.1:5","lmtp":"127.0.0.1:6","admin":"127.0.0.1:7",` +
		`"socket":"/d/node1/data/admin.sock","managesieve":"127.0.0.1:8","web":"127.0.0.1:9","pop3s":"127.0.0.1:10","pop3":"127.0.0.1:11"}],` +
		`"account":{"address":"demo@altmail.example","password":"secret"}}`
	if string(b) != want {
		t.Errorf("demo --json prints\n%s\nwant\n%s", b, want)
	}
}

// TestStopStarting: a node that has not got as far as its lock is ended as well.
func TestStopStarting(t *testing.T) {
	dir := t.TempDir()
	exe := filepath.Join(dir, "node")
	testkit.NoError(t, os.WriteFile(exe, []byte("#!/bin/sh\nexec sleep 600\n"), 0o700))
	n := &Node{Name: "node1", Config: filepath.Join(dir, "altmail.toml"), DataDir: filepath.Join(dir, "data")}
	d := &Cluster{Context: t.Context(), Stderr: io.Discard, Exe: exe}
	d.Info.Nodes = []*Node{n}
	testkit.NoError(t, d.Serve(n))
	stopped := make(chan struct{})
	go func() { d.Stop(); close(stopped) }()
	select {
	case <-stopped:
	case <-time.After(time.Minute):
		t.Error("it runs on")
		_ = d.procs[n.Name].cmd.Process.Kill() // which lets Stop return
		<-stopped
	}
}
