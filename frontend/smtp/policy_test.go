package smtp

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore/storetest"
)

func TestForgedLocalOrigin(t *testing.T) {
	store := storetest.New(t)
	if local, err := store.Lookup.LocalDomain("here.example"); local || err != nil {
		t.Fatalf("before the domain exists: %v, %v", local, err)
	}
	store.AddAccount("anna@here.example", "pw")
	for _, role := range []Role{MX, LMTP} {
		w := &world{}
		_, addr := start(t, w, role, func(c *Config) {
			c.Lookup = store.Lookup
			c.MemberHost = func(name string) bool { return name == "mx2.here.example" }
		})
		c := greet(t, addr, role)
		const results = "Authentication-Results:"
		for i, tc := range []struct {
			field           string
			marked, removed bool
		}{
			{"From: x@far.example", false, false},
			{"From: Boss <nobody@HERE.example.>", true, false},
			{"From: x@far.example\r\nFrom : anna@(c) here . example", true, false},
			{`From: "anna@here.example" <x@far.example>`, true, false},
			{results + " far.example; spf=pass smtp.mailfrom=here.example", false, false},
			{results + " mx2.here.example; dkim=pass", false, true},
			{results + " MX.here.example.; dkim=pass", false, true},
			{results + " (a (b;))\r\n \"here\\.example\" 1; dkim=pass", false, true},
		} {
			c.begin("")
			c.data("A: b\r\n"+tc.field+"\r\nC: d\r\n\r\n", "250")
			raw := w.got()[i].raw
			marked := strings.HasPrefix(raw, results+" here.example; auth=none")
			removed := strings.HasSuffix(raw, "A: b\r\nC: d\r\n\r\n")
			if marked != (tc.marked && role == MX) || removed != (tc.removed && role == MX) {
				t.Errorf("%v, %q: stored %q", role, tc.field, raw)
			}
		}
	}
}

func FuzzIdentity(f *testing.F) {
	for _, s := range []string{"", `"a@\`, "((a)@", ` (c) "x"; y`, "a@[b", "a . b"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, v string) {
		if isUnambiguous([]byte(v)) && !slices.ContainsFunc(message.ParseAddresses([]byte(v)), func(a message.Address) bool { return a.Host != nil }) {
			t.Error("accepted a list without an address to check")
		}
		if len(message.Domain([]byte(v))) > len(v) {
			t.Error("found more than the input has")
		}
		if a, b := serviceName([]byte(v)), serviceName([]byte(" (comment) "+v)); a != b {
			t.Errorf("a comment changes %q to %q", a, b)
		}
	})
}

// remoteConn is a connection from a chosen address.
type remoteConn struct {
	net.Conn
	ip string
}

func (c remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.ip)} }

// limited starts an MX in a synctest bubble and returns a function that opens a
// transaction from an address.
func limited(t *testing.T, rates Rates) func(ip string) *client {
	w := &world{}
	s, err := New(Config{Hostname: "mx", Directory: w, Deliverer: w, Rates: rates})
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := s.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return func(ip string) *client {
		ours, theirs := net.Pipe()
		t.Cleanup(func() { ours.Close() })
		s.acceptConn(remoteConn{theirs, ip})
		c := &client{t: t}
		c.use(ours)
		c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<>\nS: 250")
		return c
	}
}

const toBo = "C: RCPT TO:<bo@here.example>\nS: "

func TestHarvesting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from := limited(t, Rates{Unknown: 4})
		probe := func(ip, local string) (string, time.Duration) {
			c, began := from(ip), time.Now()
			c.send("RCPT TO:<" + local + "@here.example>\r\n")
			return c.reply()[:3], time.Since(began)
		}
		want := func(ip, local, code string, delay time.Duration) {
			t.Helper()
			if got, took := probe(ip, local); got != code || took != delay {
				t.Fatalf("%s to %s: %s after %v, want %s after %v", ip, local, got, took, code, delay)
			}
		}
		for i := range 4 {
			want("2001:db8:0:"+strconv.Itoa(i)+"::1", "nobody", "550", 0)
		}
		want("2001:db8::2", "bo", "250", time.Second)
		for range 30 {
			probe("2001:db8::3", "nobody")
		}
		want("2001:db8::2", "bo", "450", 0)
		want("2001:db8:1::2", "bo", "250", 0)
		<-time.After(time.Minute)
		want("2001:db8::2", "bo", "250", 0)
	})
}

func TestRates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from := limited(t, Rates{Recipients: 2, Bytes: 100, Exempt: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
		for ip, want := range map[string]string{"192.0.2.1": "450 4.7.28", "10.0.0.1": "250"} {
			for range 10 {
				from(ip).talk(toBo + "250")
			}
			from(ip).talk(toBo + want)
		}
		a, b := from("192.0.2.2"), from("192.0.2.2")
		a.talk(toBo + "250")
		b.talk(toBo + "250")
		a.data(strings.Repeat("x", 500)+"\r\n", "250")
		b.data("x\r\n", "450 4.7.28")
		from("192.0.2.2").talk(toBo + "450 4.7.28")
		<-time.After(time.Minute)
		from("192.0.2.1").talk(toBo + "250")
		from("192.0.2.2").talk(toBo + "250")
	})
}

func TestLimiterIsBounded(t *testing.T) {
	l := limiter{Rates: Rates{Unknown: 1}, clients: map[string]usage{}}
	hostile := origin{network: "hostile"}
	for range 5 {
		l.countUnknown(hostile, testTime)
	}
	for i := range 2 * maxClients {
		l.countUnknown(origin{network: strconv.Itoa(i)}, testTime)
	}
	if _, err := l.checkRates(hostile, testTime); err == nil || len(l.clients) > maxClients {
		t.Errorf("%d clients; the hostile one gets %v", len(l.clients), err)
	}
}

func TestMailLog(t *testing.T) {
	var out strings.Builder
	log := maillog.New(&out, maillog.Pseudonymous, nil)
	_, addr := start(t, &world{}, Submission, func(c *Config) {
		c.MailLog = log
		c.Deliverer = fullDisk{c.Deliverer, 1}
	})
	c := greet(t, addr, Submission)
	c.begin("")
	c.talk("C: RCPT TO:<x@far.example>\nS: 550\nC: RCPT TO:<anna@here.example>\nS: 452 4.3.1")
	id := strings.Fields(c.data("Subject: secret\r\n", "250 2.0.0 stored as"))[4]
	c.begin("")
	c.data("bare\nLF\r\n", "550")
	log.Flush()
	anna, bo := log.Pseudonym("anna@here.example"), log.Pseudonym("bo@here.example")
	for _, want := range []string{
		`msg="mail accepted" remote=127.0.0.1 service=submission id=` + id + " user=" + anna + " from=" + anna + " size=",
		`msg="mail delivered" id=` + id + " to=" + bo + " account=0000000000000002\n",
		" to=" + log.Pseudonym("x@far.example") + ` reply="550 5.7.1 `,
		" to=" + anna + ` reply="452 4.3.1 `,
		" to=" + bo + ` reply="550 5.6.0 `,
	} {
		if strings.Count(out.String(), want) != 1 {
			t.Errorf("want once: %s\n%s", want, &out)
		}
	}
	if strings.Contains(out.String(), "@") || strings.Contains(out.String(), "secret") {
		t.Errorf("the log reveals an address or a subject:\n%s", &out)
	}
}
