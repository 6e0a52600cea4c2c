package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/cmd/altmail/server/offline"
	"altmail.se/altmail/crypto/pki"
)

type clusterRecoverCmd struct {
	configFlag
	jsonFlag
	DryRun     bool     `help:"Only show what this node holds. Save the --json output for --compare on another survivor." excludes:"open,accept-risk" short:"n"`
	Compare    []string `help:"Files with the output of --dry-run --json from the other survivors. The newest changes in them are merged." placeholder:"FILE" type:"path"`
	ExportFor  string   `help:"Only write to standard output what this node holds and another survivor lacks. FILE has the output of --dry-run --json from that survivor." placeholder:"FILE" type:"path" excludes:"dry-run,json,compare,merge,open,accept-risk"`
	Merge      []string `help:"Files with the output of --export-for from the other survivors." placeholder:"FILE" type:"path"`
	Open       bool     `help:"Let users log in at once, without altmail cluster open."`
	AcceptRisk []string `help:"Accept a risk without being asked: lose-mail (changes that never reached this node), older-copy (another survivor has newer entries), lose-copies (another survivor has missing bodies)." placeholder:"RISK" enum:"lose-mail,older-copy,lose-copies"`
}

// Help is shown below the flags.
func (c *clusterRecoverCmd) Help() string {
	return "Use this only if the majority of the nodes is permanently lost. " +
		"If a majority can be started again, do that, because it loses nothing. " +
		"Run the command on a stopped node. All other nodes are removed from the cluster, " +
		"and must join again with empty disks."
}

const (
	riskLoseMail   = "lose-mail"
	riskOlderCopy  = "older-copy"
	riskLoseCopies = "lose-copies"
)

func (c *clusterRecoverCmd) checkUsage() error {
	if c.DryRun && c.JSON && len(c.Compare) > 0 {
		return exit.Errorf(exit.Usage, "--dry-run --json describes only this node; omit --compare or --json")
	}
	if c.DryRun && c.JSON && len(c.Merge) > 0 {
		return exit.Errorf(exit.Usage, "--dry-run --json describes only this node; omit --merge or --json")
	}
	return nil
}

func (c *clusterRecoverCmd) Run(e *env) error {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	d, err := server.OpenData(cfg, keySource(e, cfg))
	if err != nil {
		return err
	}
	defer d.Close()
	r := &offline.Recovery{
		Config:       cfg,
		Ring:         d.Ring,
		Was:          d.Local.Identity(),
		LoginsClosed: loginsClosedReason(c.Open, "recover"),
		LoseCopies:   slices.Contains(c.AcceptRisk, riskLoseCopies),
	}
	// A node that was removed may still have the last copy of a body.
	if r.Was.Removed && !c.DryRun && c.ExportFor == "" {
		return exit.Errorf(exit.NotAllowed,
			"this node left its cluster, or was evicted: its data is out of date; recover from another node")
	}
	r.Plan, err = member.LoadPlan(d.Ring)
	if err != nil {
		return err
	}
	// A run that was interrupted after storing the new identity needs no files.
	if r.Plan == nil || r.Plan.Cluster != r.Was.Cluster {
		r.Others, err = c.readSurvivors(r)
		if err != nil {
			return err
		}
	}
	// An unfinished recover may wait for an export, which needs this node's report.
	if isReport := c.DryRun && c.JSON; r.Plan != nil && !isReport {
		if err := c.checkResumption(r.Plan); err != nil {
			return err
		}
		fmt.Fprintf(e.stderr, "continuing the unfinished recover\n")
		return c.carryOut(e, r)
	}

	if c.ExportFor == "" {
		return c.compareAndRecover(e, r)
	}
	recipient, err := readReport(r, c.ExportFor)
	if err != nil {
		return err
	}
	return r.Export(e.stdout, recipient)
}

// compareAndRecover compares the survivors. Unless this is a dry run, it then recovers from this node.
func (c *clusterRecoverCmd) compareAndRecover(e *env, r *offline.Recovery) error {
	mine, self, err := describeSurvivor(r)
	if err != nil {
		return err
	}
	all := append([]*offline.Survivor{self}, r.Others...)
	if c.JSON && c.DryRun {
		return writeJSON(e.stdout, mine)
	}
	if err := printSurvivors(c.adviceOutput(e), all); err != nil {
		return err
	}
	if c.DryRun {
		return nil
	}

	forecast := offline.ForecastRecovery(self, all)
	if err := c.confirmRecovery(e, r, self, forecast); err != nil {
		return err
	}
	if err := r.Begin(forecast, server.FeatureLevel); err != nil {
		return err
	}
	return c.carryOut(e, r)
}

