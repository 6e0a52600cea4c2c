// Package report turns the runs of a comparison into tables, plots and verdicts. It is
// deterministic: the same runs give the same bytes.
package report
