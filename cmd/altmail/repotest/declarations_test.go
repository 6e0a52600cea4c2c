package repotest

import (
	"go/ast"
	"regexp"
	"testing"
)

// declaresName reports whether a file declares a function, type, value or field of that name.
func (f *file) declaresName(name string) bool {
	for node := range ast.Preorder(f.tree) {
		var declared []*ast.Ident
		switch n := node.(type) {
		case *ast.FuncDecl:
			declared = append(declared, n.Name)
		case *ast.TypeSpec:
			declared = append(declared, n.Name)
		case *ast.ValueSpec:
			declared = n.Names
		case *ast.StructType:
			for _, field := range n.Fields.List {
				declared = append(declared, field.Names...)
			}
		}
		for _, ident := range declared {
			if ident.Name == name {
				return true
			}
		}
	}
	return false
}

// TestNamedDeclarations checks each "`name` in `folder/file.go`" of the pages that lead a reader
// through the code.
func TestNamedDeclarations(t *testing.T) {
	files := map[string]*file{}
	for _, f := range source(t) {
		files[f.path] = f
	}
	pages := readPages(t)
	mention := regexp.MustCompile("`(\\w+)` in `([\\w/]+\\.go)`")
	for _, page := range []string{"docs/development/recipes.md", "docs/design/overview.md"} {
		mentions := mention.FindAllStringSubmatch(pages[page], -1)
		if len(mentions) == 0 {
			t.Errorf("%s names no declaration", page)
		}
		for _, m := range mentions {
			f, ok := files[m[2]]
			if !ok || !f.declaresName(m[1]) {
				t.Errorf("%s: %s does not declare %s", page, m[2], m[1])
			}
		}
	}
}
