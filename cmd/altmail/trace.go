package main

import (
	"cmp"
	"fmt"
	"time"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// traceCmd shows the events that match all given flags.
type traceCmd struct {
	configFlag
	jsonFlag
	To    string `help:"Only mail to this address or domain. An account's main address includes its aliases and catch-all mail." placeholder:"ADDRESS"`
	From  string `help:"Only mail with this address or domain in the envelope or in the From field. <> selects bounces." placeholder:"ADDRESS"`
	ID    string `help:"Only the message with this id from the 250 reply, or with this Message-ID." placeholder:"ID"`
	Since moment `help:"Only events from this time on: a day in UTC such as 2026-12-31, a time such as 2026-12-31T23:59:59Z, or an age such as 36h or 7d." placeholder:"TIME"`

	AllAccounts bool `help:"Read the events of all accounts, even if --to or --from leads to one. This is slower, and also finds mail of an address's former owner, and forged senders."`
}

func (c *traceCmd) checkUsage() error {
	if c.To == "" && c.From == "" && c.ID == "" && !c.Since.isGiven() {
		return exit.Errorf(exit.Usage, "give --to, --from, --id or --since")
	}
	return nil
}

func (c *traceCmd) Run(e *env, a adminClient) error {
	r, err := a.TraceMail(e.ctx, &adminpb.TraceMailRequest{
		To:          c.To,
		From:        c.From,
		Id:          c.ID,
		Since:       c.Since.firstSecond(),
		AllAccounts: c.AllAccounts,
	})
	if err != nil {
		return err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else if len(r.Events) > 0 {
		err = printTrace(e, r.Events)
	}
	if len(r.Events) == 0 {
		c.explainNoEvents(e, r)
	}
	printNotes(e, r.Notes)
	return err
}

// explainNoEvents prints why a message may be missing from the trace.
func (c *traceCmd) explainNoEvents(e *env, r *adminpb.TraceMailResponse) {
	const day = 24 * 60 * 60
	reach := "has no events yet"
	if r.Oldest != "" {
		reach = "reaches back to " + r.Oldest
	}
	keep := (time.Duration(r.KeepSeconds) * time.Second).String()
	if r.KeepSeconds%day == 0 {
		keep = formatCount(r.KeepSeconds/day, "day", "days")
	}
	fmt.Fprintf(e.stderr, "no event matches; the trace %s and keeps events for %s (log.trace)\n", reach, keep)
	if c.To != "" {
		fmt.Fprintln(e.stderr,
			"mail that was refused before its recipient was named, as for its size, is found with --from alone")
	}
}

func printTrace(e *env, events []*adminpb.TraceEvent) error {
	var rows [][]string
	for _, v := range events {
		from := cmp.Or(v.From, "<>")
		if v.Author != "" {
			from += " (" + v.Author + ")"
		}
		row := []string{v.Time, v.Node, v.Id, from, v.To, cmp.Or(v.Remote, v.Service), v.Outcome, v.Detail}
		if t, err := time.Parse(time.RFC3339, v.Time); err == nil {
			row[0] = t.Format(time.RFC3339)
		}
		for i := range row {
			row[i] = cmp.Or(escapeControls(row[i]), "-")
		}
		rows = append(rows, row)
	}
	return printTable(e.stdout, []string{"TIME", "NODE", "ID", "FROM", "TO", "REMOTE", "OUTCOME", "DETAIL"}, rows)
}
