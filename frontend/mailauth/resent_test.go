package mailauth

import (
	"net/netip"
	"testing"
)

func TestDisownsAuthor(t *testing.T) {
	c, _ := checker(t, txt("_dmarc.bank.example", "v=DMARC1; p=reject")+txt("bank.example", "v=spf1 +all")+txt("_dmarc.lax.example", "v=DMARC1; p=none"))
	for domain, want := range map[string]bool{"bank.example": true, "sub.bank.example": true, "lax.example": false, "other.example": false} {
		if got := c.DisownsAuthor(t.Context(), netip.Addr{}, []byte(mailFrom(domain))); got != want {
			t.Errorf("%s: %t", domain, got)
		}
		if got := c.DisownsAuthor(t.Context(), netip.Addr{}, []byte("From: a@"+domain+" <a@"+domain+">\r\n\r\n")); got != want {
			t.Errorf("%s, malformed: %t", domain, got)
		}
	}
}
