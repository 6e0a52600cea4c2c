// Command testreport reads the output of go test -json, and prints what go test prints without that
// flag: a line for each package, and the output of what failed.
//
// It also appends the result of each test to the file that its argument names, so that the scripts
// in .ci can list the tests that did not run. A line there has four fields, separated by tabs: pass,
// fail or skip; the package and the test; the seconds; and the reason for a skip.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"
)

// event is a line of the input; see go doc cmd/test2json.
type event struct {
	Action  string
	Package string
	Test    string
	Output  string
	Elapsed float64 // seconds
}

type reporter struct {
	out, results io.Writer
	// pending has the output of each running package, without that of the tests that went well.
	pending map[string][]event
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: go test -json PACKAGES | testreport RESULTS")
	}
	results, err := os.OpenFile(os.Args[1], os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		log.Fatal(err)
	}
	err = errors.Join(writeReport(os.Stdin, os.Stdout, results), results.Close())
	if err != nil {
		log.Fatal(err)
	}
}

func writeReport(in io.Reader, out, results io.Writer) error {
	r := reporter{out: out, results: results, pending: map[string][]event{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			// The go command prints some of its own errors as plain text.
			e = event{Action: "build-output", Output: lines.Text() + "\n"}
		}
		if err := r.handleEvent(e); err != nil {
			return err
		}
	}
	return lines.Err()
}

func (r *reporter) handleEvent(e event) error {
	switch e.Action {
	case "build-output":
		_, err := io.WriteString(r.out, e.Output)
		return err
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			r.pending[e.Package] = append(r.pending[e.Package], e)
		}
	case "pass", "fail", "skip":
		if e.Test == "" {
			return r.endPackage(e)
		}
		return r.endTest(e)
	}
	return nil
}

func (r *reporter) endTest(end event) error {
	reason := ""
	if end.Action == "skip" {
		reason = r.findLastMessage(end)
	}
	if end.Action != "fail" {
		r.pending[end.Package] = slices.DeleteFunc(r.pending[end.Package], func(e event) bool { return e.Test == end.Test })
	}
	_, err := fmt.Fprintf(r.results, "%s\t%s %s\t%.2f\t%s\n", end.Action, end.Package, end.Test, end.Elapsed, reason)
	return err
}

// findLastMessage returns the last line that a test has logged.
func (r *reporter) findLastMessage(end event) string {
	for _, e := range slices.Backward(r.pending[end.Package]) {
		text := strings.Join(strings.Fields(e.Output), " ")
		if e.Test == end.Test && text != "" && !strings.HasPrefix(text, "--- ") {
			return text
		}
	}
	return ""
}

func (r *reporter) endPackage(end event) error {
	output := r.pending[end.Package]
	delete(r.pending, end.Package)
	if end.Action != "fail" && len(output) > 0 {
		output = output[len(output)-1:]
	}
	for _, e := range output {
		if _, err := io.WriteString(r.out, e.Output); err != nil {
			return err
		}
	}
	return nil
}
