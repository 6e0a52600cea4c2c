package repotest

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestModuleLabels checks that go.mod labels exactly the modules that the program does not link.
func TestModuleLabels(t *testing.T) {
	const label = "The server links none of them."
	list := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", "./cmd/altmail")
	list.Dir = root
	// With cgo, Pebble links one more module than in the release.
	list.Env = append(os.Environ(), "GOOS=linux", "CGO_ENABLED=1")
	output, err := list.Output()
	testkit.NoError(t, err)
	linked := strings.Fields(string(output))
	text, err := os.ReadFile(filepath.Join(root, "go.mod"))
	testkit.NoError(t, err)
	requirement := regexp.MustCompile(`(?m)^\t(\S+) v\d`)
	for block := range strings.SplitSeq(string(text), "\n\n") {
		isLabelled := strings.Contains(block, label)
		for _, match := range requirement.FindAllStringSubmatch(block, -1) {
			if module := match[1]; slices.Contains(linked, module) == isLabelled {
				t.Errorf("%s is in the wrong block of go.mod: linked is %t", module, isLabelled)
			}
		}
	}
}
