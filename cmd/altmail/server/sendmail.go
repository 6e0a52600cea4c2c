package server

import (
	"context"
	"os"

	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/smtp/sendmail"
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
	n.openSpool(server, sendmail.FindSpool(path))
	n.serveHTTP(l, admin.NewHTTPServer(server, false))
}

// openSpool prepares the job that queues the mail that altmail sendmail has kept.
func (n *Node) openSpool(server *sendmail.Server, spool string) {
	p := &sendmail.Pickup{
		Server:      server,
		Spool:       spool,
		Ring:        n.ring,
		Log:         n.log,
		EraseWithin: n.eraseWithin,
	}
	n.spool.pickup = p
	if err := n.spool.open(); err != nil {
		n.log.Error("could not open the spool of altmail sendmail", "err", err)
	}
}

// localSpool is the node's side of the mail that altmail sendmail keeps while the node is down.
type localSpool struct {
	pickup *sendmail.Pickup // nil without the socket; it is set before the job starts
	isOpen bool
}

func (s *localSpool) exists() bool { return s.pickup != nil }

func (s *localSpool) open() error {
	if s.isOpen {
		return nil
	}
	err := s.pickup.Open()
	s.isOpen = err == nil
	return err
}

func (s *localSpool) queueMail(ctx context.Context) error {
	if err := s.open(); err != nil {
		return err
	}
	return s.pickup.EmptySpool(ctx)
}
