//go:build e2e && linux

package guides

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

const (
	root     = "../../../"
	patience = 2 * time.Minute
)

// command is a line with a prompt in a code block of a guide.
type command struct{ section, host, text string }

type guide []command

var prompt = regexp.MustCompile(`^([a-z0-9]*)[#$] (.+)`)

// readGuide reads a guide of this repository.
func readGuide(t *testing.T, path string) guide {
	t.Helper()
	return readGuideFile(t, root+path)
}

func readGuideFile(t *testing.T, path string) (g guide) {
	t.Helper()
	b, err := os.ReadFile(path)
	testkit.NoError(t, err)
	section, code := "", false
	for line := range strings.SplitSeq(string(b), "\n") {
		switch m := prompt.FindStringSubmatch(line); {
		case strings.HasPrefix(line, "```"):
			code = !code
		case code && m != nil:
			g = append(g, command{section, m[1], m[2]})
		case !code && strings.HasPrefix(line, "#"):
			section = strings.TrimLeft(line, "# ")
		}
	}
	return g
}

func (g guide) section(t *testing.T, name string) (out guide) {
	t.Helper()
	for _, c := range g {
		if c.section == name {
			out = append(out, c)
		}
	}
	if len(out) == 0 {
		t.Fatalf("no commands under the heading %q", name)
	}
	return out
}

// omitSections returns the commands that are under none of the named headings.
func (g guide) omitSections(names ...string) guide {
	return slices.DeleteFunc(slices.Clone(g), func(c command) bool { return slices.Contains(names, c.section) })
}

// shell runs a command line in dir and returns its output.
func shell(t *testing.T, dir, line string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-eo", "pipefail", "-c", line)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return string(out)
}

// repeat runs a program until it succeeds, for as long as retry accepts its exit
// code, and returns its output.
func repeat(t *testing.T, retry func(code int) bool, input string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(patience); ; <-tick.C {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Stdin, cmd.WaitDelay = strings.NewReader(input), patience
		out, err := cmd.CombinedOutput()
		if err == nil {
			return string(out)
		}
		if !retry(cmd.ProcessState.ExitCode()) || time.Now().After(end) {
			t.Fatalf("%s: %v\n%s", args[len(args)-1], err, out)
		}
	}
}

func always(int) bool { return true }
