package config

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

func load(t *testing.T, text string) (*Config, error) {
	t.Helper()
	p := filepath.Join(t.TempDir(), "altmail.toml")
	testkit.NoError(t, os.WriteFile(p, []byte(text), 0o600))
	return Load(p)
}

func TestSampleLoads(t *testing.T) {
	b, err := Sample("node1", "node1.example.net:7190")
	testkit.NoError(t, err)
	c, err := load(t, string(b))
	if err != nil {
		t.Fatalf("%v\n%s", err, b)
	}
	again := c.Encode()
	if string(again) != string(b) {
		t.Errorf("sample does not survive a round trip:\n%s\n---\n%s", b, again)
	}
	want := Default()
	want.Inbound.TrustedByDefault = true
	want.Name, want.DataDir, want.Cluster.Advertise = c.Name, c.DataDir, c.Cluster.Advertise
	want.Hostname, want.path, want.origins = "node1.example.net", c.path, c.origins
	want.Addresses, want.IntendedOverrides = []string{}, []string{}
	c.POP3, c.POP3S = want.POP3, want.POP3S
	c.LMTP.Listen, want.ManageSieve.Listen = want.LMTP.Listen, []string{":4190"}
	if !reflect.DeepEqual(c, want) {
		t.Errorf("sample differs from the defaults:\n%+v\n%+v", c, want)
	}
}

func TestRefused(t *testing.T) {
	const ok = "name='n1'\ndata_dir='/d'\n[cluster]\nadvertise='h:1'\n"
	if _, err := load(t, ok); err != nil {
		t.Fatalf("the base of the table must load: %v", err)
	}
	for _, c := range []struct{ text, says string }{
		{"data_dir='/d'\n[cluster]\nadvertise='h:1'\n", "name"},
		{"name='n1'\ndata_dir='d'\n[cluster]\nadvertise='h:1'\n", "absolute"},
		{"name='n1'\ndata_dir='/d'\n", "advertise"},
		{"name='n1'\ndata_dir='/d'\n[cluster]\nadvertise='0.0.0.0:1'\n", "unspecified"},
		{"nmae='n1'\n" + ok, "nmae"},
		{ok + "[provider]\ndomain='example.net'\nextra_hosts=['*.example.net']\n", "extra_hosts"},
		{"hostname='mail example'\n" + ok, "hostname"},
		{"hostname=\"mail\\r\\n250 x\"\n" + ok, "hostname"},
		{ok + "[key]\nsource='cloud'\n", "key.source"},
		{ok + "[tls]\ncert_file='/c'\n", "go together"},
		{ok + "[imap]\nlisten=['143']\n", "imap.listen"},
		{ok + "[imap]\nlisten=['unix:/x']\n", "imap.listen"},
		{ok + "[lmtp]\nlisten=['unix:x']\n", "absolute"},
		{ok + "[admin]\nhttp='10.0.0.1:80'\n", "loopback"},
		{ok + "[limits]\nmessage_size='1k'\n", "message_size"},
		{ok + "[limits]\nmessage_size='lots'\n", "not a size"},
		{ok + "[limits]\nmessage_size='64MiB'\n", "message_size"},
		{ok + "[limits]\nmessages_per_command=5\n", "messages_per_command"},
		{ok + "[limits]\nmemory_in_flight='1MiB'\n", "memory_in_flight"},
		{ok + "[store]\nlog_entries=3\n", "log_entries"},
		{ok + "[store]\nerase_within='1'\n", "duration"},
		{ok + "[proxy]\nfrom=['lb1']\n", "proxy.from"},
		{ok + "[proxy]\nfrom=['192.0.2.1', '10.0.0.0/33']\n", "proxy.from"},
		{ok + "[proxy]\nfrom=['::/0']\n", "choose its address"},
		{ok + "[proxy]\nfrom=['::ffff:10.0.0.0/104']\n", "IPv4"},
		{ok + "[proxy]\nfrom=['fe80::1%eth0']\n", "proxy.from"},
		{ok + "[outbound]\nsmarthost='relay'\n", "outbound.smarthost: "},
		{ok + "[outbound]\nsmarthost='r:25'\nsmarthost_tls='none'\nsmarthost_user='u'\n", "requires TLS"},
		{ok + "[outbound]\nsmarthost='r:25'\nsmarthost_user='u'\n", "smarthost_password_file"},
		{ok + "[outbound]\nsource_ipv4='::1'\n", "source_ipv4"},
		{ok + "[outbound]\nhello_ipv6='a b'\n", "hello_ipv6"},
		{ok + "[outbound]\nretry=[]\n", "outbound.retry"},
		{ok + "[outbound]\nretry=['1m', '2d']\n", "outbound.retry"},
		{ok + "[outbound]\nloopback_only=true\nresolver='192.0.2.1:53'\n", "on loopback"},
		{ok + "[audit]\nkeep='30d'\n", "cannot be set in a file"},
		{ok + "[outbound]\nsmarthost='r:25'\nsmarthost_tls='yes'\n", "smarthost_tls"},
		{ok + "[limits\n", ""},
		{ok + "min_nodes = 0\n", "min_nodes"},
		{ok + "min_nodes = '3'\n", "min_nodes is a whole number"},
		{ok + "[smtp]\nlisten = ':25'\n", `smtp.listen is a list: listen = [":25"]`},
		{"name = node1\n", `a text needs quotes: name = "node1"`},
		{"name = 1\n", `a text needs quotes: name = "1"`},
		{"stale_reads = 'yes'\n", "true or false"},
	} {
		_, err := load(t, c.text)
		if err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%q: got %v, want an error that says %q", c.text, err, c.says)
		}
	}
}

