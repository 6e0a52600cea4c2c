package report

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
)

// WriteFormats makes dir, and writes a file for each format into it. The files have one name, with
// the format as their extension. A failed file does not keep the others from being written.
func WriteFormats(dir, name string, formats map[string]func(io.Writer) error) error {
	err := os.MkdirAll(dir, 0o755)
	for format, write := range formats {
		var b bytes.Buffer
		err = errors.Join(err, write(&b), os.WriteFile(filepath.Join(dir, name+"."+format), b.Bytes(), 0o644))
	}
	return err
}

// WriteFiles writes a result into dir as Markdown, as JSON unless writeJSON is nil, and as SVG and PNG
// if it has panels. The files have one name, with the format as their extension.
func WriteFiles(dir, name string, writeMarkdown, writeJSON func(io.Writer) error, panels []Panel) error {
	formats := map[string]func(io.Writer) error{"md": writeMarkdown}
	if writeJSON != nil {
		formats["json"] = writeJSON
	}
	if len(panels) > 0 {
		formats["svg"] = func(w io.Writer) error { return WritePanels(w, "svg", panels) }
		formats["png"] = func(w io.Writer) error { return WritePanels(w, "png", panels) }
	}
	return WriteFormats(dir, name, formats)
}
