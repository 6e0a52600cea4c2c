package server

import (
	"reflect"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/queue/report/dmarcrpt"
)

// senderCheckTimeout is how long the checks of a sender may wait for DNS. Unfinished checks count
// as temporary errors, and the message is accepted.
const senderCheckTimeout = 8 * time.Second

// authentication is the part of a node that checks the origin of incoming mail.
type authentication struct {
	checker atomic.Pointer[mailauth.Checker] // nil if it is switched off
	reports *dmarcrpt.Reporter
}

// createPolicy creates the checks of port 25, and replaces them when their settings change.
func (n *Node) createPolicy() error {
	wantsReports := func(cfg *config.Config) bool { return cfg.Inbound.Authenticate && cfg.Inbound.DMARCReports }
	n.policy.reports = dmarcrpt.New(n.reportConfig(wantsReports), n.sender.resolver)
	var last mailauth.Config
	n.settings.Follow(func(cfg *config.Config) error {
		in := cfg.Inbound
		trusted, err := in.TrustedPrefixes()
		if err != nil {
			return err
		}
		n.sources.SetTrusted(trusted)
		next := mailauth.Config{
			DNS:         n.sender.resolver,
			Timeout:     senderCheckTimeout,
			Trusted:     trusted,
			Unconfirmed: in.TrustedByDefault,
			Log:         n.log,
		}
		if !in.Authenticate {
			n.policy.checker.Store(nil)
		} else if n.policy.checker.Load() == nil || !reflect.DeepEqual(next, last) {
			n.policy.checker.Store(mailauth.New(next))
		}
		last = next
		return nil
	})
	return nil
}
