package mailauth

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"altmail.se/altmail/frontend/dns/dnstest"
)

// A network that keeps many queries waiting gets no verdict at all, and others still get theirs.
func TestWaitingQueriesAreLimited(t *testing.T) {
	c, server := checker(t, `_dmarc.bank.example. TXT "v=DMARC1; p=reject"`)
	c.cfg.Timeout = shortTimeout
	from := func(client, domain string) Result {
		e := Envelope{Client: netip.MustParseAddr(client), Helo: "client.example", From: "a@" + domain}
		return c.Check(t.Context(), e, []byte("From: a@"+domain+"\r\n\r\n"))
	}
	const messages = 2100
	results := make(chan Result)
	for i := range messages {
		domain := fmt.Sprintf("slow%d.example", i)
		server.FailType("_dmarc."+domain, "TXT", dnstest.Silence)
		go func() { results <- from(fmt.Sprintf("2001:db8:1:%x::1", i), domain) }()
	}
	deferred := 0
	for range messages {
		if r := <-results; r.Deferred {
			deferred++
		}
	}
	if w := c.ListWarnings(); deferred == 0 || len(w) != 1 || !strings.Contains(w[0].Text, "2001:db8:1::/48") {
		t.Errorf("%d messages were deferred, with the warnings %q", deferred, w)
	}
	if r := from("192.0.2.1", "bank.example"); r.Deferred {
		t.Errorf("another network: %+v", r)
	}
}
