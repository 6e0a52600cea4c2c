package server

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/mailstore"
)

// currentConfig returns the configuration in effect. The caller must not modify it.
func (n *Node) currentConfig() *config.Config { return n.settings.Current() }

// loadSettings merges the cluster's settings into the configuration, and makes the stores follow
// them. The stores were opened with the file alone, because they hold those settings.
func (n *Node) loadSettings() {
	m := n.settings
	m.Lookup, m.Commit, m.Reports, m.Log = n.lookup, n.commit, n.members.Reports, n.log
	m.Members, m.IsUnknown = n.members.Store.Nodes, n.isUnknown
	m.ListContactNotes = n.listContactNotes
	if err := m.Load(); err != nil {
		// A damaged directory is replaced once the node runs, and then read again.
		n.log.Error("could not read the cluster's settings; starting with the file alone", "err", err)
	}
	m.Follow(func(cfg *config.Config) error {
		n.node.SetRetention(groupTuning(cfg))
		n.bodies.SetDeadlines(bodyDeadlines(cfg))
		return nil
	})
	n.onDirectory, n.warnings = append(n.onDirectory, m.Kick), append(n.warnings, m.ListWarnings)
}

// followSettings applies changes of the cluster's settings, and of the file at SIGHUP.
func (n *Node) followSettings() {
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	n.bg.Go(func() {
		defer signal.Stop(hup)
		n.settings.Run(n.ctx, hup)
	})
}

func (n *Node) eraseWithin() time.Duration { return time.Duration(n.currentConfig().Store.EraseWithin) }

func (n *Node) describeProvider() domain.Provider {
	p := n.currentConfig().Provider
	return domain.Provider{Domain: p.Domain, MailHost: p.Host(), MTASTS: p.MTASTS, FormerHosts: p.FormerHosts}
}

// isUnknown reports whether an address is in a domain of the cluster and certainly does not exist.
func (n *Node) isUnknown(ctx context.Context, address string) bool {
	local, domain, _ := strings.Cut(address, "@")
	ours, err := n.lookup.LocalDomain(strings.ToLower(domain))
	if ours && err == nil {
		_, err = smtp.NewDirectory(n.lookup, n.cfg.Host(), n.lookup.HasDomain).Route(ctx, local, domain, 0)
	}
	return errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, mailstore.ErrBadName)
}
