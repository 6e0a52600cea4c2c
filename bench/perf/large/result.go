package large

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/perf/report"
)

// Result holds the figures of a Run.
type Result struct {
	Date     time.Time `json:"date"`
	Command  string    `json:"command"`
	Versions []string  `json:"versions"`
	Messages int       `json:"messages"`
	Folders  int       `json:"folders"`
	Rows     []Row     `json:"rows"`
	Failover *Failover `json:"failover,omitempty"`
	Shares   []Share   `json:"shares,omitempty"`
}

// Row holds the times of one work.
type Row struct {
	Work           string  `json:"work"`
	RTT            string  `json:"rtt,omitempty"` // between the nodes
	Seconds        float64 `json:"seconds"`
	DovecotSeconds float64 `json:"dovecot_seconds,omitempty"`
	OtherSeconds   float64 `json:"other_user_seconds"` // the slowest answer of altmail
}

// Failover holds the seconds of searches for new rare words, before the loss of the node at which
// the user searched, and after it at another node.
type Failover struct {
	FirstBefore  float64 `json:"first_before_seconds"`
	MedianBefore float64 `json:"median_before_seconds"`
	FirstAfter   float64 `json:"first_after_seconds"`
}

// Share holds the rates of two accounts that repeat the same job.
type Share struct {
	Job          string   `json:"job"`
	Messages     int      `json:"messages"` // of one command
	Accounts     [2]Rates `json:"accounts"`
	OtherSeconds float64  `json:"other_user_seconds"` // the slowest answer while both work
}

// Rates holds the messages per second of an account, summed over its connections.
type Rates struct {
	Connections int     `json:"connections"`
	Alone       float64 `json:"alone"`
	Together    float64 `json:"together"`
}

// The names of the works.
const (
	workCopy        = "COPY 1:*"
	workMove        = "MOVE 1:*"
	workExpunge     = "EXPUNGE of half"
	workStore       = "STORE 1:*"
	workFirstSearch = "first SEARCH BODY, no index yet"
	workFolders     = "search all folders one by one"
	workRareWord    = "a rare word, with altmail's index"
)

// works is the order of the table.
var works = []string{workCopy, workMove, workExpunge, workStore, workFirstSearch, workFolders, workRareWord}

// Report holds the results of several runs, by ascending size.
type Report []*Result

// JSON writes each result as one line.
func (rs Report) JSON(w io.Writer) error {
	for _, r := range rs {
		if err := json.NewEncoder(w).Encode(r); err != nil {
			return err
		}
	}
	return nil
}

// ReadReport reads files that each hold the JSON of one result.
func ReadReport(paths []string) (Report, error) {
	var results Report
	for _, path := range paths {
		b, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		result := new(Result)
		if err := json.Unmarshal(b, result); err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}
		if result.Messages < minMessages {
			return nil, fmt.Errorf("%s is no result of this benchmark", path)
		}
		results = append(results, result)
	}
	slices.SortStableFunc(results, func(a, b *Result) int { return cmp.Compare(a.Messages, b.Messages) })
	return results, nil
}

// formatRatio returns a divided by b, or a dash if b was not measured.
func formatRatio(a, b float64) string {
	if b == 0 {
		return "–"
	}
	return report.FormatFigure(a / b)
}

// formatMilliseconds returns seconds as whole milliseconds.
func formatMilliseconds(seconds float64) string { return fmt.Sprintf("%.0f", seconds*1000) }

// makeWorkTable returns a row for each work, size and distance.
func (rs Report) makeWorkTable() report.Table {
	t := report.Table{Head: []string{
		"work", "messages", "nodes apart", "altmail, s", "Dovecot, s", "altmail ÷ Dovecot", "other user's slowest, ms",
	}}
	for _, work := range works {
		for _, r := range rs {
			for _, row := range r.findRows(work) {
				t.Rows = append(t.Rows, []string{
					work, report.GroupThousands(int64(r.Messages)), cmp.Or(row.RTT, "–"),
					report.FormatFigure(row.Seconds), formatOptional(row.DovecotSeconds),
					formatRatio(row.Seconds, row.DovecotSeconds), formatMilliseconds(row.OtherSeconds),
				})
			}
		}
	}
	return t
}

// formatOptional returns a figure, or a dash if it was not measured.
func formatOptional(v float64) string {
	if v == 0 {
		return "–"
	}
	return report.FormatFigure(v)
}

// findRows returns the rows of a work, one for each distance.
func (r *Result) findRows(work string) []Row {
	return slices.DeleteFunc(slices.Clone(r.Rows), func(row Row) bool { return row.Work != work })
}

