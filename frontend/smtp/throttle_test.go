package smtp

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"altmail.se/altmail/frontend/maillog"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
)

// refuser is a throttle that records attempts and refuses them on demand.
type refuser struct {
	refuse bool
	got    []string
}

func (r *refuser) Try(_ context.Context, remote net.Addr, c sasl.Claim, check func(auth.Rank) error) error {
	if _, ok := auth.Origin(remote); !ok || r.refuse {
		return auth.ErrThrottled
	}
	r.got = append(r.got, c.User+" "+string(c.Password))
	return check(auth.Known)
}

// The throttle sees each message that may be a guess, and its result.
func TestThrottle(t *testing.T) {
	th := &refuser{}
	var out strings.Builder
	log := maillog.New(&out, maillog.Plain, nil)
	_, addr := start(t, &world{}, Submission, func(c *Config) { c.Throttle, c.MailLog = th, log })
	c := dial(t, addr)
	c.talk(`
S: 220
C: EHLO client.example
S: 250-Hello client.example
C: AUTH PLAIN AGFubmFAaGVyZS5leGFtcGxlAHdyb25n
S: 535 5.7.8
C: AUTH LOGIN
S: 334
C: YW5uYUBoZXJlLmV4YW1wbGU=
S: 334
C: d3Jvbmc=
S: 535 5.7.8
`)
	th.refuse = true
	c.talk(`
C: AUTH PLAIN AGFubmFAaGVyZS5leGFtcGxlAHdyb25n
S: 454 4.7.0 too many failed logins
`)
	log.Flush()
	for reason, n := range map[string]int{"wrong-password": 2, "throttled": 1} {
		if strings.Count(out.String(), "protocol=submission reason="+reason+" user=anna@here.example\n") != n {
			t.Errorf("want %d lines with %s:\n%s", n, reason, &out)
		}
	}
	if want := "[anna@here.example wrong anna@here.example wrong]"; fmt.Sprint(th.got) != want {
		t.Errorf("%v, want %s", th.got, want)
	}
}
