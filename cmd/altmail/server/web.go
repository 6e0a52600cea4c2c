package server

import (
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/web"
)

// addWebListeners creates the web server and adds its rows to n.listeners.
func (n *Node) addWebListeners() {
	isSocket := func(addr string) bool { return strings.HasPrefix(addr, "unix:") }
	n.web = web.New(web.Config{
		HasUserPage: func() bool { return n.currentConfig().Provider.UserPage },
		HasSignUp:   func() bool { return n.currentConfig().Accounts.SignUp },
		BehindProxy: n.cfg.Web.BehindProxy,
		ProxySocket: slices.ContainsFunc(n.cfg.Web.Plain, isSocket),
		Provider:    n.describeProvider,
		Brand:       n.describeBrand,
		Host:        n.cfg.Host(),
		TLS:         n.cert.TLSConfig(),
		Challenges:  n.acme,
		Log:         n.log,
		Ports: web.Ports{
			IMAPS:       n.choosePublicPort(n.cfg.IMAPS, 993),
			IMAP:        n.choosePublicPort(n.cfg.IMAP, 143),
			ManageSieve: n.choosePublicPort(n.cfg.ManageSieve, 4190),
			POP3S:       n.choosePublicPort(n.cfg.POP3S, 995),
			POP3:        n.choosePublicPort(n.cfg.POP3, 110),
			Submissions: n.choosePublicPort(n.cfg.Submissions, 465),
			Submission:  n.choosePublicPort(n.cfg.Submission, 587),
		},
	})
	n.listeners = append(n.listeners,
		listener{name: "web", addrs: n.cfg.Web.Listen, serve: n.web.ServeTLS, shutdown: n.web.Shutdown},
		listener{name: "web.plain", addrs: n.cfg.Web.Plain, serve: n.web.ServePlain},
	)
}

// choosePublicPort returns the port that clients should use for a service: the standard one if it
// is served, else the first one, or 0 if the service is off.
func (n *Node) choosePublicPort(l config.Listen, standard int) int {
	// Behind a load balancer, a listener's own port says nothing about the public one.
	if len(l.Listen) > 0 && len(n.cfg.Proxy.From) > 0 {
		return standard
	}
	first := 0
	for _, addr := range l.Listen {
		port, err := strconv.Atoi(addr[strings.LastIndex(addr, ":")+1:])
		if err != nil || port == standard {
			return standard
		}
		if first == 0 {
			first = port
		}
	}
	return first
}
