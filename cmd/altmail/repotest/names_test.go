package repotest

import (
	"go/ast"
	"regexp"
	"strings"
	"testing"
	"unicode"
)

// maxOneWordPercent bounds the private functions whose name is a single word, such as
// close or encode.
const maxOneWordPercent = 25

func TestFunctionNames(t *testing.T) {
	all, oneWord := 0, 0
	for _, f := range source(t) {
		if f.test || f.generated() {
			continue
		}
		for _, d := range f.tree.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && !fn.Name.IsExported() {
				all++
				if !strings.ContainsFunc(fn.Name.Name, unicode.IsUpper) {
					oneWord++
				}
			}
		}
	}
	t.Logf("%d of %d private functions have one-word names", oneWord, all)
	if oneWord*100 > all*maxOneWordPercent {
		t.Errorf("more than %d %%: give a function a verb and an object", maxOneWordPercent)
	}
}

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
