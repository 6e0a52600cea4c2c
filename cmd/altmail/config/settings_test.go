package config

import (
	"os"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

const minimal = "name='n1'\ndata_dir='/d'\n[cluster]\nadvertise='h:1'\n"

func mustFind(t testing.TB, key string) Setting {
	t.Helper()
	s, err := FindSetting(key)
	testkit.NoError(t, err)
	return s
}

func TestSet(t *testing.T) {
	for _, c := range []struct{ key, text, want string }{
		{"limits.message_size", "1mib", "'1MiB'"},
		{"limits.message_size", `"2000000"`, "'2000000'"},
		{"limits.sessions_per_account", " 200\n", "200"},
		{"limits.sessions_per_account", "many", "not a whole number"},
		{"limits.sessions_per_account", "[1]", "not a list"},
		{"stale_reads", "yes", "not true or false"},
		{"outbound.smarthost", "[2001:db8::1]:25", "'[2001:db8::1]:25'"},
		{"outbound.smarthost", "", "''"},
		{"outbound.smarthost_user", "a\nb", "control character"},
		{"outbound.retry", "1m, 2h 1d", "['1m', '2h', '1d']"},
		{"outbound.retry", "1m,soon", "not a duration"},
		{"inbound.trusted", `["192.0.2.1", "::1"]`, "['192.0.2.1', '::1']"},
		{"inbound.trusted", "[]", "[]"},
		{"inbound.trusted", "", "[]"},
		{"junk.milters", "[::1]:1,unix:/m", "['[::1]:1', 'unix:/m']"},
	} {
		cfg, s := Default(), mustFind(t, c.key)
		if err := cfg.Set(s, c.text); err != nil {
			if !strings.Contains(err.Error(), c.want) || cfg.Get(s) != Default().Get(s) {
				t.Errorf("%+v: %v, and the value is %s", c, err, cfg.Get(s))
			}
		} else if got := cfg.Get(s); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

// Whatever Set accepts survives the record of the cluster.
func FuzzSet(f *testing.F) {
	for i, s := range ListSettings() {
		f.Add(uint8(i), Default().Get(s))
		f.Add(uint8(i), FormatPlain(Default().Get(s)))
	}
	f.Fuzz(func(t *testing.T, i uint8, text string) {
		s, first, second := ListSettings()[int(i)%len(ListSettings())], Default(), Default()
		if !s.Shared || first.Set(s, text) != nil || len(first.Get(s)) > maxValue {
			return
		}
		if err := second.Set(s, first.Get(s)); err != nil || second.Get(s) != first.Get(s) {
			t.Errorf("%s: %s became %s: %v", s.Key, first.Get(s), second.Get(s), err)
		}
	})
}

func TestFindSettingSuggests(t *testing.T) {
	for typed, want := range map[string]string{
		"message_size": "limits.message_size?", "limits.message-size": "limits.message_size?", "smtp.message_size": "limits.message_size?",
		"log": "log.addresses or log.trace?", "frobnicate": "config show", "": "no setting",
	} {
		if _, err := FindSetting(typed); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", typed, err, want)
		}
	}
}

// A path or an address of one host must never be replicated.
func TestScope(t *testing.T) {
	for _, s := range ListSettings() {
		for _, suffix := range []string{"file", "dir", "listen", "socket", "_ipv4", "_ipv6"} {
			if s.Shared && strings.HasSuffix(s.Key, suffix) {
				t.Errorf("%s is shared", s.Key)
			}
		}
	}
}

func TestMerge(t *testing.T) {
	file, err := load(t, minimal+"[Limits]\nsessions_per_account=128\nmemory_in_flight='55MiB'\n")
	testkit.NoError(t, err)
	c, refused := file.Merge(map[string]string{
		"limits.sessions_per_account": "200", "limits.message_size": "'60MiB'", "future.key": "1", "data_dir": "'/x'",
		"inbound.trusted": "[]", "outbound.smarthost": "'r:25'", "outbound.smarthost_user": "'u'",
	})
	if c.Limits.SessionsPerAccount != 128 || c.Limits.MessageSize != 50<<20 || c.DataDir != "/d" || len(refused) != 3 {
		t.Errorf("%+v, refused %v", c.Limits, refused)
	}
	if c.Inbound.TrustedByDefault || len(c.Inbound.Trusted) > 0 || c.Outbound.SmarthostUser != "u" || c.Origin(mustFind(t, "inbound.trusted")) != FromCluster {
		t.Errorf("%+v %+v", c.Inbound, c.Outbound)
	}
	if len(file.Inbound.Trusted) != 2 || file.Origin(mustFind(t, "inbound.trusted")) != FromDefault {
		t.Error("Merge changed its receiver")
	}
}

// A setting of a newer version must not cost those that are valid only together.
func TestMergeBesideUnknownSetting(t *testing.T) {
	file, err := load(t, minimal)
	testkit.NoError(t, err)
	c, refused := file.Merge(map[string]string{
		"accounts.read_only_after": "'3d'", "accounts.defer_after": "'7d'", "accounts.close_after": "'10d'", "future.key": "1",
	})
	if c.Accounts.DeferAfter != 7*day || c.Accounts.CloseAfter != 10*day || len(refused) != 1 || refused["future.key"] == nil {
		t.Errorf("%+v, refused %v", c.Accounts, refused)
	}
}

func TestReload(t *testing.T) {
	c, err := load(t, minimal+"[limits]\nsessions_per_account=200\n")
	testkit.NoError(t, err)
	testkit.NoError(t, os.WriteFile(c.path, []byte("stale_reads=true\n"+minimal+"[imap]\nlisten=[]\n"), 0o600))
	next, restart, err := c.Reload()
	if err != nil || !next.StaleReads || next.Limits.SessionsPerAccount != 128 || len(next.IMAP.Listen) != 1 || !slices.Equal(restart, []string{"imap.listen"}) {
		t.Errorf("%+v, %v, %v", next, restart, err)
	}
}