// makeFailoverTable returns a row for each run that lost a node.
func (rs Report) makeFailoverTable() report.Table {
	t := report.Table{Head: []string{
		"messages", "first before, s", "median before, s", "first after, s", "after ÷ first", "after ÷ median",
	}}
	for _, r := range rs {
		f := r.Failover
		if f == nil {
			continue
		}
		t.Rows = append(t.Rows, []string{
			report.GroupThousands(int64(r.Messages)),
			report.FormatFigure(f.FirstBefore), report.FormatFigure(f.MedianBefore), report.FormatFigure(f.FirstAfter),
			formatRatio(f.FirstAfter, f.FirstBefore), formatRatio(f.FirstAfter, f.MedianBefore),
		})
	}
	return t
}

// makeShareTable returns a row for each pair of accounts. A cell has the figures of both.
func (rs Report) makeShareTable() report.Table {
	t := report.Table{Head: []string{
		"job", "connections", "s alone", "s together", "messages per s alone", "together", "% of alone", "% of both",
		"other user's slowest, ms",
	}}
	for _, r := range rs {
		for _, s := range r.Shares {
			t.Rows = append(t.Rows, s.makeCells())
		}
	}
	return t
}

func (s Share) makeCells() []string {
	formatPair := func(format string, figure func(Rates) float64) string {
		return fmt.Sprintf(format+" : "+format, figure(s.Accounts[0]), figure(s.Accounts[1]))
	}
	both := s.Accounts[0].Together + s.Accounts[1].Together
	return []string{
		fmt.Sprintf("%s of %s messages", s.Job, report.GroupThousands(int64(s.Messages))),
		formatPair("%.0f", func(a Rates) float64 { return float64(a.Connections) }),
		formatPair("%.3f", func(a Rates) float64 { return float64(s.Messages*a.Connections) / a.Alone }),
		formatPair("%.3f", func(a Rates) float64 { return float64(s.Messages*a.Connections) / a.Together }),
		formatPair("%.0f", func(a Rates) float64 { return a.Alone }),
		formatPair("%.0f", func(a Rates) float64 { return a.Together }),
		formatPair("%.0f", func(a Rates) float64 { return 100 * a.Together / a.Alone }),
		formatPair("%.0f", func(a Rates) float64 { return 100 * a.Together / both }),
		formatMilliseconds(s.OtherSeconds),
	}
}

// Text writes the tables for a terminal.
func (rs Report) Text(w io.Writer) error { return rs.makeDocument().Text(w) }

// Markdown writes the tables.
func (rs Report) Markdown(w io.Writer) error { return rs.makeDocument().Markdown(w) }

func (rs Report) makeDocument() report.Document {
	var runs []string
	for _, r := range rs {
		runs = append(runs, fmt.Sprintf("%s, %d folders, %s:\n\n    %s\n",
			r.Date.Format(time.DateOnly), r.Folders, strings.Join(r.Versions, ", "), r.Command))
	}
	return report.Document{Head: strings.Join(runs, "\n"), Sections: []report.Section{
		{Title: "One large account, with half of its mail in INBOX, while another user is active", Table: rs.makeWorkTable()},
		{Title: "A rare word at one node, and at another after the loss of that node", Table: rs.makeFailoverTable()},
		{Title: "Two accounts that repeat the same job at one node", Table: rs.makeShareTable()},
	}}
}

// makePanel returns the plot of a work's seconds against the size of the account. It has no lines
// if the work was not measured.
func (rs Report) makePanel(work string) report.Panel {
	panel := report.Panel{Title: work + ", seconds", X: "messages", LogY: true}
	addPoint := func(name string, messages int, seconds float64) {
		i := slices.IndexFunc(panel.Lines, func(l report.Line) bool { return l.Name == name })
		if i < 0 {
			i = len(panel.Lines)
			panel.Lines = append(panel.Lines, report.Line{Name: name})
		}
		line := &panel.Lines[i]
		line.X = append(line.X, float64(messages))
		line.Y = append(line.Y, seconds)
	}
	for _, r := range rs {
		for i, row := range r.findRows(work) {
			if i == 0 && row.DovecotSeconds > 0 {
				addPoint("Dovecot", r.Messages, row.DovecotSeconds)
			}
			name := "altmail"
			if row.RTT != "" {
				name += ", nodes " + row.RTT + " apart"
			}
			addPoint(name, r.Messages, row.Seconds)
		}
	}
	return panel
}

// WriteFiles writes the tables into dir as Markdown, and the plot as SVG and PNG. The files are
// named "large", with the format's extension.
func (rs Report) WriteFiles(dir string) error {
	var panels []report.Panel
	for _, work := range works {
		if panel := rs.makePanel(work); len(panel.Lines) > 0 {
			panels = append(panels, panel)
		}
	}
	return report.WriteFiles(dir, "large", rs.Markdown, nil, panels)
}
