package machine

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// smallPebbleTypes reach no generic types.
var smallPebbleTypes = []string{"pebble.WriteOptions", "pebble.IterValidityState", "pebble.DeleteCleaner", "pebble.ArchiveCleaner"}

// TestTypesHidePebble enforces the rule that pebble.go explains.
func TestTypesHidePebble(t *testing.T) {
	names, err := filepath.Glob("*.go")
	testkit.NoError(t, err)
	files := token.NewFileSet()
	checkType := func(n ast.Node) bool {
		selector, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		name := types.ExprString(selector)
		isPebble := strings.HasPrefix(name, "pebble.") || strings.HasPrefix(name, "sstable.")
		if isPebble && !slices.Contains(smallPebbleTypes, name) {
			t.Errorf("%s: %s in a type or method slows down all builds; see pebble.go", files.Position(n.Pos()), name)
		}
		return false
	}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(files, name, nil, 0)
		testkit.NoError(t, err)
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.TypeSpec:
				ast.Inspect(n.Type, checkType)
			case *ast.FuncDecl:
				if n.Recv != nil {
					ast.Inspect(n.Type, checkType)
				}
			}
		}
	}
}
