package main

import (
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"altmail-bench": main})
}

// TestScripts runs the scripts in testdata against a new build of altmail.
func TestScripts(t *testing.T) {
	testkit.MarkSlow(t)
	program, err := lab.Build(t.Context(), t.TempDir())
	testkit.NoError(t, err)
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Setup: func(env *testscript.Env) error {
			env.Setenv("PATH", filepath.Dir(program)+":"+env.Getenv("PATH"))
			env.Setenv("ALTMAIL", program)
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"exits": cmdExits, "create-demo": cmdCreateDemo},
	})
}

// cmdCreateDemo is "create-demo DIR": it leaves a stopped cluster of one node for --demo-dir.
// Ports stay reserved only while the process that chose them runs. If altmail-bench chose them,
// another test could take them between two lines of a script.
func cmdCreateDemo(ts *testscript.TestScript, _ bool, args []string) {
	launch := lab.Launch{Bin: ts.Getenv("ALTMAIL"), Dir: args[0], Nodes: 1}
	demo, err := launch.StartBenchmark(context.Background())
	ts.Check(err)
	ts.Check(demo.Stop())
}

// cmdExits is "exits CODE args...": altmail-bench must fail with that exit code.
func cmdExits(ts *testscript.TestScript, _ bool, args []string) {
	var failed *exec.ExitError
	if err := ts.Exec("altmail-bench", args[1:]...); !errors.As(err, &failed) || strconv.Itoa(failed.ExitCode()) != args[0] {
		ts.Fatalf("%v, want exit code %s", err, args[0])
	}
}
