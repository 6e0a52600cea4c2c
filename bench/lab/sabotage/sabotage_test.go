package sabotage

import (
	"bytes"
	"flag"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"strings"
	"testing"
	"testing/fstest"

	"altmail.se/altmail/cluster/testkit"
)

const root = "../../.."

var simulate = flag.String("simulate", "", "the seeded bug that TestSimulationDetects runs")

// eachBug calls f with the patched files of every seeded bug.
func eachBug(t *testing.T, f func(t *testing.T, name string, files map[string]string)) {
	entries, err := patches.ReadDir(".")
	testkit.NoError(t, err)
	for _, e := range entries {
		name := strings.TrimSuffix(e.Name(), ".patch")
		t.Run(name, func(t *testing.T) {
			files, err := patchedFiles(os.DirFS(root), name)
			testkit.NoError(t, err)
			f(t, name, files)
		})
	}
}

// goWithBug runs a verb of the go command on the module with a seeded bug.
func goWithBug(t *testing.T, name, verb string, args ...string) ([]byte, error) {
	overlay, err := Overlay(t.Context(), t.TempDir(), name)
	testkit.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), "go", append([]string{verb, "-overlay", overlay}, args...)...)
	cmd.Dir = root
	return cmd.CombinedOutput()
}

func TestPatchesApply(t *testing.T) {
	eachBug(t, func(t *testing.T, _ string, files map[string]string) {
		for path, text := range files {
			if _, err := parser.ParseFile(token.NewFileSet(), path, text, 0); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestSimulationDetects(t *testing.T) {
	if *simulate == "" {
		t.Skip("by hand, with -simulate NAME; see .ci/long simulation")
	}
	out, err := goWithBug(t, *simulate, "test", "-vet=off", "-failfast", "./mailstore/sim", "-sim.schedules", "3000")
	t.Logf("%.2000s", out)
	if !bytes.Contains(out, []byte("--- FAIL")) {
		t.Errorf("no test of the simulation failed: %v", err)
	}
}

func FuzzApply(f *testing.F) {
	const head = "A bug.\n--- a/f\n+++ b/f\n@@ -9 +9 @@ func\n"
	cases := map[string]string{ // an empty result stands for an error
		head + "-one\n+1\n":                     "1\ntwo\nthree\ntwo\n",
		head + " three\n-two\n@@\n+0\n one\n":   "0\none\ntwo\nthree\n",
		"--- /dev/null\n+++ b/f\n@@\n+new\n+\n": "new\n\n",
		head + "-two\n":                         "",
		head + "-ne\n":                          "",
		head + "+anywhere\n":                    "",
		head + "-one\n" + head + "-three\n":     "",
		"--- a/g\n+++ b/g\n@@\n-one\n":          "",
		"only text\n":                           "",
	}
	for patch := range cases {
		f.Add(patch)
	}
	f.Fuzz(func(t *testing.T, patch string) {
		files, err := applyDiff(fstest.MapFS{"f": {Data: []byte("one\ntwo\nthree\ntwo\n")}}, patch)
		if want, ok := cases[patch]; ok && (files["f"] != want || (err != nil) != (want == "")) {
			t.Errorf("%q: got %q, %v; want %q", patch, files, err, want)
		}
	})
}
