package failover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/perf/report"
)

// Result holds the figures of a Run. Its JSON fields are never removed or renamed.
type Result struct {
	Date     time.Time `json:"date"`
	Version  string    `json:"version"`
	RTT      string    `json:"rtt"`
	Seconds  float64   `json:"seconds"` // of each failure
	Clients  int       `json:"clients"`
	Parallel int       `json:"parallel"`
	Rows     []*Row    `json:"rows"`

	// Before, if set, is an earlier result that the tables and the plot show beside this one.
	Before *Result `json:"-"`
}

func newResult(ctx context.Context, o Options) (*Result, error) {
	out, err := exec.CommandContext(ctx, o.Bin, "version").Output()
	if err != nil {
		return nil, fmt.Errorf("%s version: %w", o.Bin, err)
	}
	version, _, _ := strings.Cut(string(out), "\n")
	return &Result{
		Date:     time.Now(),
		Version:  version,
		RTT:      o.RTT.String(),
		Seconds:  o.Duration.Seconds(),
		Clients:  o.Clients,
		Parallel: o.Parallel,
	}, nil
}

// CheckTargets returns an error that names each missed target.
func (r *Result) CheckTargets() error {
	var errs []error
	for _, row := range r.Rows {
		if misses := row.listMisses(); len(misses) > 0 {
			errs = append(errs, fmt.Errorf("%s-%s misses its targets: %s", row.Failure, row.Role, strings.Join(misses, ", ")))
		}
	}
	return errors.Join(errs...)
}

// findEarlier returns the row of Before with the same failure and role, or nil.
func (r *Result) findEarlier(row *Row) *Row {
	if r.Before == nil {
		return nil
	}
	for _, earlier := range r.Before.Rows {
		if earlier.Failure == row.Failure && earlier.Role == row.Role {
			return earlier
		}
	}
	return nil
}

// columns are those of a table. A compared column also shows the earlier result.
var columns = []struct {
	title    string
	compared bool
	format   func(*Row) string
}{
	{"failure", false, func(r *Row) string { return r.Text }},
	{"mail accepted", true, func(r *Row) string { return r.Accept.String() }},
	{"later gap", false, func(r *Row) string { return fmt.Sprintf("%.1f", r.LaterGap) }},
	{"usual latency", true, func(r *Row) string { return r.Usual.String() }},
	{"delivery: before, at the end", false, (*Row).formatDelivery},
	{"clients left", true, (*Row).formatLeft},
	{"mail unnoticed", true, func(r *Row) string { return fmt.Sprintf("%.1f", r.Unnoticed) }},
	{"sick node: read, delivery", false, (*Row).formatSickNode},
	{"refused logins", false, func(r *Row) string { return fmt.Sprintf("%d + %d", r.Refused, r.RefusedAtSick) }},
	{"lost", false, func(r *Row) string { return fmt.Sprintf("%d of %d", r.Lost, r.Acknowledged) }},
	{"elections", false, func(r *Row) string { return fmt.Sprint(r.Elections) }},
	{"in status", true, (*Row).formatNamed},
	{"missed", false, func(r *Row) string { return cmp.Or(strings.Join(r.listMisses(), ", "), "none") }},
}

func (r *Row) formatLeft() string {
	if r.Stayed > 0 {
		return fmt.Sprintf("%d stay", r.Stayed)
	}
	return r.Left.String()
}

func (r *Row) formatDelivery() string {
	return formatLatency(r.Probes[largeMail].Usual) + ", " + formatLatency(r.Probes[largeMail].Healthy)
}

func (r *Row) formatSickNode() string {
	return formatLatency(r.Probes[imapRead].Sick) + ", " + formatLatency(r.Probes[largeMail].Sick)
}

// formatLatency converts milliseconds to seconds.
func formatLatency(ms int64) string {
	if ms == probeTimeout.Milliseconds() {
		return "fails"
	}
	return fmt.Sprintf("%.2f", float64(ms)/1000)
}

// formatNamed returns the time of the first new problem or warning that names the sick node.
func (r *Row) formatNamed() string {
	for _, c := range r.Complaints {
		if strings.Contains(c.Text, r.Node) {
			return fmt.Sprintf("%.0f", c.At)
		}
	}
	return "no"
}

func (r *Result) makeTable(role string) report.Table {
	var t report.Table
	for _, c := range columns {
		t.Head = append(t.Head, c.title)
	}
	for _, row := range r.Rows {
		if row.Role != role {
			continue
		}
		earlier := r.findEarlier(row)
		var cells []string
		for _, c := range columns {
			cell := c.format(row)
			if c.compared && earlier != nil {
				cell += " (" + c.format(earlier) + ")"
			}
			cells = append(cells, cell)
		}
		t.Rows = append(t.Rows, cells)
	}
	return t
}

// Text writes one table for each role, for a terminal.
func (r *Result) Text(w io.Writer) error { return r.makeDocument().Text(w) }

// Markdown writes one table for each role.
func (r *Result) Markdown(w io.Writer) error { return r.makeDocument().Markdown(w) }

func (r *Result) makeDocument() report.Document {
	head := fmt.Sprintf("%s, %s. The nodes are %s apart, %d clients wait in IDLE, and each failure lasts %.0f s. Times are in seconds.",
		r.Date.Format(time.DateOnly), r.Version, r.RTT, r.Clients, r.Seconds)
	if r.Before != nil {
		head += fmt.Sprintf(" The figures in parentheses are those of %s.", r.Before.Version)
	}
	return report.Document{Head: head + "\n", Sections: []report.Section{
		{Title: "A sick " + Leader, Table: r.makeTable(Leader)},
		{Title: "A sick " + Follower, Table: r.makeTable(Follower)},
	}}
}

// JSON writes all figures.
func (r *Result) JSON(w io.Writer) error { return json.NewEncoder(w).Encode(r) }

// WriteFiles writes the tables into dir as Markdown and JSON, and the plot as SVG and PNG. The
// files are named "failover", with the format's extension.
func (r *Result) WriteFiles(dir string) error {
	return report.WriteFiles(dir, "failover", r.Markdown, r.JSON, r.makePanels())
}

// makePanels plots the latency of large deliveries at the healthy nodes, with one panel for each failure.
func (r *Result) makePanels() []report.Panel {
	const axis = "seconds of the failure"
	var panels []report.Panel
	for _, row := range r.Rows {
		if earlier := r.findEarlier(row); earlier != nil && row.Role == Leader {
			panels = addLine(panels, row.Text, axis, makeLine("leader, before", earlier.Probes[largeMail].Timeline))
		}
		panels = addLine(panels, row.Text, axis, makeLine(row.Role, row.Probes[largeMail].Timeline))
	}
	return panels
}

// addLine adds a line of latencies to the panel of a subject, which it makes if there is none.
func addLine(panels []report.Panel, subject, axis string, line report.Line) []report.Panel {
	title := subject + ": ms per delivery"
	i := slices.IndexFunc(panels, func(p report.Panel) bool { return p.Title == title })
	if i < 0 {
		i = len(panels)
		panels = append(panels, report.Panel{Title: title, X: axis, OverTime: true, LogY: true, LegendRight: true})
	}
	panels[i].Lines = append(panels[i].Lines, line)
	return panels
}

func makeLine(name string, timeline []int64) report.Line {
	line := report.Line{Name: name}
	for second, ms := range timeline {
		if ms > 0 {
			line.X = append(line.X, float64(second))
			line.Y = append(line.Y, float64(ms))
		}
	}
	return line
}
