package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/offline"
)

// survivorReport describes the replicas of a surviving node.
type survivorReport struct {
	Cluster string                `json:"cluster"`
	Node    cluster.NodeID        `json:"node"`
	Name    string                `json:"name"`
	Groups  []offline.GroupReport `json:"groups"`
	Others  []offline.Peer        `json:"others"`
	// Bundle lists the bodies, and carries the newest changes. Version 0.2.0 writes none.
	Bundle []byte `json:"bundle,omitempty"`
}

// describeSurvivor returns the report about this node, and the node as a survivor.
func describeSurvivor(r *offline.Recovery) (survivorReport, *offline.Survivor, error) {
	var bundle bytes.Buffer
	if err := r.Export(&bundle, nil); err != nil {
		return survivorReport{}, nil, err
	}
	mine := survivorReport{
		Cluster: r.Was.Cluster,
		Node:    r.Was.Node,
		Name:    r.Was.Name,
		Bundle:  bundle.Bytes(),
	}
	self, err := openReport(r, mine)
	if err != nil {
		return survivorReport{}, nil, err
	}
	mine.Groups = self.ListGroups()
	mine.Others = self.ListExcluded(nil)
	return mine, self, nil
}

// openReport returns the survivor that a report describes.
func openReport(r *offline.Recovery, report survivorReport) (*offline.Survivor, error) {
	if report.Bundle == nil || report.Cluster != r.Was.Cluster {
		return offline.NewSurvivor(report.Cluster, report.Node, report.Name, report.Others, report.Groups), nil
	}
	return offline.ReadSurvivor(r.Ring, func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(report.Bundle)), nil
	})
}

// readReport reads the report of another survivor.
func readReport(r *offline.Recovery, path string) (*offline.Survivor, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, exit.With(exit.Usage, err)
	}
	var report survivorReport
	if err := json.Unmarshal(b, &report); err != nil || report.Node.IsZero() {
		return nil, exit.Errorf(exit.Data, "%s is not what altmail cluster recover --dry-run --json prints", path)
	}
	s, err := openReport(r, report)
	if err != nil {
		return nil, exit.Errorf(exit.Data, "%s: %w", path, err)
	}
	return s, checkOrigin(r, path, s)
}

// readExport reads the export of another survivor.
func readExport(r *offline.Recovery, path string) (*offline.Survivor, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, exit.With(exit.Usage, err)
	}
	if !info.Mode().IsRegular() {
		return nil, exit.Errorf(exit.Usage, "%s must be a regular file, because it is read several times", path)
	}
	s, err := offline.ReadSurvivor(r.Ring, func() (io.ReadCloser, error) { return os.Open(path) })
	if err != nil {
		return nil, exit.Errorf(exit.Data, "%s: %w", path, err)
	}
	return s, checkOrigin(r, path, s)
}

// checkOrigin returns an error unless a file is from another node of this cluster.
func checkOrigin(r *offline.Recovery, path string, s *offline.Survivor) error {
	switch {
	case s.Cluster == r.Was.Cluster && s.Node != r.Was.Node:
		return nil
	case s.Node == r.Was.Node:
		return exit.Errorf(exit.Data, "%s describes %s, which is this node", path, s.Name)
	}
	return exit.Errorf(exit.Data, "%s is from cluster %s, but this node belongs to %s", path, s.Cluster, r.Was.Cluster)
}

// readSurvivors reads the files of the other survivors. A node's export replaces its report.
func (c *clusterRecoverCmd) readSurvivors(r *offline.Recovery) (others []*offline.Survivor, err error) {
	for _, path := range c.Compare {
		s, err := readReport(r, path)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(others, func(o *offline.Survivor) bool { return o.Node == s.Node }) {
			return nil, exit.Errorf(exit.Data, "%s describes %s, which is already in the comparison", path, s.Name)
		}
		others = append(others, s)
	}
	for _, path := range c.Merge {
		s, err := readExport(r, path)
		if err != nil {
			return nil, err
		}
		others = slices.DeleteFunc(others, func(o *offline.Survivor) bool { return o.Node == s.Node })
		others = append(others, s)
	}
	return others, nil
}

// describeRemainders says what only other survivors hold, in a line for each kind and survivor.
func describeRemainders(remainders []offline.Remainder) string {
	var b strings.Builder
	for _, r := range remainders {
		for _, g := range r.Groups {
			fmt.Fprintf(&b, "  %s has newer entries of group %d\n", r.Name, g)
		}
		if r.Bodies > 0 {
			fmt.Fprintf(&b, "  %s has up to %s\n", r.Name, formatCount(r.Bodies, "missing body", "missing bodies"))
		}
	}
	return b.String()
}

// explainExports returns the steps that bring the remainders to the node base.
func explainExports(base string, remainders []offline.Remainder) string {
	for _, r := range remainders {
		if r.IsUnmergeable {
			return fmt.Sprintf("%sNo export brings the entries of %s to %s, which has another history or has missed "+
				"a change of the root key. To keep them, recover from %[2]s.", describeRemainders(remainders), r.Name, base)
		}
	}
	steps := fmt.Sprintf("%sCopy the --dry-run --json report of %s to these nodes, and export what it lacks:\n",
		describeRemainders(remainders), base)
	flags := ""
	for _, r := range remainders {
		steps += fmt.Sprintf("  on %s: altmail cluster recover --export-for %s.json > %[1]s.export\n", r.Name, base)
		flags += fmt.Sprintf(" --merge %s.export", r.Name)
	}
	return fmt.Sprintf("%sThen copy the exports to %s, and add to its command:%s", steps, base, flags)
}

func printSurvivors(w io.Writer, all []*offline.Survivor) error {
	when := func(t time.Time) string {
		if t.Year() < 1971 {
			return "-"
		}
		return t.Format("2006-01-02 15:04:05")
	}
	var rows [][]string
	for _, n := range all {
		for _, g := range n.ListGroups() {
			what := "mail"
			if g.Group == 0 {
				what = "directory"
			}
			complete := "yes"
			if g.Missing > 0 {
				complete = fmt.Sprintf("lacks %d bodies", g.Missing)
			}
			if g.Damaged != "" {
				complete = "LOG DAMAGED"
			}
			if g.StateLost {
				complete = "STATE LOST"
			}
			rows = append(rows, []string{
				n.Name, fmt.Sprint(g.Group), what, fmt.Sprint(g.Applied), fmt.Sprint(g.Index), fmt.Sprint(g.Term),
				when(g.Heard), when(g.Changed), complete,
			})
		}
	}
	head := []string{
		"NODE", "GROUP", "HOLDS", "APPLIED", "LAST ENTRY", "OF TERM",
		"LAST CONTACT (UTC)", "NEWEST CHANGE (UTC)", "COMPLETE",
	}
	err := printTable(w, head, rows)
	if err != nil {
		return err
	}
	if len(all) == 1 {
		return nil
	}
	best := offline.ChooseSurvivor(all)
	if remainders := offline.ForecastRecovery(best, all).Remainders; len(remainders) > 0 {
		fmt.Fprintf(w, "\nRecover from %s: it needs the least from the others.\n%s\n",
			best.Name, explainExports(best.Name, remainders))
		return nil
	}
	fmt.Fprintf(w, "\nRecover from %s: with the files of the others, it loses nothing that they hold.\n", best.Name)
	return nil
}
