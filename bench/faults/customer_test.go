//go:build e2e

package faults

import (
	"context"
	"testing"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/customer"
	"altmail.se/altmail/cluster/testkit"
)

const customerIP = "127.201.202.203"

func reachNode(c *lab.Cluster, n *lab.Node) customer.Node {
	return customer.Node{Program: c.Bin, Config: n.Config, SMTP: n.SMTP, IMAPS: n.IMAPS, Web: n.Web}
}

// createCustomers gives a demo a plain and a locked account with every kind of data.
func createCustomers(t *testing.T, ctx context.Context, c *lab.Cluster) (all []*customer.Customer) {
	t.Helper()
	for i, locked := range []bool{false, true} {
		u := &customer.Customer{Domain: "altmail.example", Locked: locked, Browser: customer.Browser{Source: customerIP}}
		testkit.NoError(t, u.Create(ctx, reachNode(c, c.Nodes[i])))
		all = append(all, u)
	}
	return all
}
