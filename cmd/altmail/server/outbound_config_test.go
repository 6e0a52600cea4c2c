package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

func TestOutboundConfig(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	testkit.NoError(t, os.WriteFile(file, []byte("se cret\r\nrest"), 0o600))
	cfg := config.Default()
	cfg.Outbound.LoopbackOnly, cfg.Outbound.Smarthost = true, "relay:587"
	cfg.Outbound.SmarthostUser = "u"
	cfg.Outbound.SmarthostPasswordFile = file
	got, err := outboundConfig(cfg)
	testkit.NoError(t, err)
	want := smtpclient.Relay{Host: "relay:587", TLS: "starttls", User: "u", Password: "se cret"}
	if relay, err := loadSmarthost(cfg.Outbound); err != nil || relay != want {
		t.Errorf("got %v, %v; want %v", relay, err, want)
	}
	cfg.Outbound.SmarthostPasswordFile = ""
	if relay, err := loadSmarthost(cfg.Outbound); err == nil || relay.User != "u" {
		t.Errorf("a smarthost without its password: %v, %v", relay, err)
	}
	if _, _, err := got.Resolver.MX(t.Context(), "example.net"); err == nil || !strings.Contains(err.Error(), "switched off") {
		t.Errorf("loopback_only permits DNS: %v", err)
	}
}
