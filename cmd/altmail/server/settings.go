package server

import (
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/provision"
)

// currentConfig returns the configuration in effect. The caller must not modify it.
func (n *Node) currentConfig() *config.Config { return n.cfg }

func (n *Node) describeProvider() provision.Provider {
	p := n.currentConfig().Provider
	return provision.Provider{Domain: p.Domain, MailHost: p.Host(), MTASTS: p.MTASTS}
}
