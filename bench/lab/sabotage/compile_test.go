//go:build e2e

package sabotage

import (
	"path"
	"testing"
)

// TestPatchesCompile also covers the bugs that are only run by hand.
func TestPatchesCompile(t *testing.T) {
	if testing.Short() {
		t.Skip("each seeded bug needs a build: .ci/long seeded")
	}
	eachBug(t, func(t *testing.T, name string, files map[string]string) {
		var packages []string
		for file := range files {
			packages = append(packages, "./"+path.Dir(file))
		}
		if out, err := goWithBug(t, name, "build", packages...); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	})
}
