package manual

import (
	_ "embed"
	"strings"

	"github.com/alecthomas/kong"
)

// examples has at least one command line for each verb.
//
//go:embed examples.txt
var examples string

// maxExamples bounds the examples of a noun, which are those of its first verbs.
const maxExamples = 3

// ListExamples returns command lines that show how a noun or verb is used.
func ListExamples(n *kong.Node) []string {
	var found []string
	prefix := formatPath(n) + " "
	for line := range strings.SplitSeq(examples, "\n") {
		if strings.HasPrefix(line+" ", prefix) && (n.Leaf() || len(found) < maxExamples) {
			found = append(found, line)
		}
	}
	return found
}
