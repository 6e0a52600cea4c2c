package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// queueCmd groups the commands of the outbound queue.
type queueCmd struct {
	List    queueListCmd    `cmd:"" help:"List the mail that is on its way to the outside."`
	Show    queueShowCmd    `cmd:"" help:"Show queued or finished mail with the last reply for each recipient."`
	Try     queueTryCmd     `cmd:"" help:"Attempt the delivery of waiting mail now."`
	Hold    queueHoldCmd    `cmd:"" help:"Keep queued mail from being sent."`
	Release queueReleaseCmd `cmd:"" help:"Send held mail."`
	Bounce  queueBounceCmd  `cmd:"" help:"Give up on queued mail and notify its senders."`
	Delete  queueDeleteCmd  `cmd:"" help:"Discard queued mail without notifying its senders. The only copy of an incoming message goes to INBOX."`
}

// queueFlags selects entries. An entry must match all given flags.
type queueFlags struct {
	configFlag
	jsonFlag
	ID        string          `arg:"" optional:"" help:"Queue id from the 250 reply or the mail log. ID-N selects one entry of the message."`
	Account   string          `help:"Only mail sent or forwarded by the account with this address." placeholder:"ADDRESS"`
	Domain    string          `help:"Only mail to this domain." placeholder:"DOMAIN"`
	OlderThan config.Duration `help:"Only mail that was accepted longer ago than this, such as 4h or 2d." placeholder:"DURATION"`
	Reason    string          `help:"Only mail held for this reason: operator, limit, theft, spam, suspended, restored or crashed." placeholder:"REASON"`
	All       bool            `help:"Select the whole queue."`
}

func (c *queueFlags) filter() *adminpb.QueueFilter {
	return &adminpb.QueueFilter{
		Id:               c.ID,
		Account:          c.Account,
		Domain:           c.Domain,
		Reason:           c.Reason,
		OlderThanSeconds: uint64((time.Duration(c.OlderThan) + time.Second - 1) / time.Second),
	}
}

// hasFilter reports whether an argument or a flag selects a part of the queue.
func (c *queueFlags) hasFilter() bool {
	return c.ID != "" || c.Account != "" || c.Domain != "" || c.Reason != "" || c.OlderThan != 0
}

// Validate is called by the parser.
func (c *queueFlags) Validate() error {
	if c.All && c.hasFilter() {
		return errors.New("--all selects the whole queue, so it cannot be used with an id or a filter")
	}
	return nil
}

// checkSelection keeps a forgotten argument from selecting the whole queue.
func (c *queueFlags) checkSelection() error {
	if !c.hasFilter() && !c.All {
		return exit.Errorf(exit.Usage, "give a queue id, --account, --domain, --older-than, --reason or --all")
	}
	return nil
}

// listEntries fetches the selected entries and prints them as JSON or with show.
func (c *queueFlags) listEntries(
	e *env, a adminClient, done bool, show func(*env, []*adminpb.QueueEntry) error,
) (int, error) {
	r, err := a.ListQueue(e.ctx, &adminpb.ListQueueRequest{Filter: c.filter(), Done: done})
	if err != nil {
		return 0, err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		err = show(e, r.Entries)
	}
	if r.Omitted > 0 {
		fmt.Fprintf(e.stderr, "%d more not shown; select fewer with --account, --domain or --older-than\n", r.Omitted)
	}
	return len(r.Entries), err
}

type queueListCmd struct {
	queueFlags
	Done bool `help:"Include the finished mail of the last 14 days."`
}

func (c *queueListCmd) Run(e *env, a adminClient) error {
	_, err := c.listEntries(e, a, c.Done, printQueue)
	return err
}

// printQueue prints one line for each entry, with the recipient that most needs attention.
func printQueue(e *env, entries []*adminpb.QueueEntry) error {
	var rows [][]string
	for _, q := range entries {
		rank := func(r *adminpb.QueueEntry_Recipient) int {
			return slices.Index([]string{"pending", "failed", "delivered"}, r.Status)
		}
		first := slices.MinFunc(q.Recipients, func(a, b *adminpb.QueueEntry_Recipient) int { return rank(a) - rank(b) })
		to := escapeControls(first.Address)
		if more := len(q.Recipients) - 1; more > 0 {
			to += fmt.Sprintf(" +%d", more)
		}
		next := "-"
		if q.State == "waiting" {
			next = q.Due
		}
		rows = append(rows, []string{
			q.Id, q.Created, escapeControls(q.Account), to, formatQueueState(q),
			fmt.Sprint(q.Tries), next, cmp.Or(escapeControls(first.Reply), "-"),
		})
	}
	return printTable(e.stdout, []string{"ID", "ACCEPTED", "ACCOUNT", "TO", "STATE", "TRIES", "NEXT", "LAST REPLY"}, rows)
}

