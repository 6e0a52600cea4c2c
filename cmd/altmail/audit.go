package main

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"strconv"
	"time"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// auditCmd groups the audit commands.
type auditCmd struct {
	List   auditListCmd   `cmd:"" help:"List operator changes, mailbox accesses and node events."`
	Verify auditVerifyCmd `cmd:"" help:"Verify the audit log on every node and print its head."`
}

type auditListCmd struct {
	configFlag
	jsonFlag
	Since   moment `help:"Only records from this time on: a day in UTC such as 2026-12-31, a time such as 2026-12-31T23:59:59Z, or an age such as 36h or 7d." placeholder:"TIME"`
	Until   moment `help:"Only records up to and including this day or second." placeholder:"TIME"`
	Account string `help:"Only records about the account with this current or former address." placeholder:"ADDRESS"`
	Node    string `help:"Only records from this node: its name, or the beginning of its id." placeholder:"NODE"`
	Verb    string `help:"Only records of this command, such as account or 'account export'." placeholder:"VERB"`
}

// failureTexts explains the error codes in records. A record does not have the
// error's text, which can quote a password that was typed in the wrong place.
var failureTexts = map[string]string{
	"not_found":           "not found",
	"already_exists":      "already exists",
	"invalid_argument":    "invalid input",
	"out_of_range":        "a value is out of range",
	"failed_precondition": "not allowed in the current state",
	"permission_denied":   "not allowed",
	"resource_exhausted":  "a limit was reached",
	"deadline_exceeded":   "timed out; it may have been done",
	"unavailable":         "cluster unavailable; it may have been done",
}

func (c *auditListCmd) Run(e *env, a adminClient) error {
	q := &adminpb.ListAuditRequest{
		Since:   c.Since.firstSecond(),
		Until:   c.Until.lastSecond(),
		Account: c.Account,
		Node:    c.Node,
		Verb:    c.Verb,
	}
	all := &adminpb.ListAuditResponse{}
	for {
		r, err := a.ListAudit(e.ctx, q)
		if err != nil {
			return err
		}
		all.Records = append(all.Records, r.Records...)
		if r.Next == 0 {
			break
		}
		q.After = r.Next
	}
	if c.JSON {
		return printJSON(e.stdout, all)
	}
	var rows [][]string
	for _, r := range all.Records {
		if text, ok := failureTexts[r.Detail]; ok && r.Outcome == "failed" {
			r.Detail = text
		}
		if isNodeID(r.Node) {
			r.Node = r.Node[:8] // the id of a former member; --node accepts this prefix
		}
		rows = append(rows, []string{
			strconv.FormatUint(r.Number, 10), time.UnixMilli(r.TimeMs).UTC().Format(time.RFC3339), cmp.Or(r.Node, "-"),
			cmp.Or(r.Who, "-"), cmp.Or(r.Verb, "-"), cmp.Or(r.Object, "-"), cmp.Or(r.Outcome, "-"), r.Detail,
		})
	}
	return printTable(e.stdout, []string{"NUMBER", "TIME", "NODE", "WHO", "VERB", "OBJECT", "OUTCOME", "DETAIL"}, rows)
}

// isNodeID reports whether s is the id of a node and not its name.
func isNodeID(s string) bool {
	_, err := hex.DecodeString(s)
	return err == nil && len(s) == 32
}

type auditVerifyCmd struct {
	configFlag
	jsonFlag
	Head string `help:"A head printed by an earlier verify and kept outside the cluster. Fail if any record up to it has changed." placeholder:"HEAD"`
}

// standings explains each result of comparing the log with a saved head.
var standings = map[string]struct {
	code int
	text string
}{
	"":        {exit.Done, ""},
	"holds":   {exit.Done, "nothing up to the given head was changed"},
	"differs": {exit.Failed, "the log does not match the given head: records were changed"},
	"ends":    {exit.Failed, "the log ends before the given head: records are gone"},
	"lost":    {exit.Partly, "the cluster was recovered or restored to a time before the given head, which is lost"},
	"dropped": {exit.Partly, "the given head is older than all kept records; use a newer one"},
}

func (c *auditVerifyCmd) Run(e *env, a adminClient) error {
	r, err := a.VerifyAudit(e.ctx, &adminpb.VerifyAuditRequest{Head: c.Head})
	if err != nil {
		return err
	}
	silent := 0
	for _, n := range r.Copies {
		if !n.Reachable {
			silent++
		}
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		err = printVerified(e, r)
	}
	if err != nil {
		return err
	}
	st := standings[r.Standing]
	switch {
	case !r.Intact:
		return exit.Errorf(exit.Failed, "the audit log was changed or is damaged")
	case st.code != exit.Done:
		return exit.Errorf(st.code, "%s", st.text)
	case silent > 0:
		return exit.Errorf(exit.Partly, "%d of %d nodes did not answer", silent, len(r.Copies))
	}
	return nil
}

func printVerified(e *env, r *adminpb.VerifyAuditResponse) error {
	for _, n := range r.Copies {
		for _, p := range n.Problems {
			fmt.Fprintf(e.stdout, "! node %s: %s\n", n.Node, p)
		}
		if !n.Reachable {
			fmt.Fprintf(e.stdout, "! node %s does not answer\n", n.Node)
		}
	}
	if st := standings[r.Standing]; st.text != "" && st.code == exit.Done {
		fmt.Fprintln(e.stdout, st.text)
	}
	fmt.Fprintf(e.stdout, "%d records of the last %d days", r.Records, r.Days)
	if r.Dropped > 0 {
		fmt.Fprintf(e.stdout, ", those up to %d are dropped", r.Dropped)
	}
	if r.Early > 0 {
		fmt.Fprintf(e.stdout, ", %d of them early because the log was full", r.Early)
	}
	_, err := fmt.Fprintf(e.stdout, "\nhead %s\n", r.Head)
	return err
}