// checkResumption returns an error unless the flags fit the unfinished plan. The interrupted run
// may have opened or closed the logins already, and a resumed one does not repeat that step. A
// command must do all that was asked, or fail (H26).
func (c *clusterRecoverCmd) checkResumption(plan *member.Refounded) error {
	switch {
	case c.ExportFor != "":
		return exit.Errorf(exit.NotAllowed, "a recover is unfinished here, so this node cannot export")
	case c.DryRun:
		return exit.Errorf(exit.NotAllowed,
			"a recover is unfinished here: run the same command without --dry-run to finish it")
	case plan.OpensLogins && !c.Open:
		return exit.Errorf(exit.NotAllowed, "the unfinished recover was begun with --open; add --open to finish it")
	case !plan.OpensLogins && c.Open:
		return exit.Errorf(exit.NotAllowed,
			"the unfinished recover was begun without --open; finish it without, and then run altmail cluster open")
	}
	return nil
}

// confirmRecovery runs the checks and confirmations required before any data is changed.
func (c *clusterRecoverCmd) confirmRecovery(e *env, r *offline.Recovery, self *offline.Survivor, f offline.Forecast) error {
	if len(f.Empty) > 0 {
		return exit.Errorf(exit.NotAllowed,
			"this node holds no state of group %d: recover from another survivor, or from a backup", f.Empty[0])
	}
	excluded := self.ListExcluded(r.Others)
	if err := checkNoOtherMember(e.ctx, r.Was, excluded); err != nil {
		return err
	}
	if err := c.checkRemainders(self.Name, f.Remainders); err != nil {
		return err
	}
	printPossibleLoss(e, f)
	printExcludedNodes(e, excluded, r.Others)
	if slices.Contains(c.AcceptRisk, riskLoseMail) {
		return nil
	}
	return askForNodeNames(e, self.Name, excluded)
}

// checkRemainders returns an error unless the operator has given up what only other survivors hold.
func (c *clusterRecoverCmd) checkRemainders(self string, remainders []offline.Remainder) error {
	var risks []string
	if slices.ContainsFunc(remainders, func(r offline.Remainder) bool { return len(r.Groups) > 0 }) {
		risks = append(risks, riskOlderCopy)
	}
	if slices.ContainsFunc(remainders, func(r offline.Remainder) bool { return r.Bodies > 0 }) {
		risks = append(risks, riskLoseCopies)
	}
	risks = slices.DeleteFunc(risks, func(risk string) bool { return slices.Contains(c.AcceptRisk, risk) })
	if len(risks) == 0 {
		return nil
	}
	return exit.Errorf(exit.NotAllowed, "another survivor holds more:\n%s\nTo give that up instead: --accept-risk=%s",
		explainExports(self, remainders), strings.Join(risks, ","))
}

// printPossibleLoss prints which changes a recovery from this node may lose.
func printPossibleLoss(e *env, f offline.Forecast) {
	oldest := f.Replicas[0].Heard
	for _, g := range f.Replicas {
		if g.Heard.Before(oldest) {
			oldest = g.Heard
		}
	}
	fmt.Fprintf(e.stderr,
		"\nWhat may be lost: every change that was answered after %s UTC and did not come to this node",
		oldest.Format("2006-01-02 15:04:05"))
	for _, g := range f.Replicas {
		if g.Missing > 0 {
			fmt.Fprintf(e.stderr, "; %d bodies of group %d", g.Missing, g.Group)
		}
		if g.Damaged != "" {
			fmt.Fprintf(e.stderr, "; everything in group %d after entry %d, because its log is damaged", g.Group, g.Applied)
		}
	}
	fmt.Fprintln(e.stderr, ".")
	if len(f.Remainders) > 0 {
		fmt.Fprintf(e.stderr, "You give this up, and wiping these nodes destroys its last copy:\n%s",
			describeRemainders(f.Remainders))
	}
}

// printExcludedNodes lists the other nodes, and marks those that are missing from the comparison.
func printExcludedNodes(e *env, excluded []offline.Peer, others []*offline.Survivor) {
	if len(excluded) == 0 {
		return
	}
	fmt.Fprintln(e.stderr, "These nodes will be excluded permanently:")
	for _, o := range excluded {
		compared := ""
		if !slices.ContainsFunc(others, func(h *offline.Survivor) bool { return h.Name == o.Name }) {
			compared = "   not compared: if its disk survives, run `altmail cluster recover --dry-run --json` there first"
		}
		fmt.Fprintf(e.stderr, "  %s (%s)%s\n", o.Name, o.Address, compared)
	}
	fmt.Fprintln(e.stderr,
		"Fence them now: power off, or cut their network, until their disks are wiped. Two of them that start\n"+
			"together where they can't reach this node would continue as the old cluster, "+
			"and accept mail that nobody will see.")
}

