package population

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

// Point holds the figures of one program with one population. One that was not measured is absent.
type Point struct {
	Accounts int                `json:"accounts"`
	Baseline bool               `json:"baseline"`
	Figures  map[string]float64 `json:"figures"`
}

// The names of the figures. MB is 1,000,000 bytes. Those for memory end with a node's name.
const (
	renewalCPU      = "renewal_cpu_ms"
	importCPU       = "import_line_cpu_ms"
	customerCPU     = "customer_cpu_ms"
	traceCPU        = "trace_cpu_ms"
	greetingCPU     = "first_greeting_cpu_ms"
	greetingTime    = "first_greeting_ms"
	idleCPU         = "idle_cpu_ms_per_second"
	accountListCPU  = "account_list_cpu_ms"
	domainListCPU   = "domain_list_cpu_ms"
	planCPU         = "plan_quota_cpu_ms"
	fullBackupBytes = "full_backup_mb"
	nextBackupBytes = "next_backup_mb"
	renewalsRefused = "renewals_refused"
	renewalsTime    = "renewals_seconds"
	startTime       = "start_seconds"
	loadedTime      = "accounts_loaded_seconds"
	joinTime        = "join_seconds"
	rotationTime    = "rotation_seconds"
	fullBackupTime  = "full_backup_seconds"
	nextBackupTime  = "next_backup_seconds"
	pruneTime       = "prune_seconds"
	drillTime       = "drill_seconds"
	idleMemory      = "idle_resident_mb_"
	memory          = "resident_mb_"
	peakMemory      = "peak_resident_mb_"
)

// rows are the lines of the table.
var rows = []struct {
	figure, title string
	plotted       bool
}{
	{renewalCPU, "a renewal, CPU ms", true},
	{importCPU, "a line of billing import, CPU ms", true},
	{customerCPU, "account list --customer, CPU ms", true},
	{traceCPU, "trace --to, CPU ms", true},
	{greetingCPU, "the first greeting, CPU ms", true},
	{greetingTime, "the first greeting, ms", false},
	{idleCPU, "an idle node, CPU ms per s", true},
	{accountListCPU, "account list, CPU ms", true},
	{domainListCPU, "domain list, CPU ms", true},
	{planCPU, "a plan's new quota, CPU ms", true},
	{fullBackupBytes, "a full backup, MB", false},
	{nextBackupBytes, "a backup after 200 messages, MB", true},
	{renewalsRefused, "80 renewals at once, refused", false},
	{renewalsTime, "80 renewals at once, s", false},
	{startTime, "a start until ready, s", false},
	{loadedTime, "a start until plan list answers, s", false},
	{joinTime, "a join, s", false},
	{rotationTime, "a key rotation, s", false},
	{fullBackupTime, "a full backup, s", false},
	{nextBackupTime, "a backup after 200 messages, s", false},
	{pruneTime, "a prune of the older backup, s", false},
	{drillTime, "a drill, s", false},
	{idleMemory + "node1", "memory of an idle node, MB", false},
	{memory + "node1", "memory of node1 after the renewals, MB", false},
	{memory + "node2", "memory of node2 after the renewals, MB", false},
	{memory + "node3", "memory of node3 after the renewals, MB", false},
	{peakMemory + "node1", "peak memory of node1, MB", false},
	{peakMemory + "node2", "peak memory of node2, MB", false},
	{peakMemory + "node3", "peak memory of node3, MB", false},
}

// makeTable returns a row for each measured figure and a column for each point.
func (r *Result) makeTable() report.Table {
	t := report.Table{Head: []string{"accounts"}}
	var columns []map[string]float64
	for _, p := range r.Points {
		columns = append(columns, p.Figures)
		heading := report.GroupThousands(int64(p.Accounts))
		if p.Baseline {
			heading += ", baseline"
		}
		t.Head = append(t.Head, heading)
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

// makePanels returns a plot of cost against accounts for each plotted figure that was measured.
func (r *Result) makePanels() (panels []report.Panel) {
	for _, row := range rows {
		lines := []report.Line{r.makeLine("altmail", row.figure, false), r.makeLine("baseline", row.figure, true)}
		if row.plotted && len(lines[0].X) > 0 {
			panels = append(panels, report.Panel{Title: row.title, X: "accounts", LogY: true, Lines: lines})
		}
	}
	return panels
}

// makeLine returns the curve of one program's figure.
func (r *Result) makeLine(name, figure string, baseline bool) report.Line {
	line := report.Line{Name: name}
	for _, p := range r.Points {
		if v := p.Figures[figure]; v > 0 && p.Baseline == baseline {
			line.X = append(line.X, float64(p.Accounts))
			line.Y = append(line.Y, v)
		}
	}
	return line
}

// WriteFiles writes the table into dir as Markdown and JSON, and the plot as SVG and PNG. The files
// are named "population", with the format's extension.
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
	return report.WriteFormats(dir, "population", files)
}
