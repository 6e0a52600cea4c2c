package report

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Table is a text table with a header. The first column is left-aligned, the others
// right-aligned.
type Table struct {
	Head []string
	Rows [][]string
}

// Markdown writes the table as a GitHub table.
func (t Table) Markdown(w io.Writer) error {
	var s strings.Builder
	line := func(cells []string) {
		for _, c := range cells {
			s.WriteString("| " + strings.ReplaceAll(c, "|", `\|`) + " ")
		}
		s.WriteString("|\n")
	}
	line(t.Head)
	for i := range t.Head {
		if i == 0 {
			s.WriteString("|---")
		} else {
			s.WriteString("|---:")
		}
	}
	s.WriteString("|\n")
	for _, r := range t.Rows {
		line(r)
	}
	_, err := io.WriteString(w, s.String())
	return err
}

// Text writes the table for a terminal.
func (t Table) Text(w io.Writer) error {
	width := make([]int, len(t.Head))
	for _, r := range append([][]string{t.Head}, t.Rows...) {
		for i, c := range r {
			if i < len(width) {
				width[i] = max(width[i], utf8.RuneCountInString(c))
			}
		}
	}
	var s strings.Builder
	for _, r := range append([][]string{t.Head}, t.Rows...) {
		var l strings.Builder
		for i, c := range r {
			pad := strings.Repeat(" ", max(0, width[min(i, len(width)-1)]-utf8.RuneCountInString(c)))
			switch {
			case i == 0:
				l.WriteString(c + pad)
			default:
				l.WriteString("  " + pad + c)
			}
		}
		s.WriteString(strings.TrimRight(l.String(), " ") + "\n")
	}
	_, err := io.WriteString(w, s.String())
	return err
}

// formatNumber formats v with the given number of decimals, or fewer if v is large.
func formatNumber(v float64, digits int) string {
	switch a := max(v, -v); {
	case a >= 1000:
		digits = 0
	case a >= 100:
		digits = min(digits, 1)
	}
	v = round(v, digits)
	if digits == 0 && (v >= 10000 || v <= -10000) {
		return GroupThousands(int64(v))
	}
	return strconv.FormatFloat(v, 'f', digits, 64)
}

// FormatFigure returns three significant digits of a positive value, or all digits of a large one.
func FormatFigure(v float64) string {
	if v >= 100 || v == 0 {
		return strconv.FormatFloat(v, 'f', 0, 64)
	}
	return strconv.FormatFloat(v, 'f', 2-int(math.Floor(math.Log10(v))), 64)
}

