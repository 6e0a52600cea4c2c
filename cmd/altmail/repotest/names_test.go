package repotest

import (
	"regexp"
	"strings"
	"testing"
)

// TestErrorsNameNoPackage checks that no error begins with the name of its Go package,
// which means nothing to an operator.
func TestErrorsNameNoPackage(t *testing.T) {
	prefix := regexp.MustCompile(`(?:errors\.New|Errorf)\(\s*"(\w+): `)
	for _, f := range source(t) {
		if f.test {
			continue
		}
		for _, m := range prefix.FindAllStringSubmatch(string(f.text), -1) {
			if strings.Contains("/"+f.pkg+"/", "/"+m[1]+"/") {
				t.Errorf("%s: an error begins with %q", f.path, m[1])
			}
		}
	}
}
