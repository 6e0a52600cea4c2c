package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// keyCmd groups the key commands.
type keyCmd struct {
	Status keyStatusCmd `cmd:"" help:"Show the keys in use, and where each node's unlock key is."`
	Rotate keyRotateCmd `cmd:"" help:"Replace the cluster's root key without interrupting mail."`
	Source keySourceCmd `cmd:"" help:"Move this node's unlock key to the other nodes or to a file."`
	Unlock keyUnlockCmd `cmd:"" help:"Unlock a waiting node when no other node is running."`
}

type keyStatusCmd struct {
	configFlag
	jsonFlag
}

func (c *keyStatusCmd) Run(e *env, a adminClient) error {
	r, err := a.KeyStatus(e.ctx, &adminpb.KeyStatusRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	return printKeys(e, r)
}

// keyOnDataDisk is the warning for an unlock key that a thief would get together with the data.
const keyOnDataDisk = "the unlock key is on the same device as the data, so a stolen disk can be read. " +
	"Move key.file, or use altmail key source peers"

func printKeys(e *env, r *adminpb.KeyStatusResponse) error {
	var rows [][]string
	var problems []string
	for _, k := range r.Roots {
		rows = append(rows, []string{
			fmt.Sprint(k.Epoch), k.State, formatTime(k.Created), formatTime(k.Since),
			fmt.Sprint(k.Accounts), fmt.Sprint(k.Others),
		})
		if len(k.Waits) > 0 {
			problems = append(problems,
				fmt.Sprintf("root key %d is waiting for %s; start or evict nodes that are down",
					k.Epoch, strings.Join(k.Waits, ", ")))
		}
	}
	head := []string{"ROOT KEY", "STATE", "MADE", "CURRENT SINCE", "ACCOUNTS", "OTHERS"}
	if err := printTable(e.stdout, head, rows); err != nil {
		return err
	}
	fmt.Fprintln(e.stdout)
	rows = nil
	var exposed []string
	for _, n := range r.Nodes {
		if !n.Reachable {
			rows = append(rows, []string{n.Name, "?", "?", "?", "?", "?", "?"})
			continue
		}
		rows = append(rows, []string{
			n.Name, n.Source, n.Place, fmt.Sprint(n.Root), formatEpochs(n.LogKeys),
			formatEpochs(n.FileKeys), formatTime(n.Changed),
		})
		if n.OnDataDisk {
			exposed = append(exposed, n.Name)
		}
	}
	if len(exposed) > 0 {
		slices.Sort(exposed)
		problems = append(problems, strings.Join(exposed, ", ")+": "+keyOnDataDisk)
	}
	head = []string{"NODE", "SOURCE", "UNLOCK KEY", "ROOT", "LOG KEYS", "FILE KEYS", "CHANGED"}
	if err := printTable(e.stdout, head, rows); err != nil {
		return err
	}
	for _, p := range problems {
		fmt.Fprintln(e.stdout, "! "+p)
	}
	return nil
}

// formatTime formats a time for a table.
func formatTime(sec int64) string {
	if sec == 0 {
		return "-"
	}
	return time.Unix(sec, 0).Format("2006-01-02 15:04")
}

// formatEpochs writes ascending key epochs briefly.
func formatEpochs(l []uint32) string {
	if len(l) == 0 {
		return "-"
	}
	first, last := l[0], l[len(l)-1]
	if first == last {
		return fmt.Sprint(first)
	}
	return fmt.Sprintf("%d-%d", first, last)
}

type keyRotateCmd struct {
	configFlag
	jsonFlag
	Timeout config.Duration `help:"How long to wait for the rotation, which continues in any case. Default: ${default}." default:"5m" positive:"" placeholder:"DURATION"`
	NoWait  bool            `help:"Return at once. The nodes replace the keys in the background." excludes:"timeout"`
}

func (c *keyRotateCmd) Run(e *env, a adminClient) error {
	r, err := a.RotateKeys(e.ctx, &adminpb.RotateKeysRequest{})
	if err != nil {
		return err
	}
	fmt.Fprintf(e.stderr, "sending root key %d to all nodes\n", r.Epoch)
	if c.NoWait {
		return c.printResult(e, object{"epoch": r.Epoch, "rotated": false}, nil)
	}
	err = c.awaitRoot(e, a, r.Epoch, time.Duration(c.Timeout))
	return c.printResult(e, object{"epoch": r.Epoch, "rotated": err == nil}, err)
}

// awaitRoot prints the progress of a key rotation until no older key is left.
func (f jsonFlag) awaitRoot(e *env, a adminClient, epoch uint32, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(e.ctx, wait)
	defer cancel()
	t := time.NewTicker(500 * time.Millisecond)
	defer t.Stop()
	unfinished := exit.Errorf(exit.Partly, "the rotation continues; see altmail key status")
	printed := ""
	for {
		r, err := a.KeyStatus(ctx, &adminpb.KeyStatusRequest{})
		if err != nil && ctx.Err() != nil {
			return unfinished
		}
		if err != nil {
			return err
		}
		now, done := describeRotation(r, epoch)
		if done {
			fmt.Fprintf(f.textOutput(e), "everything is sealed under root key %d; the former one is destroyed\n", epoch)
			return nil
		}
		if now != printed {
			fmt.Fprintln(e.stderr, now)
			printed = now
		}
		select {
		case <-ctx.Done():
			return unfinished
		case <-t.C:
		}
	}
}

// describeRotation describes the work left until all data is under the root key of epoch or
// a later one.
func describeRotation(r *adminpb.KeyStatusResponse, epoch uint32) (text string, done bool) {
	var left uint32
	current := false
	for _, k := range r.Roots {
		switch {
		case k.Epoch < epoch:
			left += k.Accounts + k.Others
		case len(k.Waits) > 0:
			return "waiting for " + strings.Join(k.Waits, ", "), false
		case k.Since != 0:
			current = true
		}
	}
	done = current && r.Roots[0].Epoch >= epoch
	return fmt.Sprintf("%d values left to reseal", left), done
}
