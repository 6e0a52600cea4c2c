package main

import (
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cmd/altmail/exit"
)

// jsonFlag is taken by every verb. With it, standard output is one JSON value.
type jsonFlag struct {
	JSON bool `help:"Print JSON."`
}

// object is a result that no response of the admin API describes.
type object = map[string]any

// textOutput returns the writer for a result as text, which --json replaces.
func (f jsonFlag) textOutput(e *env) io.Writer {
	if f.JSON {
		return io.Discard
	}
	return e.stdout
}

// adviceOutput returns the writer for text that the operator must see with --json too.
func (f jsonFlag) adviceOutput(e *env) io.Writer {
	if f.JSON {
		return e.stderr
	}
	return e.stdout
}

// printResult returns err. With --json it prints v, if the verb was done fully or partly.
func (f jsonFlag) printResult(e *env, v any, err error) error {
	if !f.JSON || !isDoneOrPartly(err) {
		return err
	}
	if printErr := printValue(e.stdout, v); printErr != nil {
		return printErr
	}
	return err
}

// printRemoval prints the result of a verb that removes a token or a password. If there was nothing
// to remove, it prints the warning, and the verb still succeeds.
func (f jsonFlag) printRemoval(e *env, r proto.Message, removed bool, warning string) error {
	if !removed {
		fmt.Fprintln(e.stderr, "! "+warning)
	}
	return f.printResult(e, r, nil)
}

// printValue writes a response of the admin API, or any other value, as JSON.
func printValue(w io.Writer, v any) error {
	if m, ok := v.(proto.Message); ok {
		return printJSON(w, m)
	}
	return writeJSON(w, v)
}

// isDoneOrPartly reports whether a verb that ends with err has a result.
func isDoneOrPartly(err error) bool { return err == nil || exit.Code(err) == exit.Partly }
