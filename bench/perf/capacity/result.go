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
var rows = []report.SeriesRow{
	{Figure: memory, Title: "MB of resident memory", Axis: report.LinearPlot},
	{Figure: deliveryRate, Title: "short deliveries per s"},
	{Figure: deliveryCPU, Title: "ms of CPU per delivery"},
	{Figure: selectTime, Title: "ms for SELECT"},
	{Figure: listTime, Title: "ms to FETCH all envelopes"},
	{Figure: fetchTime, Title: "ms to FETCH 100 messages"},
	{Figure: restartTime, Title: "s from kill -9 to a SELECT"},
	{Figure: erasureBytes, Title: "MB written to erase 100 messages", Axis: report.LogPlot},
	{Figure: stateBytes, Title: "MB of state, which each pass also rewrites"},
	{Figure: diskBytes, Title: "MB on a node's disk"},
	{Figure: diskBytesOffloaded, Title: "MB on a node's disk, with a bucket", Axis: report.LogPlot},
	{Figure: bucketBytes, Title: "MB in the bucket"},
	{Figure: offloadTime, Title: "s to offload them"},
	{Figure: joinTime, Title: "s until a new node is complete"},
	{Figure: joinTimeOffloaded, Title: "s until a new node is complete, with a bucket", Axis: report.LogPlot},
	{Figure: rateRunning, Title: "deliveries per s, store running"},
	{Figure: rateStopped, Title: "deliveries per s, store stopped"},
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

func (r *Result) makeSeries() report.Series {
	s := report.Series{Date: r.Date, Command: r.Command, Unit: "messages", Curves: []string{"altmail"}, Rows: rows}
	for _, p := range r.Points {
		s.Columns = append(s.Columns, report.SeriesColumn{Heading: p.describeStore(), Curve: "altmail", Size: p.Messages, Figures: p.Figures})
	}
	return s
}

// Text writes the table for a terminal.
func (r *Result) Text(w io.Writer) error { return r.makeSeries().MakeDocument().Text(w) }

// JSON writes the result as one line.
func (r *Result) JSON(w io.Writer) error { return json.NewEncoder(w).Encode(r) }

// WriteFiles writes the table into dir as Markdown and JSON, and the plot as SVG and PNG. The files
// are named "growth", with the format's extension.
func (r *Result) WriteFiles(dir string) error {
	s := r.makeSeries()
	return report.WriteFiles(dir, "growth", s.MakeDocument().Markdown, r.JSON, s.MakePanels())
}
