package server

import (
	"context"
	"slices"

	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/alert"
)

// newAlertMailers returns the two mailers that send the changes of a server's cluster status to the
// contact. They share no memory, so that the standby works while the first one hangs.
func (n *Node) newAlertMailers(s *admin.Server) (first, standby *alert.Mailer) {
	c := alert.Config{
		Lookup:  n.lookup,
		Commit:  n.commit,
		Groups:  n.node,
		Contact: func() string { return n.currentConfig().Provider.Contact },
		Status: func(ctx context.Context) (alert.Status, error) {
			r, err := s.ClusterStatus(ctx, nil)
			if err != nil {
				return alert.Status{}, err
			}
			return alert.NewStatus(r), nil
		},
		Queue:        n.courier.QueueMail,
		SendDirectly: n.courier.SendDirectly,
		Log:          n.log,
	}
	standby = alert.New(c)
	c.Outages = &alert.OutageStore{Dir: n.cfg.DataDir, Ring: n.ring}
	return alert.New(c), standby
}

// needsStandby reports whether this node should mail the status, and its job for that does not work.
func (n *Node) needsStandby() bool {
	return n.leadsDirectory() && slices.ContainsFunc(n.jobs.ListConditions(), alert.IsOwnFailure)
}
