package report

import (
	"fmt"
	"time"
)

// Series holds the same figures for several sizes of something, such as a store.
type Series struct {
	Date    time.Time
	Command string
	Corner  string   // the heading of the titles' column
	Unit    string   // of the sizes, such as "messages"
	Curves  []string // the names of a plot's lines, in order
	Rows    []SeriesRow
	Columns []SeriesColumn
}

// SeriesRow describes one figure of a Series.
type SeriesRow struct {
	Figure string // the key in SeriesColumn.Figures
	Title  string
	Axis   Axis
}

// Axis says whether a figure is plotted against the size, and on which scale.
type Axis int

// These are the values of Axis.
const (
	NoPlot Axis = iota
	LinearPlot
	LogPlot
)

// SeriesColumn holds the figures of one program at one size. One that was not measured is absent.
type SeriesColumn struct {
	Heading string
	Curve   string // one of Series.Curves
	Size    int
	Figures map[string]float64
}

// MakeDocument returns a table with the figures that were measured.
func (s Series) MakeDocument() Document {
	t := Table{Head: []string{s.Corner}}
	var figures []map[string]float64
	for _, c := range s.Columns {
		t.Head = append(t.Head, c.Heading)
		figures = append(figures, c.Figures)
	}
	for _, row := range s.Rows {
		t.AddFigure(row.Title, row.Figure, figures)
	}
	head := fmt.Sprintf("%s\n\n    %s\n", s.Date.Format(time.DateOnly), s.Command)
	return Document{Head: head, Sections: []Section{{Table: t}}}
}

// MakePanels returns a panel for each plotted figure that the first curve has.
func (s Series) MakePanels() (panels []Panel) {
	for _, row := range s.Rows {
		panel := Panel{Title: row.Title, X: s.Unit, LogY: row.Axis == LogPlot}
		for _, curve := range s.Curves {
			panel.Lines = append(panel.Lines, s.makeLine(curve, row.Figure))
		}
		if row.Axis != NoPlot && len(panel.Lines[0].X) > 0 {
			panels = append(panels, panel)
		}
	}
	return panels
}

func (s Series) makeLine(curve, figure string) Line {
	line := Line{Name: curve}
	for _, c := range s.Columns {
		if v := c.Figures[figure]; v > 0 && c.Curve == curve {
			line.X = append(line.X, float64(c.Size))
			line.Y = append(line.Y, v)
		}
	}
	return line
}
