package config

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/pki"
)

func TestCertificateFlaws(t *testing.T) {
	now := time.Unix(1800000000, 0)
	for _, c := range []struct {
		domain, names, commonName string
		age, left                 int // days
		want                      string
	}{
		{"", "imap.example.net", "x", 30, 60, ""},
		{"", "notexample.net", "x", 30, 60, "not valid for node1.example.net;"},
		{"", "node1.example.net", "", 30, 60, "no common name"},
		{"", "node1.example.net", "x", 80, 10, "expires on"},
		{"", "node1.example.net", "x", 2, 4, ""},
		{"", "node1.example.net", "x", 0, 2, "expires on"},
		{"", "node1.example.net", "x", -1, 60, "not valid before"},
		{"example.net", "*.example.net", "x", 30, 60, ""},
		{"example.net", "node1.example.net autoconfig.example.net", "x", 30, 60, "not valid for mail.example.net, mta-sts.example.net;"},
	} {
		cfg := Default()
		cfg.Hostname, cfg.Provider.Domain, cfg.Web.Listen = "node1.example.net", c.domain, []string{":443"}
		got := cfg.ListCertificateFlaws(&x509.Certificate{
			Subject: pkix.Name{CommonName: c.commonName}, DNSNames: strings.Fields(c.names), NotBefore: now.AddDate(0, 0, -c.age), NotAfter: now.AddDate(0, 0, c.left),
		}, now)
		if c.want == "" && got != nil || c.want != "" && (len(got) != 1 || !strings.Contains(got[0].Text, c.want)) {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func TestFileLacksExtraHost(t *testing.T) {
	cfg := Default()
	cfg.Provider.Domain = "example.net"
	cfg.Provider.ExtraHosts = []string{"imap.example.net", "smtp.example.org"}
	got := cfg.ListMissingNames(&x509.Certificate{DNSNames: []string{"*.example.net"}})
	if strings.Join(got, " ") != "smtp.example.org" {
		t.Errorf("missing names: %q", got)
	}
}

func TestSelfSignedFile(t *testing.T) {
	cfg := Default()
	cfg.Provider.Domain = "example.net"
	c, err := pki.SelfSigned([]string{"mail.example.net"}, time.Now())
	testkit.NoError(t, err)
	if got := cfg.ListCertificateFlaws(c.Leaf, time.Now()); !strings.Contains(strings.Join(condition.ListTexts(got), "\n"), "self-signed") {
		t.Errorf("%q", got)
	}
}
