package server

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/netip"

	"altmail.se/altmail/frontend/web/userpage"
	"altmail.se/altmail/mailstore"
)

// createUserPage adds the user's page to the web server.
func (n *Node) createUserPage() error {
	page, err := userpage.New(userpage.Config{
		Access: n.access, Throttle: n.throttle, Counts: &n.loginCounts, MailLog: n.mailLog, Log: n.log,
		Provider: func() string { return cmp.Or(n.currentConfig().Provider.Domain, "altmail") },
	})
	if err != nil {
		return fmt.Errorf("create the user's page: %w", err)
	}
	n.web.HandleSecure(userpage.Path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !n.currentConfig().Provider.UserPage {
			http.NotFound(w, r)
			return
		}
		page.ServeHTTP(w, r)
	}))
	return nil
}

// findPageURL returns the address of the user's page, at the name of all nodes if there is one.
func (n *Node) findPageURL() (string, error) {
	p, web := n.currentConfig().Provider, n.cfg.Web
	switch {
	case !p.UserPage:
		return "", mailstore.NewError(mailstore.ErrNotPermitted, "the user's page is off; run altmail config set provider.user_page true")
	case len(web.Listen) == 0 && !web.BehindProxy:
		return "", mailstore.NewError(mailstore.ErrNotPermitted, "this node serves no HTTPS; under [web] in its file, set listen = [':443'] and restart it")
	}
	host := cmp.Or(p.Host(), n.cfg.Host())
	if !web.BehindProxy && len(n.cfg.Proxy.From) == 0 {
		addr, port, err := net.SplitHostPort(web.Listen[0])
		if err != nil {
			return "", err
		}
		ip, _ := netip.ParseAddr(addr)
		switch local := ip.IsLoopback() || addr == "localhost"; {
		case local && (p.Domain == "" || n.currentConfig().Outbound.LoopbackOnly):
			host = web.Listen[0]
		case !local && port != "443": // on loopback, another web server passes port 443 on
			host += ":" + port
		}
	}
	return "https://" + host + userpage.Path, nil
}
