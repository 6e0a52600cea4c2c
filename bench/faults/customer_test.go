//go:build e2e

package faults

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/customer"
)

const (
	customerIP = "127.201.202.203"
	// levelAccounts is the feature level of the data that package customer makes.
	levelAccounts = 7
)

func reachNode(c *lab.Cluster, n *lab.Node) customer.Node {
	return customer.Node{Program: c.Bin, Config: n.Config, SMTP: n.SMTP, IMAPS: n.IMAPS, Web: n.Web}
}

// createCustomers gives a demo a plain and a locked account with every kind of data.
func createCustomers(t *testing.T, ctx context.Context, c *lab.Cluster) (all []*customer.Customer) {
	t.Helper()
	for i, locked := range []bool{false, true} {
		u := &customer.Customer{Domain: "altmail.example", Locked: locked, Browser: customer.Browser{Source: customerIP}}
		if err := u.Create(ctx, reachNode(c, c.Nodes[i])); err != nil {
			t.Fatal(err)
		}
		all = append(all, u)
	}
	return all
}

// tryBelowAccounts uses an upgraded node while another is below levelAccounts. The new commands
// must be refused, and the former ones must work. The caller then compares the replicas.
func tryBelowAccounts(t *testing.T, ctx context.Context, c *lab.Cluster, n *lab.Node) {
	t.Helper()
	const password = "a moose in the garden"
	user := "user-" + n.Name + "@altmail.example"
	run := func(line string) error {
		_, err := c.Pipe(ctx, n, password, strings.Fields(strings.ReplaceAll(line, "USER", user))...)
		return err
	}
	mustRun := func(lines ...string) {
		for _, line := range lines {
			if err := run(line); err != nil {
				t.Fatal(err)
			}
		}
	}
	mustRun("account add USER --password-file -", "address add USER alias-USER")
	for _, line := range []string{
		"cluster add-group", "plan set basic", "token add billing --scope read", "trace --to USER", "address set alias-USER --off", "address release free-USER",
		"account add new-USER --invite", "account add new-USER --customer C-1 --password-file -", "account set USER --paid-until 2199-12-31",
		"account rename USER new-USER", "account broadcast --subject News", "account close USER --yes", "account reset USER", "account reset USER --stolen",
		"account app-password add USER phone", "account undelete USER --keep 3d", "account undelete USER --since 1h", "account undelete USER --purge",
	} {
		if err := run(line); err == nil || !strings.Contains(err.Error(), "every node is upgraded") {
			t.Errorf("%s: %v", line, err)
		}
	}
	_, err := new(customer.Browser).Open(ctx, n.Web, "login", "address", user, "password", password)
	if refusal, ok := errors.AsType[*customer.StatusError](err); !ok || refusal.Status != http.StatusServiceUnavailable || !strings.Contains(refusal.Text, "being upgraded") {
		t.Errorf("a login to the page: %v", err)
	}

	// At level 7, each of these steps also writes new rows.
	for _, to := range []string{user, "nobody-" + user} {
		if err := client.Deliver(n.SMTP, false, "you@example.net", []string{to}, []byte("Subject: x\r\n\r\nx\r\n"), answerTime)[0].Err; (err == nil) != (to == user) {
			t.Fatalf("delivery to %s: %v", to, err)
		}
	}
	m, err := Dial(n, lab.Account{Address: user, Password: password})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	createErr := m.Create("Gone", nil).Wait()
	_, _, appendErr := Append(m, "Gone", fmt.Appendf(nil, "Subject: %s\r\n\r\nx\r\n", n.Name))
	if err := errors.Join(createErr, appendErr, m.Delete("Gone").Wait()); err != nil {
		t.Fatal(err)
	}
	mustRun("account show USER", "account list", "account quota USER 1GiB", "account passwd USER --password-file -", "account suspend USER", "account resume USER",
		"account lock USER --password-file -", "account unlock USER --password-file -", "address remove alias-USER", "account close USER --now --yes", "key rotate")
}
