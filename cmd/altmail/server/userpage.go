package server

import (
	"cmp"
	"net"
	"net/http"
	"net/netip"

	"altmail.se/altmail/frontend/provision/access"
	"altmail.se/altmail/frontend/web/userpage"
	"altmail.se/altmail/mailstore"
)

// openUserPage creates the rules for logins and serves the page that uses them.
func (n *Node) openUserPage() (err error) {
	n.access = &access.Service{Service: n.provision, Auth: n.auth, Now: n.clusterTime, PageURL: n.findPageURL}
	n.provision.ExportAccess = n.access.DescribeAccess
	n.provision.Fair = n.imap.Fair
	n.commit.OnGrant = n.access.AnnounceGrants
	n.commit.OnMail = n.access.ReleaseNotice
	if n.recorder, err = n.access.NewRecorder(); err != nil {
		return err
	}
	n.logins.Record = n.recorder.RecordLogin
	page, err := userpage.New(userpage.Config{
		Access: n.access, Throttle: n.throttle, Counts: &n.logins, MailLog: n.mailLog, Log: n.log,
		Provider: func() string { return cmp.Or(n.currentConfig().Provider.Domain, "altmail") },
	})
	n.web.HandleSecure(userpage.Path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if n.currentConfig().Provider.UserPage {
			page.ServeHTTP(w, r)
		} else {
			http.NotFound(w, r)
		}
	}))
	return err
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
