package main

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/encoding/protojson"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type clusterStatusCmd struct {
	configFlag
	jsonFlag
	Verbose bool   `help:"Also show ids, feature levels, round trips, and the terms and indexes of all replicas."`
	HTTP    string `help:"Ask the node's read-only port (admin.http). Needs neither root nor the configuration." placeholder:"HOST:PORT"`
	Ready   bool   `help:"Only check that this node serves mail, as /readyz does. Exits 69 if it does not. This is the container's health check." excludes:"json,verbose,http"`
}

// checkReady prints the node's readiness checks, and returns an error if one of them fails.
func (c *clusterStatusCmd) checkReady(e *env) error {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	checks, isReady, err := adminclient.FetchReadiness(e.ctx, cfg.AdminSocket())
	if err != nil {
		return err
	}
	fmt.Fprint(e.stdout, checks)
	if !isReady {
		return exit.Errorf(exit.Unavailable, "this node does not serve mail")
	}
	return nil
}

func (c *clusterStatusCmd) fetchStatus(e *env) (*adminpb.ClusterStatusResponse, error) {
	if c.HTTP == "" {
		a, err := c.dial()
		if err != nil {
			return nil, err
		}
		return a.ClusterStatus(e.ctx, &adminpb.ClusterStatusRequest{})
	}
	req, err := http.NewRequestWithContext(e.ctx, http.MethodGet, "http://"+c.HTTP+"/status", nil)
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "--http: %w", err)
	}
	resp, err := (&http.Client{Timeout: 30 * time.Second}).Do(req)
	if err != nil {
		return nil, exit.Errorf(exit.Unavailable, "%w; check that the node runs and that admin.http is set", err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 4<<20))
	if err != nil {
		return nil, exit.With(exit.Unavailable, err)
	}
	r := &adminpb.ClusterStatusResponse{}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, r); err != nil {
		return nil, exit.Errorf(exit.Unavailable, "%s did not send a status: %s: %.200q", c.HTTP, resp.Status, b)
	}
	return r, nil
}

func (c *clusterStatusCmd) Run(e *env) error {
	if c.Ready {
		return c.checkReady(e)
	}
	r, err := c.fetchStatus(e)
	if err != nil {
		return err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		err = printStatus(e, r, c.Verbose)
	}
	if err != nil {
		return err
	}
	if !r.Healthy || len(r.Warnings) > 0 {
		return exit.Errorf(exit.Partly, "the cluster is degraded")
	}
	return nil
}

// printStatus prints the status for people.
func printStatus(e *env, r *adminpb.ClusterStatusResponse, verbose bool) error {
	fmt.Fprintf(e.stdout, "%s\n\n", r.Service.GetText())
	if err := printNodes(e, r); err != nil {
		return err
	}
	fmt.Fprintln(e.stdout)
	printCopies(e.stdout, r)
	fmt.Fprintln(e.stdout, "Queue:       ", formatQueue(r.Queue))
	fmt.Fprintln(e.stdout, "Last backup: ", formatBackupAge(r.Backup))
	fmt.Fprintln(e.stdout, "Certificate: ", formatCertificateEnd(r.Nodes))
	if verbose {
		if err := printReplication(e, r); err != nil {
			return err
		}
	}
	if lines := formatConditions(r); len(lines) > 0 {
		fmt.Fprintf(e.stdout, "\n%s\n", strings.Join(lines, "\n"))
	}
	return nil
}

func printCopies(w io.Writer, r *adminpb.ClusterStatusResponse) {
	for _, n := range r.Nodes {
		for _, p := range n.Copies {
			fmt.Fprintf(w, "Copying:      %s to %s: %s\n", p.Part, n.Name, formatCopy(p))
		}
	}
}

func formatConditions(r *adminpb.ClusterStatusResponse) (lines []string) {
	for _, c := range r.Conditions {
		mark := "! "
		if c.Severity == string(condition.Note) {
			mark = ""
		}
		lines = append(lines, fmt.Sprintf("%s%s [%s]", mark, c.Text, c.Code))
	}
	return lines
}

func printNodes(e *env, r *adminpb.ClusterStatusResponse) error {
	var rows [][]string
	for _, n := range r.Nodes {
		name := n.Name
		if n.Id == r.Self {
			name += "*"
		}
		if !n.Reachable {
			rows = append(rows, []string{name, n.Address, "DOWN", "-", "-", "-"})
			continue
		}
		state := "up"
		if n.Leaving {
			state = "leaving"
		} else if !n.Complete {
			state = "filling"
		} else if n.Standby {
			state = "standby"
		}
		clients := fmt.Sprint(n.Usage.GetClients())
		rows = append(rows, []string{name, n.Address, state, formatDisk(n.Usage), clients, n.Version})
	}
	header := []string{"NODE", "ADDRESS", "STATE", "DISK FREE", "CLIENTS", "VERSION"}
	if slices.ContainsFunc(r.Nodes, func(n *adminpb.NodeStatus) bool { return n.Site != "" }) {
		header = append(header, "SITE")
		for i, n := range r.Nodes {
			rows[i] = append(rows[i], cmp.Or(n.Site, "-"))
		}
	}
	return printTable(e.stdout, header, rows)
}

