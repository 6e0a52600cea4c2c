package server

import (
	"os"

	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/sendmail"
)

// serveSendmail opens the socket of altmail sendmail, if the environment names one. The node
// serves mail without it, so a failure is only logged.
func (n *Node) serveSendmail() {
	path := os.Getenv(sendmail.SocketVariable)
	if path == "" {
		return
	}
	l, err := listenUnix(path)
	if err != nil {
		n.log.Error("could not open the socket of altmail sendmail", "err", err)
		return
	}
	server := &sendmail.Server{
		Lookup:    n.lookup,
		Commit:    n.commit,
		Runner:    n.sender.runner,
		Keys:      n.sender.keys,
		MailLog:   n.mailLog,
		User:      admin.CallerName,
		Directory: n.newSMTPDirectory(),
		Settings: func() sendmail.Settings {
			c := n.currentConfig()
			return sendmail.Settings{
				Host:       c.Host(),
				Domain:     c.Provider.Domain,
				Contact:    c.Provider.Contact,
				MaxMessage: int64(c.Limits.MessageSize),
			}
		},
	}
	n.startPickup(server, sendmail.FindSpool(path))
	n.serveHTTP(l, admin.NewHTTPServer(server, false))
}

// startPickup begins to queue the mail that altmail sendmail has kept.
func (n *Node) startPickup(server *sendmail.Server, spool string) {
	p := &sendmail.Pickup{
		Server:      server,
		Spool:       spool,
		Ring:        n.ring,
		Log:         n.log,
		EraseWithin: n.eraseWithin,
	}
	err := p.Open()
	if err != nil {
		n.log.Error("could not open the spool of altmail sendmail", "err", err)
		return
	}
	n.sender.runTask(p.Run)
}
