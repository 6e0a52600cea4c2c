package smtp

import (
	"context"
	"encoding/base64"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/admission/admissiontest"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/trace/maillog"
)

// refuser is a throttle that records attempts and refuses them on demand.
type refuser struct {
	refuse bool
	got    []string
}

func (r *refuser) Try(_ context.Context, remote net.Addr, c sasl.Credentials, check auth.Check) error {
	if _, ok := auth.Origin(remote); !ok || r.refuse {
		return auth.ErrThrottled
	}
	r.got = append(r.got, c.User+" "+string(c.Password))
	_, err := check(auth.Known)
	return err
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

// After AUTH, a connection counts against its account and no longer against its address.
func TestConnectionsOfOneAccount(t *testing.T) {
	gate := admissiontest.NewGate(10, 10)
	s, addr := startOn(t, &world{}, Submission, func(c *Config) { c.MaxConnsPerAccount = 1 }, func(l net.Listener) net.Listener {
		return gate.Listen(l, admission.Service{})
	})
	logIn := "S: 220\nC: EHLO x\nS: 250\nC: AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00anna\x00secret")) + "\nS: "
	first := dial(t, addr)
	first.talk(logIn + "235")
	dial(t, addr).talk(logIn + "454 4.7.0 too many connections of this account\nC: MAIL FROM:<anna@here.example>\nS: 530")
	if stats := gate.Stats(); stats.Connections != 2 || stats.Strangers != 1 {
		t.Errorf("%+v", stats)
	}
	first.talk("C: QUIT\nS: 221\nS: EOF")
	testkit.WaitUntil(t, 20*time.Second, "link is forgotten", func() bool { return s.Stats().Connections == 1 })
	dial(t, addr).talk(logIn + "235")
}
