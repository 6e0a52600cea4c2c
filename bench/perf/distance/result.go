package distance

import (
	"bytes"
	"fmt"
	"io"

	"altmail.se/altmail/bench/perf/report"
)

// Result holds the figures of a Run. Its JSON form is that of a report.
type Result struct {
	report.Report
	parts []*part
}

// Text writes one table for each part, for a terminal.
func (r *Result) Text(w io.Writer) error { return r.writeTables(w, report.Table.Text) }

// Markdown writes one table for each part.
func (r *Result) Markdown(w io.Writer) error { return r.writeTables(w, report.Table.Markdown) }

func (r *Result) writeTables(w io.Writer, write func(report.Table, io.Writer) error) error {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s. Medians of the rounds [min–max].", r.Date.Format("2006-01-02"))
	for _, p := range r.Peers {
		fmt.Fprintf(&b, " %s: %s%s.", p.Name, p.Version, p.Skipped)
	}
	fmt.Fprintf(&b, "\n\n    %s\n", r.Command)
	for _, p := range r.parts {
		if t := r.SideBySide(p.works, p.listColumns(), p.ratios); len(t.Rows) > 0 {
			fmt.Fprintf(&b, "\n%s:\n\n", p.title)
			if err := write(t, &b); err != nil {
				return err
			}
		}
	}
	_, err := b.WriteTo(w)
	return err
}

// WriteFiles writes the tables into dir as Markdown and JSON, and the plot of the part
// follower as SVG and PNG. The files are named "distance", with the format's extension.
func (r *Result) WriteFiles(dir string) error {
	files := map[string]func(io.Writer) error{"md": r.Markdown, "json": r.JSON}
	if p := r.parts[0]; p.name == "follower" {
		f, err := r.ScaledPlot("distance", p.title+" (each work has its own scale)", p.works)
		if err != nil {
			return err
		}
		if f != nil {
			files["svg"] = func(w io.Writer) error { return f.Write(w, "svg") }
			files["png"] = func(w io.Writer) error { return f.Write(w, "png") }
		}
	}
	return report.WriteFormats(dir, "distance", files)
}
