package settings

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/storetest"
)

func newManager(t *testing.T, store *storetest.Stack) *Manager {
	file := config.Default()
	file.Name, file.DataDir, file.Cluster.Advertise = "n1", "/d", "h:1"
	m := New(file)
	m.Lookup, m.Commit, m.Log = store.Lookup, store.Commit, slog.New(slog.DiscardHandler)
	m.Members = &member.Manager{Config: member.Config{Store: members.New(store, store.Directory())}}
	return m
}

func TestRecordFormat(t *testing.T) {
	store := storetest.New(t)
	if _, err := newManager(t, store).Change(t.Context(), map[string]string{"limits.message_size": "1024k", "stale_reads": "true"}, nil); err != nil {
		t.Fatal(err)
	}
	sealed, err := store.Lookup.ReadSealedRecord("settings")
	testkit.NoError(t, err)
	plain, err := store.Ring.OpenRoot(keyring.Kind(49), []byte("settings"), sealed)
	if want := `{"version":1,"values":{"limits.message_size":"'1000KiB'","stale_reads":"true"}}`; err != nil || string(plain) != want {
		t.Errorf("got %s, %v", plain, err)
	}
}

// A node with little memory needs a small limits.message_size in its file.
func TestChangeOnSmallNode(t *testing.T) {
	m := newManager(t, storetest.New(t))
	m.Current().Limits.MemoryInFlight, m.Current().Limits.MessageSize = 16<<20, 8<<20
	if _, err := m.Change(t.Context(), map[string]string{"stale_reads": "true"}, nil); err != nil {
		t.Error(err)
	}
	if _, err := m.Change(t.Context(), map[string]string{"limits.message_size": "20MiB"}, nil); err == nil {
		t.Error("accepted messages that exceed the memory")
	}
}

func TestConcurrentChanges(t *testing.T) {
	store := storetest.New(t)
	want := map[string]string{"stale_reads": "true", "outbound.recipients_per_day": "200", "junk.builtin": "false", "cluster.min_nodes": "1"}
	var wg sync.WaitGroup
	for key, value := range want {
		wg.Go(func() {
			if _, err := newManager(t, store).Change(t.Context(), map[string]string{key: value}, nil); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if r, err := lookup.ReadRecord[record](store.Lookup, recordName); err != nil || r.Version != 4 || !maps.Equal(r.Values, want) {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestCompare(t *testing.T) {
	for _, c := range []struct {
		name, set string
		files     []string
		want      string
	}{
		{"equal files", "", []string{"200", "200"}, ""},
		{"a file with the default", "", []string{"1000", ""}, ""},
		{"a file with the cluster's value", "200", []string{"200", ""}, ""},
		{"one file", "", []string{"", "200"}, "is 1000 in the cluster, but b has 200 in"},
		{"different files", "", []string{"300", "200"}, "a has 300 and b has 200"},
		{"equal files against the cluster", "500", []string{"200", "200"}, "is 500 in the cluster"},
	} {
		m, reports := New(config.Default()), map[cluster.NodeID]member.NodeReport{}
		if c.set != "" {
			m.applied.Load().record.Values = map[string]string{"outbound.recipients_per_day": c.set}
		}
		for i, value := range c.files {
			r := member.NodeReport{Name: string(rune('a' + i))}
			if value != "" {
				r.Settings.Overrides = map[string]string{"outbound.recipients_per_day": value}
			}
			reports[cluster.NodeID{byte(i)}] = r
		}
		got := m.Compare(reports)
		if (c.want == "") != (len(got) == 0) || slices.ContainsFunc(got, func(w condition.Condition) bool { return !strings.Contains(w.Text, c.want) }) {
			t.Errorf("%s: %q", c.name, got)
		}
	}
}

// The log is not encrypted, so it has no mail address, whichever setting holds one.
func TestLogHasNoAddress(t *testing.T) {
	m := newManager(t, storetest.New(t))
	m.Courier = &alert.Courier{Lookup: m.Lookup}
	var log strings.Builder
	m.Log = slog.New(slog.NewTextHandler(&log, nil))
	values := map[string]string{
		"provider.contact":     "operator@example.org",
		"provider.support_url": "mailto:support@example.org",
		"provider.terms_url":   "https://example.org/terms",
	}
	if _, err := m.Change(t.Context(), values, nil); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, m.update(m.Current(), true))
	if strings.Contains(log.String(), "@") || !strings.Contains(log.String(), "https://example.org/terms") {
		t.Errorf("the log is:\n%s", &log)
	}
}

func TestInterruptedChangeOfAuditKeep(t *testing.T) {
	store := storetest.New(t)
	m := newManager(t, store)
	m.Audit = store.Commit.NewAudit(audit.Config{Ring: store.Ring})
	if warnings := m.ListWarnings(); len(warnings) > 0 {
		t.Fatalf("the defaults differ: %q", warnings)
	}
	values := map[string]string{"audit.keep": "'900d'"}
	err := commit.ChangeRecord(t.Context(), store.Commit, recordName, func(r *record) error {
		r.Values = values
		return nil
	})
	testkit.NoError(t, err)
	if warnings := m.ListWarnings(); len(warnings) != 1 || !strings.Contains(warnings[0].Text, "set audit.keep 900d") {
		t.Errorf("the warnings are %q", warnings)
	}
	if _, err := m.Change(t.Context(), values, nil); err != nil {
		t.Fatal(err)
	}
	if days, err := m.Audit.ReadKeepDays(); err != nil || days != 900 {
		t.Errorf("the log keeps %d days: %v", days, err)
	}
}
