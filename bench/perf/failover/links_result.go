package failover

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/perf/report"
)

// These are the targets beside bulk work.
const (
	maxSlowdown = 4   // of the median delivery
	minShare    = 0.7 // of the link, for the bulk work
)

// Links is the result of RunLinks. Its JSON fields are never removed or renamed.
type Links struct {
	Date      time.Time  `json:"date"`
	Judged    string     `json:"judged"` // the program that must meet the targets
	RTT       string     `json:"rtt"`
	ClientRTT int64      `json:"client_rtt_ms"`
	Queue     int64      `json:"queue_ms"`
	Rows      []*LinkRow `json:"rows"`
}

// LinkRow holds the figures of one bulk work. The latencies are those of the node whose median rose most.
type LinkRow struct {
	Program string  `json:"program"`
	Rate    int     `json:"mbit_per_s"`
	Work    string  `json:"work"`
	Seconds float64 `json:"seconds"`
	Share   float64 `json:"share"`
	Failure string  `json:"failure,omitempty"` // of the bulk work

	Node     string  `json:"node"`
	Idle     int64   `json:"idle_ms"`
	Median   int64   `json:"median_ms"`
	P95      int64   `json:"p95_ms"`
	Slowdown float64 `json:"slowdown"`
	Timeline []int64 `json:"timeline_ms"` // the slowest delivery of each second

	Refused int      `json:"refused"` // deliveries that failed at any node
	Dropped int64    `json:"dropped"` // sessions in IDLE
	Alerts  []string `json:"alerts"`
	Observed
}

// addDeliveries compares each node's deliveries during the work with those before it.
func (r *LinkRow) addDeliveries(idle, busy []*series, begin time.Time) {
	for i, s := range busy {
		for _, x := range s.samples {
			if x.err != nil {
				r.Refused++
			}
		}
		usual := findMedian(idle[i].samples)
		median := findMedian(s.samples)
		slowdown := float64(median) / float64(usual)
		if slowdown < r.Slowdown {
			continue
		}
		var l Latency
		l.addToTimeline(s.samples, period{begin: begin})
		r.Node = s.node.Name
		r.Idle = usual.Milliseconds()
		r.Median = median.Milliseconds()
		r.P95 = findPercentile(s.samples, 95).Milliseconds()
		r.Slowdown = slowdown
		r.Timeline = l.Timeline
	}
}

func (r *LinkRow) listMisses() (misses []string) {
	check := func(missed bool, format string, value any) {
		if missed {
			misses = append(misses, fmt.Sprintf(format, value))
		}
	}
	check(r.Failure != "", "the work failed: %s", r.Failure)
	check(r.Failure == "" && r.Share < minShare, "the work got only %.0f %% of the link", 100*r.Share)
	check(r.Slowdown > maxSlowdown, "deliveries took %.1f times as long", r.Slowdown)
	check(r.Refused > 0, "%d deliveries failed", r.Refused)
	check(r.Dropped > 0, "%d clients were dropped", r.Dropped)
	check(r.Elections > 0, "there were %d elections", r.Elections)
	check(len(r.Alerts) > 0, "the operator got the alerts %q", r.Alerts)
	check(r.Sick, "the status had the condition %s", sickCode)
	return misses
}

func (r *LinkRow) formatTitle() string { return fmt.Sprintf("%s at %d Mbit/s", r.Work, r.Rate) }

func (r *LinkRow) summarize() string {
	return fmt.Sprintf("%s, %s: %d ms instead of %d at %s, %.0f %% of the link; %s", r.formatTitle(), r.Program,
		r.Median, r.Idle, r.Node, 100*r.Share, cmp.Or(strings.Join(r.listMisses(), "; "), "all targets are met"))
}

// sortRows puts the rows of one work and rate beside each other.
func (r *Links) sortRows() {
	findWork := func(row *LinkRow) int {
		return slices.IndexFunc(bulkWorks, func(w bulkWork) bool { return w.name == row.Work })
	}
	slices.SortStableFunc(r.Rows, func(a, b *LinkRow) int { return findWork(a) - findWork(b) })
}

// CheckTargets returns an error for each row of the judged program that misses a target.
func (r *Links) CheckTargets() error {
	var errs []error
	for _, row := range r.Rows {
		if row.Program == r.Judged && len(row.listMisses()) > 0 {
			errs = append(errs, errors.New(row.summarize()))
		}
	}
	return errors.Join(errs...)
}

// Text writes the table for a terminal.
func (r *Links) Text(w io.Writer) error { return r.makeDocument().Text(w) }

// Markdown writes the table.
func (r *Links) Markdown(w io.Writer) error { return r.makeDocument().Markdown(w) }

func (r *Links) makeDocument() report.Document {
	t := report.Table{Head: []string{
		"work", "program", "idle ms", "median ms", "times idle", "p95 ms", "refused", "dropped", "elections", "alerts", "sick", "seconds", "share",
	}}
	for _, row := range r.Rows {
		share := fmt.Sprintf("%.0f %%", 100*row.Share)
		if row.Failure != "" {
			share = "failed"
		}
		sick := "no"
		if row.Sick {
			sick = "yes"
		}
		t.Rows = append(t.Rows, []string{
			row.formatTitle(), row.Program,
			fmt.Sprint(row.Idle), fmt.Sprint(row.Median), fmt.Sprintf("%.1f", row.Slowdown), fmt.Sprint(row.P95),
			fmt.Sprint(row.Refused), fmt.Sprint(row.Dropped), fmt.Sprint(row.Elections), fmt.Sprint(len(row.Alerts)), sick,
			fmt.Sprintf("%.0f", row.Seconds), share,
		})
	}
	head := fmt.Sprintf("%s. The nodes are %s apart and %d ms from their clients. Each link queues up to %d ms.\n",
		r.Date.Format(time.DateOnly), r.RTT, r.ClientRTT, r.Queue)
	return report.Document{Head: head, Sections: []report.Section{{Table: t}}}
}

// JSON writes all figures.
func (r *Links) JSON(w io.Writer) error { return json.NewEncoder(w).Encode(r) }

// WriteFiles writes the table into dir as Markdown and JSON, and the plot as SVG and PNG. The
// files are named "links", with the format's extension.
func (r *Links) WriteFiles(dir string) error {
	var panels []report.Panel
	for _, row := range r.Rows {
		panels = addLine(panels, row.formatTitle(), "seconds of the work", makeLine(row.Program, row.Timeline))
	}
	return report.WriteFiles(dir, "links", r.Markdown, r.JSON, panels)
}
