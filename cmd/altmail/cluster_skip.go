package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/cmd/altmail/server/offline"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/commit"
)

type clusterSkipCmd struct {
	configFlag
	jsonFlag
	Entry      string   `arg:"" help:"The entry, as the log of a stopped node names it."`
	DryRun     bool     `help:"Only try the entry, and print this node's confirmation if it cannot be applied here." xor:"step" required:"" short:"n"`
	Confirmed  []string `help:"Skip the entry. Takes the confirmations that --dry-run has printed on all nodes." xor:"step" required:"" placeholder:"CONFIRMATION"`
	AcceptRisk []string `help:"Accept a risk: absent-node (a node that gave no confirmation may have applied the entry)." placeholder:"RISK" enum:"absent-node" needs:"confirmed"`
}

// Help is shown below the flags.
func (c *clusterSkipCmd) Help() string {
	return "For a log entry that stops every node because of a bug. Stop all nodes. " +
		"Run the command with --dry-run on each, and then with --confirmed on each. " +
		"The change in that entry is given up, and changes of its kind are deferred until you allow them again."
}

const riskAbsentNode = "absent-node"

func (c *clusterSkipCmd) Run(e *env) error {
	name, err := group.ParseEntryName(c.Entry)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	d, err := server.OpenData(cfg, keySource(e, cfg))
	if err != nil {
		return err
	}
	defer d.Close()
	s := &offline.Skip{Config: cfg, Ring: d.Ring, Identity: d.Local.Identity(), Entry: name}
	if c.DryRun {
		err = c.checkEntry(e, s)
	} else {
		err = c.skipEntry(e, s)
	}
	if errors.Is(err, group.ErrApplied) {
		return exit.Errorf(exit.NotAllowed,
			"%w, so no node may skip it: start this node, and see \"An entry stops every node\" in docs/failures.md", err)
	}
	return err
}

func (c *clusterSkipCmd) checkEntry(e *env, s *offline.Skip) error {
	found, err := s.TryEntry()
	if err != nil {
		return err
	}
	if errors.Is(found.Failure, command.ErrLevel) {
		return exit.Errorf(exit.NotAllowed,
			"the entry needs a newer version; upgrade this node instead of skipping it: %w", found.Failure)
	}
	self := s.Identity
	kinds := []string{}
	finding := "does not hold the entry"
	if found.Skipped {
		finding = "has skipped the entry"
	}
	if found.Failure != nil {
		kinds, err = commit.ListKinds(found.Command)
		if err != nil {
			return err
		}
		finding = fmt.Sprintf("cannot apply the entry (%s): %v", strings.Join(kinds, ", "), found.Failure)
	}
	confirmation := formatConfirmation(s.Entry, self.Name, self.Node)
	fmt.Fprintf(c.textOutput(e), "%s %s\nconfirmation: %s\n", self.Name, finding, confirmation)
	return c.printResult(e, object{
		"entry":        c.Entry,
		"fails":        found.Failure != nil,
		"kinds":        kinds,
		"confirmation": confirmation,
	}, nil)
}

// formatConfirmation returns the word by which a node states that it has not applied an entry. It
// guards against mistakes, and is no secret.
func formatConfirmation(entry group.EntryName, name string, node cluster.NodeID) string {
	hash := sha256.Sum256(fmt.Appendf(nil, "altmail skip 1 %s %s", entry, node))
	return fmt.Sprintf("%s=%x", name, hash[:4])
}

// checkConfirmations returns an error unless every member has confirmed, or the risk is accepted.
func (c *clusterSkipCmd) checkConfirmations(entry group.EntryName, members []member.Node) error {
	var valid, absent []string
	for _, n := range members {
		confirmation := formatConfirmation(entry, n.Name, n.ID)
		valid = append(valid, confirmation)
		if !slices.Contains(c.Confirmed, confirmation) {
			absent = append(absent, n.Name)
		}
	}
	for _, given := range c.Confirmed {
		if !slices.Contains(valid, given) {
			return exit.Errorf(exit.Data, "%q is not a member's confirmation for entry %s; nothing was changed",
				given, entry)
		}
	}
	if len(absent) > 0 && !slices.Contains(c.AcceptRisk, riskAbsentNode) {
		return exit.Errorf(exit.NotAllowed, "%s may have applied the entry: "+
			"run altmail cluster skip --dry-run %s there, or add --accept-risk=%s if that is impossible",
			strings.Join(absent, " or "), entry, riskAbsentNode)
	}
	return nil
}

func (c *clusterSkipCmd) skipEntry(e *env, s *offline.Skip) error {
	err := c.checkConfirmations(s.Entry, s.Identity.Peers)
	if err != nil {
		return err
	}
	found, err := s.SkipEntry()
	if err != nil {
		return err
	}
	if found.Skipped {
		fmt.Fprintf(c.textOutput(e), "%s has skipped entry %s\n", s.Identity.Name, s.Entry)
	} else {
		fmt.Fprintf(c.textOutput(e), "%s does not hold entry %s, and will receive it as skipped\n",
			s.Identity.Name, s.Entry)
	}
	fmt.Fprintf(e.stderr, "When you have run this command on every node, start them: %s\n", c.startCommand())
	fmt.Fprintln(e.stderr, "Erasure is then paused, because payments may have been refused. "+
		"Once they are recorded: altmail erasure resume")
	return c.printResult(e, object{"entry": c.Entry, "skipped": found.Skipped}, nil)
}