// askForNodeNames returns an error unless the operator types the names of the other nodes, or this
// node's name if there is no other.
func askForNodeNames(e *env, self string, excluded []offline.Peer) error {
	var names []string
	for _, o := range excluded {
		names = append(names, o.Name)
	}
	if len(names) == 0 {
		names = []string{self}
	}
	want := strings.Join(slices.Compact(names), " ")
	fmt.Fprintf(e.stderr, "To continue, type the names of the excluded nodes (%s): ", want)
	if len(excluded) == 0 {
		fmt.Fprintf(e.stderr, "none; type this node's\n")
	}
	line, err := bufio.NewReader(io.LimitReader(e.stdin, 4096)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if strings.Join(strings.Fields(line), " ") != want {
		return exit.Errorf(exit.NotAllowed, "not confirmed: nothing was changed")
	}
	return nil
}

// checkNoOtherMember makes sure that no other member runs, and that nobody has recovered this
// cluster already.
func checkNoOtherMember(ctx context.Context, was member.Identity, excluded []offline.Peer) error {
	ca, err := pki.ParseCACert(was.CA)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	peers := slices.Clone(excluded)
	for _, n := range was.Peers {
		for _, addr := range was.ListAddresses(n) {
			if n.ID != was.Node && addr != n.Address { // its last good address, which needs no resolver
				peers = append(peers, offline.Peer{Name: n.Name, Address: addr})
			}
		}
	}
	found := make([]string, len(peers))
	var wg sync.WaitGroup
	for i, n := range peers {
		wg.Go(func() {
			// No answer is the expected result.
			if id, err := transport.Who(ctx, n.Address, ca); err == nil {
				found[i] = id
			}
		})
	}
	wg.Wait()
	for i, id := range found {
		n := peers[i]
		switch {
		case id == was.Cluster:
			return exit.Errorf(exit.NotAllowed, "%s runs (%s): if it and this node are a majority, "+
				"start this node and nothing is lost; if not, stop it and compare what both hold", n.Name, n.Address)
		case id != "":
			return exit.Errorf(exit.NotAllowed, "%s (%s) now belongs to cluster %s, "+
				"which replaced this node's cluster: %s", n.Name, n.Address, id, server.SupersededAdvice)
		}
	}
	return nil
}

// carryOut runs the saved plan and prints the result.
func (c *clusterRecoverCmd) carryOut(e *env, r *offline.Recovery) error {
	if r.VerifiesBodies() {
		fmt.Fprintln(e.stderr, "Merging and verifying the bodies. This reads all mail on this node.")
	}
	sum, err := r.Run()
	if stopped, ok := errors.AsType[*offline.RemainderError](err); ok {
		return c.checkRemainders(r.Was.Name, stopped.Remainders)
	}
	if err != nil {
		return fmt.Errorf("%w\nthe same command goes on from here", err)
	}
	fmt.Fprintf(c.textOutput(e), "cluster %s continues from node %s", r.Plan.Cluster, r.Plan.Self.Name)
	if sum.Accounts > 0 { // a resumed run does not repeat this
		fmt.Fprintf(c.textOutput(e), ": %s, %s",
			formatCount(sum.Accounts, "account", "accounts"), formatCount(sum.Messages, "message", "messages"))
	}
	fmt.Fprintln(c.textOutput(e))
	fmt.Fprintf(e.stderr, "Now start it: %s\n"+
		"Then bring in other nodes, on empty data directories: altmail cluster invite, altmail cluster join.\n"+
		"A former node that was not compared may have the last copy of some mail, so keep its data.\n"+
		"Backups need a new grant.\n", c.startCommand())
	reportNextSteps(e, c.Open, r.Rights)
	if r.HasBucket {
		fmt.Fprintln(e.stderr, "Mail in the bucket can be read, but nothing is offloaded or erased there, "+
			"because the former cluster may still use it.\n"+
			"Once no former node can run again: altmail bucket claim")
	}

	if r.Stranded > 0 {
		err = exit.Errorf(exit.Partly, "%d bodies are in a bucket that this node does not know; "+
			"restore them with: altmail bucket repair --repo REPO", r.Stranded)
	}
	if sum.Lost > 0 {
		err = errors.Join(err,
			exit.Errorf(exit.Partly, "%d bodies are lost; their messages are shown without content", sum.Lost))
	}
	if len(r.Unreadable) > 0 {
		err = errors.Join(err, exit.Errorf(exit.Partly,
			"%s; before you start this node, consider a survivor that holds more of group 0, or a backup",
			r.Unreadable.Describe()))
	}
	return c.printResult(e, object{
		"cluster":             r.Plan.Cluster,
		"name":                r.Plan.Self.Name,
		"accounts":            sum.Accounts,
		"messages":            sum.Messages,
		"lost":                sum.Lost,
		"logins_open":         c.Open,
		"needs_claim":         r.HasBucket,
		"access":              r.Rights.List,
		"unreadable_accounts": r.Unreadable,
	}, err)
}
