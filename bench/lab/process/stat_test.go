package process

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

func TestParseStat(t *testing.T) {
	s, err := parseStat(12, []byte("12 (a) b (c)) S 7 12 12 0 -1 4194304 100 0 0 0 11 22 33 44 20 0 1 0 5 6 7\n"))
	if err != nil || s.parent != 7 || s.CPU != 110*Tick || s.start != "5" {
		t.Errorf("%+v, %v", s, err)
	}
	for _, bad := range []string{"", "12 (a", "12 (a) S 1 2", "12 (a) S x 12 12 0 -1 4194304 100 0 0 0 11 22 33 44 20 0 1 0 5"} {
		if _, err := parseStat(12, []byte(bad)); err == nil {
			t.Errorf("%q: no error", bad)
		}
	}
}

// TestTree: a server's children are the server's.
func TestTree(t *testing.T) {
	sh := exec.Command("/bin/sh", "-c", "echo; cat; exit")
	in, err := sh.StdinPipe()
	testkit.NoError(t, err)
	out, err := sh.StdoutPipe()
	testkit.NoError(t, err)
	testkit.NoError(t, sh.Start())
	defer func() {
		in.Close()
		if err := sh.Wait(); err != nil {
			t.Error(err)
		}
	}()
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	deadline := time.Now().Add(10 * time.Second)
	for len(Tree(sh.Process.Pid)) != 2 && time.Now().Before(deadline) {
		<-time.After(time.Millisecond)
	}
	if tree := Tree(sh.Process.Pid); len(tree) != 2 || tree[0].PID != sh.Process.Pid {
		t.Errorf("a shell with a child: %v", tree)
	}
	if one, both := Tree(os.Getpid()), Tree(os.Getpid(), sh.Process.Pid); len(one) != len(both) {
		t.Errorf("a root below another is counted twice: %v", both)
	}
	if tree := Tree(1 << 29); len(tree) != 0 {
		t.Errorf("nobody: %v", tree)
	}
	if tree := Tree(os.Getpid()); len(tree) < 3 {
		t.Errorf("ourselves and the shell's two: %v", tree)
	}
}
