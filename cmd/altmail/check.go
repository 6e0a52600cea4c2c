package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/cmd/altmail/server/offline"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type checkCmd struct {
	configFlag
	jsonFlag
	Bodies bool `help:"Also read every body and compare its hash." excludes:"erased"`
	Erased bool `help:"Show how long deleted mail may have been on this node's disk and in the bucket. Fails if that exceeds erase_within." xor:"what"`
	Repair bool `help:"Verify all data now, and repair damage from other nodes." xor:"what"`
}

func (c *checkCmd) Run(e *env) error {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	r, err := c.runCheck(e, cfg)
	if err != nil {
		return err
	}
	if err := c.printReport(e, r); err != nil {
		return err
	}
	if l := listOverdueParts(r.Dead); len(l) > 0 {
		return exit.Errorf(exit.Failed, "deleted data has been kept for too long: %s", strings.Join(l, ", "))
	}
	if len(r.Problems) > 0 {
		return exit.Errorf(exit.Failed, "the stores are not consistent; run altmail check --repair on the running node")
	}
	if r.MissingObjects > 0 {
		return exit.Errorf(exit.Partly,
			"objects in the bucket are missing; restore them with: altmail bucket repair --repo REPO")
	}
	return nil
}

// runCheck asks the running node to check itself, or else checks the stores directly.
func (c *checkCmd) runCheck(e *env, cfg *config.Config) (*adminpb.CheckResponse, error) {
	if !isListening(cfg.AdminSocket()) {
		if c.Erased || c.Repair {
			return nil, exit.Errorf(exit.Unavailable, "the node is not running; start it to use --erased or --repair")
		}
		return checkOffline(e, cfg, c.Bodies)
	}
	a, err := adminclient.Dial(cfg.AdminSocket())
	if err != nil {
		return nil, err
	}
	return a.Check(e.ctx, &adminpb.CheckRequest{Bodies: c.Bodies, Erased: c.Erased, Repair: c.Repair})
}

func (c *checkCmd) printReport(e *env, r *adminpb.CheckResponse) error {
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	if c.Erased {
		for _, p := range r.Problems {
			fmt.Fprintln(e.stdout, p)
		}
		return printErased(e, r.Dead)
	}
	for _, p := range r.Repaired {
		fmt.Fprintln(e.stdout, p)
	}
	for _, p := range r.Problems {
		fmt.Fprintln(e.stdout, p)
	}
	if r.OffloadedBodies > 0 {
		fmt.Fprintf(e.stdout, "%s in the bucket, not read by this check; %d reported missing\n",
			formatCount(r.OffloadedBodies, "body", "bodies"), r.MissingObjects)
	}
	_, err := fmt.Fprintf(e.stdout, "%s, %s, %s, %s: %d problems\n",
		formatCount(r.Accounts, "account", "accounts"), formatCount(r.Mailboxes, "mailbox", "mailboxes"),
		formatCount(r.Messages, "message", "messages"), formatCount(r.Bodies, "body", "bodies"), len(r.Problems))
	return err
}

// listOverdueParts returns the parts in which deleted data is overdue for erasure.
func listOverdueParts(parts []*adminpb.DeadPart) (out []string) {
	for _, p := range parts {
		if p.OldestSeconds > p.LimitSeconds {
			out = append(out, p.Part)
		}
	}
	slices.Sort(out)
	return out
}

// printErased prints the result of altmail check --erased.
func printErased(e *env, parts []*adminpb.DeadPart) error {
	var rows [][]string
	for _, p := range parts {
		oldest := "nothing"
		if p.OldestSeconds > 0 {
			oldest = (time.Duration(p.OldestSeconds) * time.Second).String()
		}
		rows = append(rows, []string{p.Part, oldest, (time.Duration(p.LimitSeconds) * time.Second).String()})
	}
	return printTable(e.stdout, []string{"PART", "DEAD SINCE AT MOST", "LIMIT"}, rows)
}

// checkOffline checks the stores of a stopped node.
func checkOffline(e *env, cfg *config.Config, read bool) (*adminpb.CheckResponse, error) {
	d, err := server.OpenData(cfg, keySource(e, cfg))
	if err != nil {
		return nil, err
	}
	defer d.Close()
	report, err := offline.Check(e.ctx, cfg, d.Ring, d.Local.Identity().Groups, read)
	if err != nil {
		return nil, err
	}
	return admin.DescribeCheck(report), nil
}
