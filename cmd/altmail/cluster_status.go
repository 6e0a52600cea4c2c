package main

import (
	"fmt"
	"io"
	"net/http"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type clusterStatusCmd struct {
	configFlag
	jsonFlag
	HTTP string `help:"Ask the node's read-only port (admin.http). Needs neither root nor the configuration." placeholder:"HOST:PORT"`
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
	r, err := c.fetchStatus(e)
	if err != nil {
		return err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		err = printStatus(e, r)
	}
	if err != nil {
		return err
	}
	if !r.Healthy || len(r.Warnings) > 0 {
		return exit.Errorf(exit.Partly, "the cluster is degraded")
	}
	return nil
}

func printStatus(e *env, r *adminpb.ClusterStatusResponse) error {
	fmt.Fprintf(e.stdout, "cluster %s\n\n", r.Cluster)
	names := map[string]string{}
	for _, n := range r.Nodes {
		names[n.Id] = n.Name
	}
	if err := printNodes(e, r); err != nil {
		return err
	}
	if len(r.Groups) > 0 {
		fmt.Fprintf(e.stdout, "\nFeature level in use: %d\n", r.Groups[0].Level)
	}
	fmt.Fprintln(e.stdout)
	if err := printReplicas(e, r, names); err != nil {
		return err
	}
	if len(r.RoundTrips) > 0 {
		var rows [][]string
		for _, t := range r.RoundTrips {
			rows = append(rows, []string{names[t.From], names[t.To], fmt.Sprintf("%.1f ms", t.Milliseconds)})
		}
		fmt.Fprintln(e.stdout)
		if err := printTable(e.stdout, []string{"BETWEEN", "AND", "ROUND TRIP"}, rows); err != nil {
			return err
		}
	}
	for _, note := range r.Notes {
		fmt.Fprintln(e.stdout, note)
	}
	for _, p := range append(r.Problems, r.Warnings...) {
		fmt.Fprintln(e.stdout, "! "+p)
	}
	return nil
}

func printNodes(e *env, r *adminpb.ClusterStatusResponse) error {
	var rows [][]string
	for _, n := range r.Nodes {
		state := "up"
		version := n.Version
		level := fmt.Sprint(n.Level)
		switch {
		case !n.Reachable:
			state, version, level = "DOWN", "-", "-"
		case n.Leaving:
			state = "leaving"
		case !n.Complete:
			state = "filling"
		}
		self := ""
		if n.Id == r.Self {
			self = "*"
		}
		rows = append(rows, []string{
			n.Name + self, fmt.Sprintf("%.12s", n.Id), n.Address, state,
			fmt.Sprint(n.VoterIn), fmt.Sprint(n.Leads), version, level,
		})
	}
	return printTable(e.stdout, []string{"NODE", "ID", "ADDRESS", "STATE", "VOTES IN", "LEADS", "VERSION", "LEVEL"}, rows)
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