func TestProxies(t *testing.T) {
	got, err := Proxy{From: []string{"192.0.2.7", "10.1.2.3/8", "2001:db8::1", "2001:db8:1::/48", "::ffff:192.0.2.8"}}.Prefixes()
	if want := "[192.0.2.7/32 10.0.0.0/8 2001:db8::1/128 2001:db8:1::/48 192.0.2.8/32]"; err != nil || fmt.Sprint(got) != want {
		t.Errorf("%v, %v; want %s", got, err, want)
	}
}

func TestSize(t *testing.T) {
	for in, want := range map[string]int64{"0": 0, "17": 17, "17B": 17, "5k": 5000, "64MiB": 64 << 20, "2GiB": 2 << 30, "3M": 3e6, "500MB": 5e8, "2 gb": 2e9, "1T": 1e12, "1024KiB": 1 << 20} {
		var s Size
		if err := s.UnmarshalText([]byte(in)); err != nil || int64(s) != want {
			t.Errorf("%q = %d, %v; want %d", in, s, err, want)
		}
	}
	for _, in := range []string{"", "-1", "x", "1.5G", "9999999999999999GiB"} {
		var s Size
		if err := s.UnmarshalText([]byte(in)); err == nil {
			t.Errorf("%q is no size, got %d", in, s)
		}
	}
}

// Behind source NAT or a proxy, every client has a private address.
func TestOnlyThisHostIsTrusted(t *testing.T) {
	in := Default().Inbound
	if got := fmt.Sprint(in.Trusted, in.Exempt); got != "[127.0.0.1 ::1] [127.0.0.1 ::1]" {
		t.Errorf("trusted and exempt: %s", got)
	}
}

func TestTrustedByDefault(t *testing.T) {
	sample, err := Sample("node1", "192.0.2.1:7000")
	testkit.NoError(t, err)
	for line, want := range map[string]string{
		"": "[127.0.0.1 ::1] true", "trusted = []": "[] false", `trusted = ["127.0.0.1", "::1"]`: "[127.0.0.1 ::1] false",
	} {
		path := filepath.Join(t.TempDir(), "altmail.toml")
		testkit.NoError(t, os.WriteFile(path, []byte(strings.Replace(string(sample), "[inbound]\n", "[inbound]\n"+line+"\n", 1)), 0o600))
		c, err := Load(path)
		testkit.NoError(t, err)
		if got := fmt.Sprint(c.Inbound.Trusted, c.Inbound.TrustedByDefault); got != want {
			t.Errorf("%q: got %s, want %s", line, got, want)
		}
	}
}
