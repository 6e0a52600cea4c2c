package server

import "altmail.se/altmail/frontend/managesieve"

// manageSieve returns the ManageSieve listeners. Their connections are in the registry of
// the IMAP server, whose Shutdown ends them.
func (n *Node) manageSieve() (services []service) {
	n.sieve = managesieve.New(managesieve.Config{
		Conns: n.imap.Registry, Logins: n.imap.Logins, Commit: n.commit,
		TLS: n.cert.config(), AllowPlaintext: n.cfg.Limits.AllowPlaintext, Logger: n.log,
	})
	for _, a := range n.cfg.ManageSieve.Listen {
		services = append(services, service{"managesieve", a, n.sieve.Serve})
	}
	return services
}
