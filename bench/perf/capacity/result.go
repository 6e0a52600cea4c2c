package capacity

import (
	"encoding/json"
	"fmt"
	"io"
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
	Figures   Figures `json:"figures"`
}

// Figures are the measurements of one store by name. One that was not measured is absent.
type Figures map[string]float64

// The names of the figures. MB is 1,000,000 bytes.
const (
	erasureBytes       = "erasure_mb"
	stateBytes         = "state_mb"
	memory             = "resident_mb"
	deliveryRate       = "deliveries_per_second"
	deliveryCPU        = "delivery_cpu_ms"
	restartTime        = "restart_seconds"
	selectTime         = "select_ms"
	listTime           = "list_ms"
	fetchTime          = "fetch_ms"
	diskBytes          = "disk_mb"
	bucketBytes        = "bucket_mb"
	offloadTime        = "offload_seconds"
	joinTime           = "join_seconds"
	diskBytesOffloaded = "disk_mb_offloaded"
	joinTimeOffloaded  = "join_seconds_offloaded"
	rateRunning        = "deliveries_per_second_store_running"
	rateStopped        = "deliveries_per_second_store_stopped"
)

// rows are the lines of the table.
var rows = []struct {
	figure, title string
	plotted       bool
}{
	{memory, "MB of resident memory", true},
	{deliveryRate, "short deliveries per s", false},
	{deliveryCPU, "ms of CPU per delivery", false},
	{selectTime, "ms for SELECT", false},
	{listTime, "ms to FETCH all envelopes", false},
	{fetchTime, "ms to FETCH 100 messages", false},
	{restartTime, "s from kill -9 to a SELECT", false},
	{erasureBytes, "MB written to erase 100 messages", true},
	{stateBytes, "MB of state, which each pass also rewrites", false},
	{diskBytes, "MB on a node's disk", false},
	{diskBytesOffloaded, "MB on a node's disk, with a bucket", true},
	{bucketBytes, "MB in the bucket", false},
	{offloadTime, "s to offload them", false},
	{joinTime, "s until a new node is complete", false},
	{joinTimeOffloaded, "s until a new node is complete, with a bucket", true},
	{rateRunning, "deliveries per s, store running", false},
	{rateStopped, "deliveries per s, store stopped", false},
}

// describeStore returns the heading of the point's column.
func (p *Point) describeStore() string {
	megabytes := report.FormatFigure(float64(p.MailBytes) / 1e6)
	text := fmt.Sprintf("%d messages, %s MB, %d accounts", p.Messages, megabytes, p.Accounts)
	if p.RTT != "" {
		text += fmt.Sprintf(", %d nodes %s apart", p.Nodes, p.RTT)
	}
	return text
}

// makeTable returns a row for each measured figure and a column for each store.
func (r *Result) makeTable() report.Table {
	t := report.Table{Head: []string{""}}
	var columns []map[string]float64
	for _, p := range r.Points {
		columns = append(columns, p.Figures)
		t.Head = append(t.Head, p.describeStore())
	}
	for _, row := range rows {
		t.AddFigure(row.title, row.figure, columns)
	}
	return t
}

// Text writes the table for a terminal.
func (r *Result) Text(w io.Writer) error { return r.writeTable(w, report.Table.Text) }

// JSON writes the result as one line.
func (r *Result) JSON(w io.Writer) error { return json.NewEncoder(w).Encode(r) }

func (r *Result) writeTable(w io.Writer, write func(report.Table, io.Writer) error) error {
	if _, err := fmt.Fprintf(w, "%s\n\n    %s\n\n", r.Date.Format(time.DateOnly), r.Command); err != nil {
		return err
	}
	return write(r.makeTable(), w)
}

// makePanels returns a plot of cost against size for each plotted figure that was measured.
func (r *Result) makePanels() (panels []report.Panel) {
	for _, row := range rows {
		line := report.Line{Name: "altmail"}
		for _, p := range r.Points {
			if v := p.Figures[row.figure]; v > 0 {
				line.X = append(line.X, float64(p.Messages))
				line.Y = append(line.Y, v)
			}
		}
		if row.plotted && len(line.X) > 0 {
			panels = append(panels, report.Panel{
				Title: row.title,
				X:     "messages",
				LogY:  row.figure != memory,
				Lines: []report.Line{line},
			})
		}
	}
	return panels
}

// WriteFiles writes the table into dir as Markdown and JSON, and the plot as SVG and PNG.
// The files are named "growth", with the format's extension.
func (r *Result) WriteFiles(dir string) error {
	files := map[string]func(io.Writer) error{
		"json": r.JSON,
		"md":   func(w io.Writer) error { return r.writeTable(w, report.Table.Markdown) },
	}
	if panels := r.makePanels(); len(panels) > 0 {
		for _, format := range []string{"svg", "png"} {
			files[format] = func(w io.Writer) error { return report.WritePanels(w, format, panels) }
		}
	}
	return report.WriteFormats(dir, "growth", files)
}
