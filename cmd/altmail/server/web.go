package server

import (
	"slices"
	"strings"

	"altmail.se/altmail/frontend/web"
)

// addWebListeners creates the web server and adds its rows to n.listeners.
func (n *Node) addWebListeners() {
	isSocket := func(addr string) bool { return strings.HasPrefix(addr, "unix:") }
	n.web = web.New(web.Config{
		Settings:    n.readWebSettings,
		BehindProxy: n.cfg.Web.BehindProxy,
		ProxySocket: slices.ContainsFunc(n.cfg.Web.Plain, isSocket),
		Brand:       n.describeBrand,
		Host:        n.cfg.Host(),
		TLS:         n.cert.TLSConfig(),
		Challenges:  n.acme,
		Log:         n.log,
		Ports: web.Ports{
			IMAPS:       n.cfg.ChoosePublicPort(n.cfg.IMAPS, 993),
			IMAP:        n.cfg.ChoosePublicPort(n.cfg.IMAP, 143),
			ManageSieve: n.cfg.ChoosePublicPort(n.cfg.ManageSieve, 4190),
			POP3S:       n.cfg.ChoosePublicPort(n.cfg.POP3S, 995),
			POP3:        n.cfg.ChoosePublicPort(n.cfg.POP3, 110),
			Submissions: n.cfg.ChoosePublicPort(n.cfg.Submissions, 465),
			Submission:  n.cfg.ChoosePublicPort(n.cfg.Submission, 587),
		},
	})
	n.listeners = append(n.listeners,
		listener{name: "web", addrs: n.cfg.Web.Listen, serve: n.web.ServeTLS, shutdown: n.web.Shutdown},
		listener{name: "web.plain", addrs: n.cfg.Web.Plain, serve: n.web.ServePlain},
	)
}

func (n *Node) readWebSettings() web.Settings {
	c := n.currentConfig()
	return web.Settings{Provider: n.describeProvider(), HasUserPage: c.Provider.UserPage, HasSignUp: c.Accounts.SignUp}
}
