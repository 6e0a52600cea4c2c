package population

import (
	"encoding/json"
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
var rows = []report.SeriesRow{
	{Figure: renewalCPU, Title: "a renewal, CPU ms", Axis: report.LogPlot},
	{Figure: importCPU, Title: "a line of billing import, CPU ms", Axis: report.LogPlot},
	{Figure: customerCPU, Title: "account list --customer, CPU ms", Axis: report.LogPlot},
	{Figure: traceCPU, Title: "trace --to, CPU ms", Axis: report.LogPlot},
	{Figure: greetingCPU, Title: "the first greeting, CPU ms", Axis: report.LogPlot},
	{Figure: greetingTime, Title: "the first greeting, ms"},
	{Figure: idleCPU, Title: "an idle node, CPU ms per s", Axis: report.LogPlot},
	{Figure: accountListCPU, Title: "account list, CPU ms", Axis: report.LogPlot},
	{Figure: domainListCPU, Title: "domain list, CPU ms", Axis: report.LogPlot},
	{Figure: planCPU, Title: "a plan's new quota, CPU ms", Axis: report.LogPlot},
	{Figure: fullBackupBytes, Title: "a full backup, MB"},
	{Figure: nextBackupBytes, Title: "a backup after 200 messages, MB", Axis: report.LogPlot},
	{Figure: renewalsRefused, Title: "80 renewals at once, refused"},
	{Figure: renewalsTime, Title: "80 renewals at once, s"},
	{Figure: startTime, Title: "a start until ready, s"},
	{Figure: loadedTime, Title: "a start until plan list answers, s"},
	{Figure: joinTime, Title: "a join, s"},
	{Figure: rotationTime, Title: "a key rotation, s"},
	{Figure: fullBackupTime, Title: "a full backup, s"},
	{Figure: nextBackupTime, Title: "a backup after 200 messages, s"},
	{Figure: pruneTime, Title: "a prune of the older backup, s"},
	{Figure: drillTime, Title: "a drill, s"},
	{Figure: idleMemory + "node1", Title: "memory of an idle node, MB"},
	{Figure: memory + "node1", Title: "memory of node1 after the renewals, MB"},
	{Figure: memory + "node2", Title: "memory of node2 after the renewals, MB"},
	{Figure: memory + "node3", Title: "memory of node3 after the renewals, MB"},
	{Figure: peakMemory + "node1", Title: "peak memory of node1, MB"},
	{Figure: peakMemory + "node2", Title: "peak memory of node2, MB"},
	{Figure: peakMemory + "node3", Title: "peak memory of node3, MB"},
}

func (r *Result) makeSeries() report.Series {
	s := report.Series{
		Date:    r.Date,
		Command: r.Command,
		Corner:  "accounts",
		Unit:    "accounts",
		Curves:  []string{"altmail", "baseline"},
		Rows:    rows,
	}
	for _, p := range r.Points {
		c := report.SeriesColumn{Heading: report.GroupThousands(int64(p.Accounts)), Curve: "altmail", Size: p.Accounts, Figures: p.Figures}
		if p.Baseline {
			c.Heading += ", baseline"
			c.Curve = "baseline"
		}
		s.Columns = append(s.Columns, c)
	}
	return s
}

// Text writes the table for a terminal.
func (r *Result) Text(w io.Writer) error { return r.makeSeries().MakeDocument().Text(w) }

// JSON writes the result as one line.
func (r *Result) JSON(w io.Writer) error { return json.NewEncoder(w).Encode(r) }

// WriteFiles writes the table into dir as Markdown and JSON, and the plot as SVG and PNG. The files
// are named "population", with the format's extension.
func (r *Result) WriteFiles(dir string) error {
	s := r.makeSeries()
	return report.WriteFiles(dir, "population", s.MakeDocument().Markdown, r.JSON, s.MakePanels())
}
