package capacity

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"altmail.se/altmail/bench/perf/report"
)

// Result holds the figures of a Run.
type Result struct {
	Date    time.Time `json:"date"`
	Command string    `json:"command"`
	Points  []*Point  `json:"points"`
}

// Point holds the figures of one store.
type Point struct {
	Messages  int     `json:"messages"`
	Accounts  int     `json:"accounts"`
	MailBytes int64   `json:"mail_bytes"` // before compression
	Nodes     int     `json:"nodes"`
	RTT       string  `json:"rtt,omitempty"` // between the nodes
	Previous  Figures `json:"previous"`
	Current   Figures `json:"current"`
}

// Figures are one build's measurements by name. One that was not measured is absent.
type Figures map[string]float64

// The names of the figures. MB is 1,000,000 bytes.
const (
	erasureBytes = "erasure_mb"
	stateBytes   = "state_mb"
	memory       = "resident_mb"
	deliveryRate = "deliveries_per_second"
	selectTime   = "select_ms"
	listTime     = "list_ms"
	fetchTime    = "fetch_ms"
	diskBytes    = "disk_mb"
	bucketBytes  = "bucket_mb"
	offloadTime  = "offload_seconds"
	joinTime     = "join_seconds"
	joinBodies   = "join_bodies"
	rateRunning  = "deliveries_per_second_store_running"
	rateStopped  = "deliveries_per_second_store_stopped"
)

// rows are the lines of a table. Those with a target are also plotted.
var rows = []struct {
	figure, title string
	target        float64 // the highest wanted ratio, with a million messages
}{
	{erasureBytes, "MB written to erase 100 messages", 0.01},
	{stateBytes, "MB of state, which each pass also rewrites", 0},
	{memory, "MB of resident memory", 0.5},
	{deliveryRate, "short deliveries per s", 0},
	{selectTime, "ms for SELECT", 0},
	{listTime, "ms to FETCH all envelopes", 0},
	{fetchTime, "ms to FETCH 100 messages", 0},
	{diskBytes, "MB on a node's disk", 0.2},
	{bucketBytes, "MB in the bucket", 0},
	{offloadTime, "s to offload them", 0},
	{joinTime, "s until a new node is complete", 0.3},
	{joinBodies, "bodies that it copies", 0},
	{rateRunning, "deliveries per s, store running", 0},
	{rateStopped, "deliveries per s, store stopped", 0},
}

// formatFigure writes three significant digits, or all digits of a large value.
func formatFigure(v float64) string {
	if v >= 100 || v == 0 {
		return strconv.FormatFloat(v, 'f', 0, 64)
	}
	return strconv.FormatFloat(v, 'f', 2-int(math.Floor(math.Log10(v))), 64)
}

func (p *Point) makeTable() report.Table {
	t := report.Table{Head: []string{"", "previous", "this build", "ratio", "target"}}
	for _, row := range rows {
		before, hasBefore := p.Previous[row.figure]
		now, hasNow := p.Current[row.figure]
		cells := []string{row.title, "–", "–", "", ""}
		if hasBefore {
			cells[1] = formatFigure(before)
		}
		if hasNow {
			cells[2] = formatFigure(now)
		}
		if row.figure == rateStopped {
			before, cells[4] = p.Current[rateRunning], "1 × running"
		}
		if hasNow && before > 0 {
			cells[3] = formatFigure(now/before) + " ×"
		}
		if row.target > 0 {
			cells[4] = fmt.Sprintf("≤ %g ×", row.target)
		}
		if hasBefore || hasNow {
			t.Rows = append(t.Rows, cells)
		}
	}
	return t
}

// Text writes one table for each store, for a terminal.
func (r *Result) Text(w io.Writer) error { return r.writeTables(w, report.Table.Text) }

// JSON writes the result as one line.
func (r *Result) JSON(w io.Writer) error { return json.NewEncoder(w).Encode(r) }

func (r *Result) writeTables(w io.Writer, write func(report.Table, io.Writer) error) error {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s. The targets apply to a million messages.\n\n    %s\n", r.Date.Format(time.DateOnly), r.Command)
	for _, p := range r.Points {
		fmt.Fprintf(&b, "\n%d messages of together %s MB in %d accounts", p.Messages, formatFigure(float64(p.MailBytes)/1e6), p.Accounts)
		if p.RTT != "" {
			fmt.Fprintf(&b, ", %d nodes %s apart", p.Nodes, p.RTT)
		}
		b.WriteString(":\n\n")
		if err := write(p.makeTable(), &b); err != nil {
			return err
		}
	}
	_, err := b.WriteTo(w)
	return err
}

// makePanels returns a plot of cost against size for each measured figure with a target.
func (r *Result) makePanels() (panels []report.Panel) {
	for _, row := range rows {
		lines := []report.Line{{Name: "previous"}, {Name: "this build"}}
		for _, p := range r.Points {
			for i, f := range []Figures{p.Previous, p.Current} {
				if v := f[row.figure]; v > 0 {
					lines[i].X, lines[i].Y = append(lines[i].X, float64(p.Messages)), append(lines[i].Y, v)
				}
			}
		}
		if row.target > 0 && len(lines[0].X)+len(lines[1].X) > 0 {
			panels = append(panels, report.Panel{Title: row.title, X: "messages", LogY: row.figure != memory, Lines: lines})
		}
	}
	return panels
}

// WriteFiles writes the tables into dir as Markdown and JSON, and the plot as SVG and PNG.
// The files are named "growth", with the format's extension.
func (r *Result) WriteFiles(dir string) error {
	files := map[string]func(io.Writer) error{
		"json": r.JSON,
		"md":   func(w io.Writer) error { return r.writeTables(w, report.Table.Markdown) },
	}
	if panels := r.makePanels(); len(panels) > 0 {
		for _, format := range []string{"svg", "png"} {
			files[format] = func(w io.Writer) error { return report.WritePanels(w, format, panels) }
		}
	}
	err := os.MkdirAll(dir, 0o755)
	for format, write := range files {
		var b bytes.Buffer
		err = errors.Join(err, write(&b), os.WriteFile(filepath.Join(dir, "growth."+format), b.Bytes(), 0o644))
	}
	return err
}