func formatDisk(u *adminpb.NodeUsage) string {
	if u.GetDiskSizeBytes() == 0 {
		return "unknown"
	}
	return fmt.Sprintf("%s (%d %%)", humanize.IBytes(u.DiskFreeBytes), 100*u.DiskFreeBytes/u.DiskSizeBytes)
}

func formatCopy(p *adminpb.CopyProgress) string {
	text := humanize.IBytes(p.DoneBytes)
	if p.TotalBytes > 0 {
		text += fmt.Sprintf(" of about %s (%d %%)", humanize.IBytes(p.TotalBytes), 100*p.DoneBytes/p.TotalBytes)
	}
	text += ", " + humanize.IBytes(p.BytesPerSecond) + "/s, "
	if p.SecondsLeft == 0 {
		return text + "time left unknown"
	}
	return text + formatSpan(int64(p.SecondsLeft)) + " left"
}

func formatQueue(q *adminpb.QueueSummary) string {
	switch {
	case q == nil:
		return "unknown"
	case q.Waiting > 0:
		return fmt.Sprintf("%d waiting, the oldest for %s; %d held", q.Waiting, formatSpan(int64(q.OldestSeconds)), q.Held)
	case q.Held > 0:
		return fmt.Sprintf("%d held", q.Held)
	}
	return "empty"
}

func formatBackupAge(b *adminpb.BackupSummary) string {
	switch {
	case b == nil:
		return "unknown"
	case !b.Pulled:
		return "none"
	}
	return formatSpan(int64(b.AgeSeconds)) + " ago"
}

// formatCertificateEnd describes the certificate that expires first on any node.
func formatCertificateEnd(nodes []*adminpb.NodeStatus) string {
	var ends []time.Time
	for _, n := range nodes {
		if end, err := time.Parse(time.RFC3339, n.Usage.GetCertificateEnd()); err == nil {
			ends = append(ends, end)
		}
	}
	if len(ends) == 0 {
		return "unknown"
	}
	end := slices.MinFunc(ends, time.Time.Compare)
	left := time.Until(end)
	if left < 0 {
		return "EXPIRED on " + end.Format(time.DateOnly)
	}
	return fmt.Sprintf("ends on %s, in %s", end.Format(time.DateOnly), formatSpan(int64(left.Seconds())))
}

// formatSpan returns a number of seconds in the largest unit of which it has two.
func formatSpan(seconds int64) string {
	const (
		minute = 60
		hour   = 60 * minute
		day    = 24 * hour
	)
	switch {
	case seconds >= 2*day:
		return fmt.Sprint(seconds/day, " days")
	case seconds >= 2*hour:
		return fmt.Sprint(seconds/hour, " hours")
	case seconds >= 2*minute:
		return fmt.Sprint(seconds/minute, " minutes")
	}
	return formatCount(seconds, "second", "seconds")
}

// printReplication prints what --verbose adds.
func printReplication(e *env, r *adminpb.ClusterStatusResponse) error {
	fmt.Fprintf(e.stdout, "\ncluster %s\n\n", r.Cluster)
	names := map[string]string{}
	var rows [][]string
	for _, n := range r.Nodes {
		names[n.Id] = n.Name
		level := "-"
		if n.Reachable {
			level = fmt.Sprint(n.Level)
		}
		rows = append(rows, []string{n.Name, fmt.Sprintf("%.12s", n.Id), fmt.Sprint(n.VoterIn), fmt.Sprint(n.Leads), level})
	}
	if err := printTable(e.stdout, []string{"NODE", "ID", "VOTES IN", "LEADS", "LEVEL"}, rows); err != nil {
		return err
	}
	if len(r.Groups) > 0 {
		fmt.Fprintf(e.stdout, "\nFeature level in use: %d\n", r.Groups[0].Level)
	}
	fmt.Fprintln(e.stdout)
	if err := printReplicas(e, r, names); err != nil {
		return err
	}
	if len(r.RoundTrips) == 0 {
		return nil
	}
	rows = nil
	for _, t := range r.RoundTrips {
		rows = append(rows, []string{names[t.From], names[t.To], fmt.Sprintf("%.1f ms", t.Milliseconds)})
	}
	fmt.Fprintln(e.stdout)
	return printTable(e.stdout, []string{"BETWEEN", "AND", "ROUND TRIP"}, rows)
}

// printReplicas prints a row for each replica of each group. names has the nodes' names by id.
func printReplicas(e *env, r *adminpb.ClusterStatusResponse, names map[string]string) error {
	var rows [][]string
	for _, g := range r.Groups {
		what := "mail"
		if g.Group == 0 {
			what = "directory"
		}
		leader := names[g.Leader]
		if leader == "" {
			leader = "none"
		}
		for _, p := range g.Replicas {
			role := "copy"
			if p.Voter {
				role = "voter"
			}
			if p.Node == g.Leader {
				role = "leader"
			}
			applied := fmt.Sprint(p.Applied)
			lag := fmt.Sprint(p.Lag)
			if !p.Reachable {
				applied, lag = "-", "?"
			}
			rows = append(rows, []string{
				fmt.Sprint(g.Group), what, leader, fmt.Sprint(g.Term), names[p.Node], role, applied, lag,
			})
		}
	}
	return printTable(e.stdout, []string{"GROUP", "HOLDS", "LEADER", "TERM", "REPLICA", "ROLE", "APPLIED", "LAG"}, rows)
}
