package main

import (
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/session"
)

// sessionCmd groups the session commands.
type sessionCmd struct {
	List sessionListCmd `cmd:"" help:"List the IMAP, POP3 and ManageSieve connections of all nodes."`
	Kick sessionKickCmd `cmd:"" help:"Close connections. Clients can reconnect at once."`
}

type sessionListCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" optional:"" help:"List only this account's connections."`
}

func (c *sessionListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListSessions(e.ctx, &adminpb.ListSessionsRequest{Account: c.Address})
	if err != nil {
		return err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		err = printSessions(e, r)
	}
	if err != nil {
		return err
	}
	return reportSilentNodes(r.Silent)
}

func printSessions(e *env, r *adminpb.ListSessionsResponse) error {
	var rows [][]string
	for _, s := range r.Sessions {
		who, state := s.Account, "busy"
		if who == "" {
			who, state = "-", "no login yet"
		} else if s.Idle {
			state = "idle"
		}
		if !s.Tls {
			state += ", no TLS"
		}
		rows = append(rows, []string{
			s.Node, fmt.Sprint(s.Id), who, s.Remote, time.Unix(s.Since, 0).Format(time.DateTime), state,
		})
	}
	if err := printTable(e.stdout, []string{"NODE", "ID", "ACCOUNT", "FROM", "SINCE", "STATE"}, rows); err != nil {
		return err
	}
	if more := r.Count - uint64(len(r.Sessions)); more > 0 {
		fmt.Fprintf(e.stderr, "%d more not shown: each node lists at most %d\n", more, session.ListLimit)
	}
	return nil
}

// reportSilentNodes reports the nodes that are missing from a result.
func reportSilentNodes(silent []string) error {
	if len(silent) == 0 {
		return nil
	}
	return exit.Errorf(exit.Partly, "no answer from %s, so the result is incomplete; see altmail cluster status",
		strings.Join(silent, ", "))
}

type sessionKickCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" optional:"" help:"Close all connections of this account."`
	Node    string `help:"With --id: the node that has the connection." placeholder:"NODE"`
	ID      uint64 `help:"Number of the connection, from session list." placeholder:"N"`
}

func (c *sessionKickCmd) checkUsage() error {
	byAccount := c.Address != "" && c.Node == "" && c.ID == 0
	byID := c.Address == "" && c.Node != "" && c.ID != 0
	if !byAccount && !byID {
		return exit.Errorf(exit.Usage, "give either an address, or --node and --id")
	}
	return nil
}

func (c *sessionKickCmd) Run(e *env, a adminClient) error {
	r, err := a.KickSessions(e.ctx, &adminpb.KickSessionsRequest{Account: c.Address, Node: c.Node, Id: c.ID})
	if err != nil {
		return err
	}
	fmt.Fprintf(c.textOutput(e), "%d connections ended\n", r.Count)
	return c.printResult(e, r, reportSilentNodes(r.Silent))
}
