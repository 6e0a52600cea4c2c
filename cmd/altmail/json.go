package main

import (
	"cmp"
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
	if !f.JSON || (err != nil && exit.Code(err) != exit.Partly) {
		return err
	}
	if m, ok := v.(proto.Message); ok {
		return cmp.Or(printJSON(e.stdout, m), err)
	}
	return cmp.Or(writeJSON(e.stdout, v), err)
}
