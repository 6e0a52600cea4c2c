package repotest

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// findInFile returns the words that the first group of a pattern matches in a file of the repository.
func findInFile(t *testing.T, name, pattern string) (words []string) {
	t.Helper()
	text, err := os.ReadFile("../../../" + name)
	testkit.NoError(t, err)
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
		words = append(words, strings.Fields(match[1])...)
	}
	if len(words) == 0 {
		t.Fatalf("nothing in %s matches %s", name, pattern)
	}
	return words
}

// TestEveryStepIsListed checks that each step of .ci/run is started, has a job and is described.
func TestEveryStepIsListed(t *testing.T) {
	for name, pattern := range map[string]string{
		".ci/run":                    `(?m)^[^#\n]*run_chosen ([a-z ]+)`,
		".github/workflows/test.yml": `(?m)^ +- ([a-z ]+)$`,
		"docs/development/tests.md":  "(?m)^\\| `([a-z]+)` \\|",
	} {
		listed := findInFile(t, name, pattern)
		for _, step := range findInFile(t, ".ci/run", `(?m)^step_(\w+)\(`) {
			if !slices.Contains(listed, step) {
				t.Errorf("%s lacks the step %s", name, step)
			}
		}
	}
}
