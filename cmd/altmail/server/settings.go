package server

import (
	"os"
	"os/signal"
	"syscall"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/message/brand"
)

// currentConfig returns the configuration in effect. The caller must not modify it.
func (n *Node) currentConfig() *config.Config { return n.settings.Current() }

// connectSettings completes the manager of the settings, and makes the stores follow them. The
// stores are opened with the file alone, because they hold the cluster's settings.
func (n *Node) connectSettings() error {
	m := n.settings
	m.Lookup = n.lookup
	m.Commit = n.commit
	m.Audit = n.audit
	m.Members = n.members
	m.Directory = n.newSMTPDirectory()
	m.Log = n.log
	m.Follow(func(cfg *config.Config) error {
		n.node.SetRetention(groupTuning(cfg))
		n.bodies.SetDeadlines(bodyDeadlines(cfg))
		return nil
	})
	return nil
}

// loadSettings merges the cluster's settings into the configuration, and applies it to all parts.
func (n *Node) loadSettings() error {
	if err := n.settings.Load(); err != nil {
		// A damaged directory is replaced once the node runs, and then read again.
		n.log.Error("could not read the cluster's settings; starting with the file alone", "err", err)
	}
	// Other settings that fail become warnings, but no node runs without an SMTP client.
	return n.sender.clientErr
}

// followHangups has the node's file and its certificate read again at each SIGHUP.
func (n *Node) followHangups() {
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	n.bg.Go(func() {
		defer signal.Stop(hup)
		for {
			select {
			case <-n.ctx.Done():
				return
			case <-hup:
				n.settings.RequestReload()
				n.reloadCert.Send()
			}
		}
	})
}

func (n *Node) eraseWithin() time.Duration { return time.Duration(n.currentConfig().Store.EraseWithin) }

func (n *Node) describeProvider() domain.Provider {
	p := n.currentConfig().Provider
	return domain.Provider{
		Domain:      p.Domain,
		MailHost:    p.Host(),
		MTASTS:      p.MTASTS,
		FormerHosts: p.FormerHosts,
		ExtraHosts:  p.ExtraHosts,
	}
}

func (n *Node) describeBrand() brand.Provider { return n.provision.Settings.DescribeBrand() }
