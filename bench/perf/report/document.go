package report

import (
	"bytes"
	"fmt"
	"io"
)

// Document is the result of a benchmark for people: some lines of text, and then tables.
type Document struct {
	Head     string // ends with a newline
	Sections []Section
}

// Section is a table with an optional title. A document leaves it out if it has no rows.
type Section struct {
	Title string
	Table Table
}

// Text writes the document for a terminal.
func (d Document) Text(w io.Writer) error { return d.writeSections(w, Table.Text) }

// Markdown writes the document as Markdown.
func (d Document) Markdown(w io.Writer) error { return d.writeSections(w, Table.Markdown) }

func (d Document) writeSections(w io.Writer, writeTable func(Table, io.Writer) error) error {
	b := bytes.NewBufferString(d.Head)
	for _, s := range d.Sections {
		if len(s.Table.Rows) == 0 {
			continue
		}
		b.WriteString("\n")
		if s.Title != "" {
			fmt.Fprintf(b, "%s:\n\n", s.Title)
		}
		if err := writeTable(s.Table, b); err != nil {
			return err
		}
	}
	_, err := b.WriteTo(w)
	return err
}
