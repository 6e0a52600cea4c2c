package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// jobFixture is a whole node in a bubble. It has no ports, because they would stop the bubble's clock.
type jobFixture struct {
	*testing.T
	node     *Node
	api      *admin.Server
	table    []job.Job
	contacts int
}

func newJobFixture(t *testing.T) *jobFixture {
	f := &jobFixture{T: t}
	cfg := config.Default()
	cfg.Name = "node1"
	cfg.DataDir = t.TempDir()
	cfg.Cluster.Listen = "127.0.0.1:7190"
	cfg.Outbound.LoopbackOnly = true
	key := keyring.KeySource{1}
	ring, err := keyring.Create(cfg.KeyringPath(), key)
	testkit.NoError(t, err)
	_, err = member.Init(ring, cfg.Name, cfg.Cluster.AdvertiseAddr(), 1, FeatureLevel)
	testkit.NoError(t, err)
	ring.Close()

	n, err := Open(t.Context(), cfg, key, slog.New(slog.NewTextHandler(t.Output(), nil)), io.Discard)
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, n.Stop()) })
	testkit.NoError(t, n.startMailGroups())
	n.members.Start()
	n.startSender()
	n.awaitNewCluster(1)
	testkit.NoError(t, n.commit.AddDomain(t.Context(), "example.org"))
	f.node = n
	f.api = n.newAdminAPI()
	table := n.listJobs(f.api)
	f.table = slices.Concat(table.node, table.service)
	return f
}

// replaceContact makes a new account the contact, which has been told nothing.
func (f *jobFixture) replaceContact() *lookup.Account {
	f.contacts++
	address := fmt.Sprintf("operator%d@example.org", f.contacts)
	id, err := f.node.commit.AddAccount(f.Context(), commit.AddAccount{Address: address, Password: []byte("secret")})
	testkit.NoError(f, err)
	testkit.NoError(f, f.node.commit.SetPostmaster(f.Context(), id))
	_, err = f.node.settings.Change(f.Context(), map[string]string{"provider.contact": address}, nil)
	testkit.NoError(f, err)
	testkit.NoError(f, f.node.settings.Sync(f.Context()))
	a, err := f.node.lookup.Open(f.Context(), id)
	testkit.NoError(f, err)
	return a
}

// readInbox returns the words of an account's mail.
func (f *jobFixture) readInbox(a *lookup.Account) string {
	inbox, err := a.Mailbox(lookup.Inbox)
	testkit.NoError(f, err)
	var raw []byte
	testkit.NoError(f, export.ReadMessages(f.Context(), a, export.ListMailbox(inbox.ID), func(_ *mailstore.Message, b *lookup.Body) (err error) {
		raw, err = b.AppendRange(raw, 0, b.Size())
		return err
	}))
	return strings.Join(strings.Fields(strings.ReplaceAll(string(raw), "=\r\n", "")), " ")
}

// listJobConditions returns the conditions of jobs in cluster status, by job.
func (f *jobFixture) listJobConditions() map[string]condition.Condition {
	status, err := f.api.ClusterStatus(f.Context(), nil)
	testkit.NoError(f, err)
	found := map[string]condition.Condition{}
	for _, c := range status.Conditions {
		code := condition.Code(c.Code)
		if code == job.Failing.Code || code == job.Overdue.Code {
			found[c.Subject] = condition.Condition{Code: code, Text: c.Text}
		}
	}
	return found
}

// jobFault replaces the step of a job. testCtx ends when the jobs are stopped.
type jobFault struct {
	name string
	code condition.Code
	work func(ctx, testCtx context.Context) error
}

var jobFaults = []jobFault{
	{"error", job.Failing.Code, func(_, _ context.Context) error { return errors.New("seeded") }},
	{"panic", job.Failing.Code, func(_, _ context.Context) error { panic("seeded") }},
	{"hang", job.Overdue.Code, func(ctx, _ context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}},
	{"hang beyond the context", job.Overdue.Code, func(_, testCtx context.Context) error {
		<-testCtx.Done()
		return nil
	}},
}

// checkFault runs the table, with a fault in the jobs at the chosen positions.
func (f *jobFixture) checkFault(fault jobFault, isBroken func(i int) bool) {
	contact := f.replaceContact()
	testCtx, stop := context.WithCancel(f.Context())
	jobs := slices.Clone(f.table)
	steps := make([]atomic.Int64, len(jobs))
	for i, j := range f.table {
		jobs[i].Every = 20 * time.Second // so that every job has turns
		if j.Every > 0 {
			jobs[i].Every = min(j.Every, jobs[i].Every)
		}
		jobs[i].Step = func(ctx context.Context) (job.Result, error) {
			defer steps[i].Add(1)
			return j.Step(ctx)
		}
		if isBroken(i) {
			jobs[i].Step = job.NewStep(func(ctx context.Context) error { return fault.work(ctx, testCtx) })
			jobs[i].When = nil
			jobs[i].Retry = time.Second
			jobs[i].Limit = 30 * time.Second
		}
	}
	done := f.node.jobs.Start(testCtx, jobs...)
	defer func() {
		stop()
		<-done
	}()

	time.Sleep(50 * time.Second)
	for i := range steps {
		steps[i].Store(0)
	}
	time.Sleep(time.Minute)
	conditions := f.listJobConditions()
	mail := f.readInbox(contact)
	for i, j := range jobs {
		c, isNamed := conditions[j.Name]
		switch {
		case isBroken(i) && c.Code != fault.code:
			f.Errorf("%s in %s: the status has %+v", fault.name, j.Name, c)
		case isBroken(i) && !strings.Contains(mail, c.Text):
			f.Errorf("%s in %s: no alert has %q", fault.name, j.Name, c.Text)
		case !isBroken(i) && isNamed:
			f.Errorf("%s in other jobs: %s", fault.name, c.Text)
		case !isBroken(i) && steps[i].Load() == 0 && (j.When == nil || j.When()):
			f.Errorf("%s in other jobs: %s has stopped", fault.name, j.Name)
		}
	}
}

// Each round breaks a third of the jobs, while the others run their real steps.
func TestNoJobFailsInSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newJobFixture(t)
		for _, fault := range jobFaults {
			for third := range 3 {
				f.checkFault(fault, func(i int) bool { return i%3 == third })
			}
		}
	})
}

func TestDesignPageListsAllJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newJobFixture(t)
		want := "| job | what it does | limit in minutes |\n|---|---|---:|\n"
		names := map[string]bool{}
		for _, j := range f.table {
			if names[j.Name] {
				t.Errorf("two jobs have the name %s", j.Name)
			}
			names[j.Name] = true
			want += fmt.Sprintf("| `%s` | %s | %.0f |\n", j.Name, j.Purpose, cmp.Or(j.Limit, job.DefaultLimit).Minutes())
		}
		page, err := os.ReadFile("../../../docs/design/jobs.md")
		testkit.NoError(t, err)
		if !strings.Contains(string(page), want+"\n") {
			t.Errorf("docs/design/jobs.md lacks this table:\n%s", want)
		}
	})
}