// GroupThousands returns a number with a comma between each three digits.
func GroupThousands(n int64) string {
	if n < 0 {
		return "-" + GroupThousands(-n)
	}
	s := strconv.FormatInt(n, 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

func (s Stat) text(m Metric) string {
	switch s.N {
	case 0:
		return "–"
	case 1:
		return formatNumber(s.Median, m.Digits)
	}
	return fmt.Sprintf("%s [%s–%s]", formatNumber(s.Median, m.Digits), formatNumber(s.Min, m.Digits), formatNumber(s.Max, m.Digits))
}

// Figures returns the table of one workload: one row per peer, one column per metric
// as median [min–max], and the ratio of the first metric to the baseline.
func (r *Report) Figures(w Work) Table {
	t := Table{Head: []string{"peer"}}
	for _, m := range w.Metrics {
		t.Head = append(t.Head, m.Title)
	}
	t.Head = append(t.Head, "ratio", "rounds")
	for _, p := range r.Peers {
		row := []string{p.Name}
		n := 0
		for _, m := range w.Metrics {
			s := r.Stat(p.Name, w.Name, m.Name)
			n = max(n, s.N)
			row = append(row, s.text(m))
		}
		if n == 0 {
			continue
		}
		row = append(row, r.ratioText(p.Name, w.Name, w.Metrics[0]), strconv.Itoa(n))
		t.Rows = append(t.Rows, row)
	}
	return t
}

func (r *Report) ratioText(peer, work string, m Metric) string {
	x := ratio(r.values(peer, work, m.Name), r.values(r.Baseline, work, m.Name))
	switch {
	case x.N == 0:
		return "–"
	case x.N == 1:
		return formatNumber(x.OfMedians, 2)
	}
	return fmt.Sprintf("%s (%s)", formatNumber(x.OfMedians, 2), formatNumber(x.Median, 2))
}

// Summary returns a table with one row per workload and one column per peer. Cells
// have the first metric's median and its ratio to the baseline.
func (r *Report) Summary() Table {
	t := Table{Head: []string{"work"}}
	var peers []string
	for _, p := range r.Peers {
		if p.Skipped == "" {
			peers = append(peers, p.Name)
			t.Head = append(t.Head, p.Name)
		}
	}
	for _, w := range r.Works {
		for _, m := range w.summaryMetrics() {
			row := []string{w.Title + ", " + m.Title}
			some := false
			for _, p := range peers {
				s := r.Stat(p, w.Name, m.Name)
				cell := "–"
				if s.N > 0 {
					some = true
					cell = formatNumber(s.Median, m.Digits)
					x := ratio(r.values(p, w.Name, m.Name), r.values(r.Baseline, w.Name, m.Name))
					if x.N > 0 && p != r.Baseline {
						cell += " (" + formatNumber(x.OfMedians, 2) + "×)"
					}
				}
				row = append(row, cell)
			}
			if some {
				t.Rows = append(t.Rows, row)
			}
		}
	}
	return t
}

// SideBySide returns a table with one row per workload. Its columns are the first metric
// of each of the peers as median [min–max], the ratio of medians for each pair of peers,
// and the Text of the workload's targets. Rows and columns without figures are omitted.
func (r *Report) SideBySide(works []Work, peers []string, ratios [][2]string) Table {
	t := Table{Head: []string{"work"}}
	works = slices.DeleteFunc(slices.Clone(works), func(w Work) bool {
		return !slices.ContainsFunc(peers, func(p string) bool { return r.Stat(p, w.Name, w.Metrics[0].Name).N > 0 })
	})
	for _, w := range works {
		t.Rows = append(t.Rows, []string{w.Title})
	}
	addColumn := func(head string, cell func(Work, Metric) string) {
		if slices.ContainsFunc(works, func(w Work) bool { return cell(w, w.Metrics[0]) != "–" }) {
			t.Head = append(t.Head, head)
			for i, w := range works {
				t.Rows[i] = append(t.Rows[i], cell(w, w.Metrics[0]))
			}
		}
	}
	for _, p := range peers {
		addColumn(p, func(w Work, m Metric) string { return r.Stat(p, w.Name, m.Name).text(m) })
	}
	for _, pair := range ratios {
		addColumn(pair[0]+" ÷ "+pair[1], func(w Work, m Metric) string {
			if x := ratio(r.values(pair[0], w.Name, m.Name), r.values(pair[1], w.Name, m.Name)); x.N > 0 {
				return formatNumber(x.OfMedians, 2)
			}
			return "–"
		})
	}
	verdicts := r.Verdicts()
	addColumn("target", func(w Work, _ Metric) string {
		var texts []string
		missed := map[string]bool{} // targets with the same text count as one
		for _, v := range verdicts {
			if v.Work == w.Name && v.State != notMeasured {
				missed[v.Text] = missed[v.Text] || v.State == "missed"
			}
		}
		for _, text := range sortedKeys(missed) {
			if missed[text] {
				text += ", **missed**"
			}
			texts = append(texts, text)
		}
		return cmp.Or(strings.Join(texts, "; "), "–")
	})
	return t
}

// summaryMetrics returns a workload's metrics for the summary: the first metric (for reads,
// both first and repeated runs) and the server's cost per operation, which background
// load affects least.
func (w Work) summaryMetrics() []Metric {
	out := slices.Clone(w.Metrics[:1])
	if len(w.Metrics) > 1 && (w.Metrics[0] == First || w.Metrics[0] == FirstMBps) {
		out = append(out, w.Metrics[1])
	}
	if slices.Contains(w.Metrics, CPU) {
		out = append(out, CPU)
	}
	return out
}

// Judged returns the table of measured targets and the number of unmeasured ones.
func (r *Report) Judged() (t Table, missing int) {
	t.Head = []string{"target", "of", "wanted", "measured", "against", "ratio of medians", "median of ratios", "verdict"}
	for _, v := range r.Verdicts() {
		if v.State == notMeasured {
			missing++
			continue
		}
		row := []string{v.Text, v.Peer, v.formatBound(), v.Value.text(v.Metric) + " " + v.Metric.Title, "–", "–", "–", v.State}
		if v.Ratio.N > 0 {
			m := v.AgainstMetric
			if m.Name == "" {
				m = v.Metric
			}
			row[4] = formatNumber(v.OtherAt, m.Digits)
			if v.Against == BestPeer {
				row[4] += " (" + v.Other + ")"
			}
			row[5], row[6] = formatNumber(v.Ratio.OfMedians, 2), formatNumber(v.Ratio.Median, 2)
		}
		if v.State == "missed" {
			row[7] = "**missed**"
		}
		t.Rows = append(t.Rows, row)
	}
	return t, missing
}

// maxFailure bounds the text of one failure in the report; the JSON has it all.
const maxFailure = 400

// Failures is the table of runs without figures, those with the same cause in
// one row, and of operations that failed.
func (r *Report) Failures() Table {
	t := Table{Head: []string{"run", "what"}}
	at := map[string]int{}
	for _, run := range r.Runs {
		where := fmt.Sprintf("%s, round %d: ", run.Peer, run.Round)
		if run.Error != "" {
			what := strings.Join(strings.Fields(run.Error), " ")
			if i, ok := at[where+what]; ok {
				t.Rows[i][0] += ", " + run.Work
				continue
			}
			at[where+what] = len(t.Rows)
			if len(what) > maxFailure {
				what = strings.ToValidUTF8(what[:maxFailure], "") + "…"
			}
			t.Rows = append(t.Rows, []string{where + run.Work, what})
		}
		for _, k := range sortedKeys(run.Errors) {
			t.Rows = append(t.Rows, []string{where + run.Work, fmt.Sprintf("%d × %s", run.Errors[k], k)})
		}
	}
	return t
}

// AddFigure adds a row with each column's value of a figure, unless no column has one.
func (t *Table) AddFigure(title, figure string, columns []map[string]float64) {
	cells := []string{title}
	isMeasured := false
	for _, figures := range columns {
		cell := "–"
		if v, ok := figures[figure]; ok {
			cell = FormatFigure(v)
			isMeasured = true
		}
		cells = append(cells, cell)
	}
	if isMeasured {
		t.Rows = append(t.Rows, cells)
	}
}
