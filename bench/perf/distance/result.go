package distance

import (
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
func (r *Result) Text(w io.Writer) error { return r.makeDocument().Text(w) }

// Markdown writes one table for each part.
func (r *Result) Markdown(w io.Writer) error { return r.makeDocument().Markdown(w) }

func (r *Result) makeDocument() report.Document {
	d := report.Document{Head: r.Date.Format("2006-01-02") + ". Medians of the rounds [min–max]."}
	for _, p := range r.Peers {
		d.Head += fmt.Sprintf(" %s: %s%s.", p.Name, p.Version, p.Skipped)
	}
	d.Head += fmt.Sprintf("\n\n    %s\n", r.Command)
	for _, p := range r.parts {
		d.Sections = append(d.Sections, report.Section{Title: p.title, Table: r.SideBySide(p.works, p.listColumns(), p.ratios)})
	}
	return d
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
