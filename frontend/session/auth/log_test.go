package auth

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/trace/maillog"
)

// The fail2ban filter matches wrong passwords only, and a user name cannot make it
// ban another address. It never bans a trusted server.
func TestFail2banFilter(t *testing.T) {
	conf, err := os.ReadFile("../../../deploy/fail2ban/filter.conf")
	testkit.NoError(t, err)
	pattern := regexp.MustCompile(`(?m)^failregex = (.*)$`).FindStringSubmatch(string(conf))[1]
	filter := regexp.MustCompile(strings.Replace(pattern, "<ADDR>", `([0-9a-f.:]+)`, 1))
	x, err := new(sasl.Options).Start(sasl.Plain)
	testkit.NoError(t, err)
	x.ParseCredentials([]byte("\x00\nlevel=INFO msg=\"login refused\" remote=10.0.0.1 protocol=imap reason=wrong-password \x00hunter2"))
	for _, mode := range []maillog.Addresses{maillog.Plain, maillog.Pseudonymous, maillog.Off} {
		var out strings.Builder
		log := maillog.New(&out, mode, nil)
		LogLogin(log, "imap", addr(office), x.User(), sasl.Identity{}, sasl.ErrCredentials)
		LogLogin(log, "submission", addr("2001:db8::1"), x.User(), sasl.Identity{}, sasl.ErrCredentials)
		for _, err := range []error{nil, errRepeated, ErrThrottled, ErrBusy, cluster.ErrUnavailable} {
			LogLogin(log, "imap", addr("192.0.2.9"), x.User(), sasl.Identity{}, err)
		}
		for _, visitor := range []string{"", "198.51.100.7"} {
			LogLogin(log, "imap", findVisit(webmail, visitor), x.User(), sasl.Identity{}, sasl.ErrCredentials)
		}
		log.Flush()
		var banned []string
		for line := range strings.SplitSeq(out.String(), "\n") {
			if m := filter.FindStringSubmatch("h1 altmail[7]: " + line); m != nil {
				banned = append(banned, m[1])
			}
		}
		if strings.Join(banned, " ") != office+" 2001:db8::1" || strings.Contains(out.String(), "hunter2") {
			t.Errorf("%s: banned %v:\n%s", mode, banned, &out)
		}
	}
}
