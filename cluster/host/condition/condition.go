// Package condition describes what cluster status reports to the operator.
//
// The package that detects something declares a [Kind] with [Define], and reports each case of it as
// a [Condition]. Programs identify a condition by its code, node and subject. Its text is only for
// people, and may change in any release.
package condition

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Code names a kind of condition, in lower case with underscores. A published code never changes.
type Code string

// Severity says how urgent a condition is.
type Severity string

// The severities. Problems and warnings make cluster status exit 3, and are mailed to the operator.
const (
	Problem Severity = "problem" // the cluster is not healthy
	Warning Severity = "warning" // the cluster works, but needs the operator
	Note    Severity = "note"    // something is pending, and needs no action
)

// Condition is one line of cluster status.
type Condition struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	// Node is the name of the node that it is about, or empty for the whole cluster. A node leaves
	// it empty in its own report.
	Node string `json:"node,omitempty"`
	// Subject distinguishes the conditions of one code, such as by a job's name or a domain. It
	// stays the same while the condition lasts.
	Subject string `json:"subject,omitempty"`
	// Text says what is wrong, and names the command that helps.
	Text string `json:"text"`
}

// Kind is what all conditions of one code have in common.
type Kind struct {
	Code     Code
	Severity Severity
	// Subject says what the subject is, such as "the domain". It is empty if there is none.
	Subject string
	// Meaning and Remedy are sentences in Markdown, for the generated reference.
	Meaning string
	Remedy  string
	// Restriction, if set, is a clause that says which part of the service users lack. The first
	// line of the status has it while the cluster, or every node that answers, has the condition.
	Restriction string
	// ComparesNodes is set if the condition results from the reports of several nodes. Its absence
	// proves nothing while a node is down.
	ComparesNodes bool
	// AccompaniesCopy is set if a node has the condition while it copies mail. It is not mailed as long as
	// a join advances, or a voter will soon have caught up.
	AccompaniesCopy bool
}

// kinds is written only while packages are initialized.
var kinds = map[Code]Kind{}

// Define registers a kind and returns it. Call it only to initialize a package variable. It panics
// if the code is taken.
func Define(k Kind) Kind {
	if _, isTaken := kinds[k.Code]; isTaken {
		panic("condition code defined twice: " + k.Code)
	}
	kinds[k.Code] = k
	return k
}

// ListKinds returns all kinds that the program defines, sorted by code.
func ListKinds() []Kind {
	return slices.SortedFunc(maps.Values(kinds), func(a, b Kind) int {
		return strings.Compare(string(a.Code), string(b.Code))
	})
}

// New returns a condition of this kind. Its text is formatted as by fmt.Sprintf.
func (k Kind) New(subject, format string, args ...any) Condition {
	return Condition{Code: k.Code, Severity: k.Severity, Subject: subject, Text: fmt.Sprintf(format, args...)}
}

// FindKind returns the kind of a code. It is zero for a code that only a newer version defines.
func FindKind(code Code) Kind { return kinds[code] }

// WithNode returns the condition as one about the named node.
func (c Condition) WithNode(name string) Condition {
	c.Node = name
	return c
}

// ListTexts returns the texts of the conditions. If severities are given, it leaves out the others.
func ListTexts(conditions []Condition, only ...Severity) (texts []string) {
	for _, c := range conditions {
		if len(only) == 0 || slices.Contains(only, c.Severity) {
			texts = append(texts, c.Text)
		}
	}
	return texts
}

// Compare orders conditions by code, node and subject.
func Compare(a, b Condition) int {
	return cmp.Or(cmp.Compare(a.Code, b.Code), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Subject, b.Subject))
}
