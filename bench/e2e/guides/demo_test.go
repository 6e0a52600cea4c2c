//go:build e2e && linux

package guides

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestDemo follows "Try it". The demo must print the README's commands with the
// values filled in, and they must show the message.
func TestDemo(t *testing.T) {
	try := readGuide(t, "README.md").section(t, "Try it")
	t.Log(shell(t, root, try[0].text+" --check"))

	demo := exec.Command("bash", "-c", try[0].text)
	demo.Dir, demo.Stderr, demo.SysProcAttr = root, os.Stderr, &syscall.SysProcAttr{Setpgid: true}
	stdout, err := demo.StdoutPipe()
	testkit.NoError(t, err)
	testkit.NoError(t, demo.Start())
	defer func() {
		testkit.NoError(t, syscall.Kill(-demo.Process.Pid, syscall.SIGINT))
		_, err := io.Copy(io.Discard, stdout) // until the demo has stopped its nodes
		testkit.NoError(t, err)
		t.Logf("go run after Ctrl-C: %v", demo.Wait())
	}()
	printed := ""
	for s := bufio.NewScanner(stdout); !strings.Contains(printed, "Ctrl-C") && s.Scan(); {
		printed += s.Text() + "\n"
	}
	t.Log(printed)

	placeholder := regexp.MustCompile(`(SMTP|IMAPS|PID)\d|PASSWORD`)
	mail := ""
	for _, c := range try[1:] {
		line := regexp.MustCompile(placeholder.ReplaceAllLiteralString(regexp.QuoteMeta(c.text), `\S+`)).FindString(printed)
		if line == "" {
			t.Fatalf("the demo does not print: %s", c.text)
		}
		// An election follows the kill, and can outlast a command on a busy machine.
		mail += repeat(t, always, "", "bash", "-c", line)
	}
	if !strings.Contains(mail, "It works.") {
		t.Errorf("the commands printed:\n%s", mail)
	}
}