func formatQueueState(q *adminpb.QueueEntry) string {
	if q.HoldReason != "" {
		return q.State + " (" + q.HoldReason + ")"
	}
	return cmp.Or(q.Result, q.State)
}

// escapeControls escapes the characters with which remote text could control a terminal.
func escapeControls(s string) string {
	var b strings.Builder
	for _, r := range s {
		if strconv.IsPrint(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String()
}

type queueShowCmd struct{ queueFlags }

func (c *queueShowCmd) checkUsage() error { return c.checkSelection() }

func (c *queueShowCmd) Run(e *env, a adminClient) error {
	n, err := c.listEntries(e, a, true, printEntries)
	if err != nil {
		return err
	}
	if n == 0 {
		return exit.Errorf(exit.NoAccount, "no entry matches in the queue or in its history of 14 days")
	}
	return nil
}

// holdTexts explains the reasons for a hold.
var holdTexts = map[string]string{
	"operator":  "an operator held the mail or froze the account",
	"limit":     "the account exceeded a daily limit of recipients",
	"theft":     "the account shows signs of a stolen password",
	"spam":      "the spam filter stopped the message",
	"suspended": "the account was suspended",
	"restored":  "the entry comes from a restore or recovery and may have been delivered already",
	"crashed":   "three attempts in a row ended without a result; see the logs of the nodes",
}

func printEntries(e *env, entries []*adminpb.QueueEntry) error {
	for i, q := range entries {
		if i > 0 {
			fmt.Fprintln(e.stdout)
		}
		var rows [][]string
		add := func(name, value string) {
			if value != "" {
				rows = append(rows, []string{name, escapeControls(value)})
			}
		}
		add("account", q.Account)
		add("from", "<"+q.From+">")
		add("forwarded by", q.Forwarded)
		add("size", humanize.IBytes(uint64(q.Size)))
		add("accepted", q.Created)
		add("state", formatQueueState(q))
		add("held because", holdTexts[q.HoldReason])
		add("tries", fmt.Sprint(q.Tries))
		switch q.State {
		case "waiting":
			add("next try", q.Due)
		case "done":
			add("finished", q.Due)
		}
		for _, to := range q.Recipients {
			add("to", to.Address+": "+to.Status)
			add("  server", to.Remote)
			add("  reply", to.Reply)
		}
		if err := printTable(e.stdout, []string{"id", q.Id}, rows); err != nil {
			return err
		}
	}
	return nil
}

// queueChangeFlags are the flags of the verbs that change entries.
type queueChangeFlags struct{ queueFlags }

func (c *queueChangeFlags) checkUsage() error { return c.checkSelection() }

type queueCall func(context.Context, *adminpb.ChangeQueueRequest) (*adminpb.ChangeQueueResponse, error)

// changeEntries runs a changing verb. done and skipped describe the entries that it changed and
// those that it did not. With strict, a skipped entry makes the command fail partly.
func (c *queueChangeFlags) changeEntries(e *env, call queueCall, done, skipped string, strict bool) error {
	r, err := call(e.ctx, &adminpb.ChangeQueueRequest{Filter: c.filter(), All: c.All})
	if err != nil {
		return err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		_, err = fmt.Fprintln(e.stdout, formatCount(r.Changed, "entry", "entries"), done)
	}
	if err != nil {
		return err
	}
	if r.Changed == r.Matched {
		return nil
	}
	note := formatCount(r.Matched-r.Changed, "entry", "entries") + " skipped: " + skipped
	if strict {
		return exit.Errorf(exit.Partly, "%s", note)
	}
	fmt.Fprintln(e.stderr, note)
	return nil
}

type (
	queueTryCmd     struct{ queueChangeFlags }
	queueHoldCmd    struct{ queueChangeFlags }
	queueReleaseCmd struct{ queueChangeFlags }
	queueBounceCmd  struct{ queueChangeFlags }
	queueDeleteCmd  struct{ queueChangeFlags }
)

const beingDelivered = "being delivered or just finished; see altmail queue show"

func (c *queueTryCmd) Run(e *env, a adminClient) error {
	return c.changeEntries(e, a.TryQueue, "due now", "held or being sent", false)
}

func (c *queueHoldCmd) Run(e *env, a adminClient) error {
	return c.changeEntries(e, a.HoldQueue, "held", "already held or just finished", false)
}

func (c *queueReleaseCmd) Run(e *env, a adminClient) error {
	return c.changeEntries(e, a.ReleaseQueue, "released", "not held", false)
}

func (c *queueBounceCmd) Run(e *env, a adminClient) error {
	return c.changeEntries(e, a.BounceQueue, "bounced", beingDelivered, true)
}

func (c *queueDeleteCmd) Run(e *env, a adminClient) error {
	return c.changeEntries(e, a.DeleteQueue, "deleted", beingDelivered, true)
}
