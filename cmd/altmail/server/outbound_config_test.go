package server

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

func TestOutboundConfig(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte("se cret\r\nrest"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := config.Default()
	cfg.Outbound.LoopbackOnly, cfg.Outbound.Smarthost = true, "relay:587"
	cfg.Outbound.Routes = []config.Route{{Domain: "Example.NET", Host: "r:465", TLS: "implicit", User: "u", PasswordFile: file}}
	got, err := outboundConfig(cfg)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]smtpclient.Relay{
		"":            {Host: "relay:587", TLS: "starttls"},
		"example.net": {Host: "r:465", TLS: "implicit", User: "u", Password: "se cret"},
	}
	if relays, err := listRelays(cfg.Outbound); err != nil || !maps.Equal(relays, want) {
		t.Errorf("got %v, %v; want %v", relays, err, want)
	}
	cfg.Outbound.SmarthostUser = "u"
	if relays, err := listRelays(cfg.Outbound); err == nil || relays[""].User != "u" {
		t.Errorf("a smarthost without its password: %v, %v", relays, err)
	}
	if _, _, err := got.Resolver.MX(t.Context(), "example.net"); err == nil || !strings.Contains(err.Error(), "switched off") {
		t.Errorf("loopback_only permits DNS: %v", err)
	}
}
