package config

import (
	"strings"
	"testing"
)

func TestJunkSettings(t *testing.T) {
	for want, change := range map[string]func(*Junk){
		"": func(j *Junk) {
			j.Rspamd, j.Milters, j.Blocklists = "[::1]:11333", []string{"unix:/run/m.sock"}, []string{"bl.example.net"}
			j.TrustedForwarders = []string{"192.0.2.1", "2001:db8::/32", "Lists.example.org"}
		},
		"junk.rspamd:":               func(j *Junk) { j.Rspamd = "http://localhost:11333" },
		"junk.rspamd_controller:":    func(j *Junk) { j.RspamdController = "unix:relative" },
		"junk.rspamd_password_file:": func(j *Junk) { j.RspamdPasswordFile = "password" },
		"junk.milters:":              func(j *Junk) { j.Milters = []string{"a:1", "b:1", "a:1"} },
		"junk.blocklists:":           func(j *Junk) { j.Blocklists = []string{"bl.example.net=127.0.0.2"} },
		"junk.trusted_forwarders:":   func(j *Junk) { j.TrustedForwarders = []string{"192.0.2.256"} },
		"junk.timeout:":              func(j *Junk) { j.Timeout = 0 },
		"junk.on_failure:":           func(j *Junk) { j.OnFailure = "discard" },
		"junk.on_listed:":            func(j *Junk) { j.OnListed = "discard" },
		"junk.greylist:":             func(j *Junk) { j.Greylist = -1 },
	} {
		j := defaultJunk()
		change(&j)
		if err := j.check(); (err == nil) != (want == "") || err != nil && !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
