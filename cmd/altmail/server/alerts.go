package server

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// outageFile, in the data directory, holds a sealed alert.Outage until the majority is back.
const outageFile = "outage"

// newAlertMailers returns the two mailers that send the changes of a server's cluster status to the
// contact. They share no memory, so that the standby works while the first one hangs.
func (n *Node) newAlertMailers(s *admin.Server) (first, standby *alert.Mailer) {
	outage, err := n.loadOutage()
	if err != nil {
		n.log.Warn("could not read the note of an outage; it may be mailed again", "err", err)
	}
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
		Queue:        n.queueAlert,
		SendDirectly: n.sendAlert,
	}
	standby = alert.New(c)
	c.Outage = outage
	c.SaveOutage = n.saveOutage
	return alert.New(c), standby
}

// needsStandby reports whether this node should mail the status, and its job for that does not work.
func (n *Node) needsStandby() bool {
	return n.leadsDirectory() && slices.ContainsFunc(n.jobs.ListConditions(), alert.IsOwnFailure)
}

// loadOutage returns the saved outage, or nil if there is none.
func (n *Node) loadOutage() (*alert.Outage, error) {
	sealed, err := os.ReadFile(filepath.Join(n.cfg.DataDir, outageFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	plain, err := n.ring.OpenRoot(keyring.KindRecord, []byte(outageFile), sealed)
	if err != nil {
		return nil, fmt.Errorf("unseal the outage: %w", err)
	}
	var o *alert.Outage
	if err := json.Unmarshal(plain, &o); err != nil {
		return nil, fmt.Errorf("decode the outage: %w", err)
	}
	return o, nil
}

// saveOutage saves an outage, or with nil removes it. It does not sync: a lost note only repeats a
// mail.
func (n *Node) saveOutage(o *alert.Outage) error {
	path := filepath.Join(n.cfg.DataDir, outageFile)
	if o == nil {
		err := os.Remove(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	plain, err := json.Marshal(o)
	if err != nil {
		return fmt.Errorf("encode the outage: %w", err)
	}
	sealed, err := n.ring.SealRoot(keyring.KindRecord, []byte(outageFile), plain)
	if err != nil {
		return fmt.Errorf("seal the outage: %w", err)
	}
	return os.WriteFile(path, sealed, 0o600)
}

// signAlert returns a mail from the provider's domain, or else from the fallback.
func (n *Node) signAlert(fallback, to string, m *alert.Mail) ([]byte, error) {
	domain := cmp.Or(n.currentConfig().Provider.Domain, fallback)
	raw := m.Format(domain, to)
	fields, err := n.sender.keys.Sign(domain, raw)
	return slices.Concat(fields, raw), err
}

// contact says where the mail for provider.contact goes.
type contact struct {
	address string
	// account is 0 for a group, and for an address at another provider.
	account mailstore.AccountID
	// outside has the addresses that can be reached without a majority: the address itself, or
	// those that its account forwards to.
	outside []string
}

// findContact resolves an address from this node's state. The postmaster stands in for an account
// that is suspended or closed or was never made, because nobody could read the mail there. A
// restriction never blocks its own notice (H28).
func (n *Node) findContact(ctx context.Context, address string) (contact, error) {
	local, err := n.lookup.IsDeliveredHere(address)
	if err != nil {
		return contact{}, err
	}
	if !local {
		return contact{address: address, outside: []string{address}}, nil
	}
	t, forwards, err := n.lookup.FindForwards(ctx, address)
	if found, isGroup := errors.AsType[*lookup.GroupError](err); isGroup {
		return n.findGroupContact(ctx, found.Group)
	}
	unknown := meansUnknown(err)
	if err != nil && !unknown {
		return contact{}, err
	}
	if unknown || t.Status != lookup.Active {
		address, err = report.FindSender(ctx, n.lookup)
		if err != nil {
			return contact{}, err
		}
		t, forwards, err = n.lookup.FindForwards(ctx, address)
		if found, isGroup := errors.AsType[*lookup.GroupError](err); isGroup {
			return n.findGroupContact(ctx, found.Group)
		}
		if err != nil {
			return contact{}, err
		}
	}
	return contact{address: address, account: t.Account, outside: forwards}, nil
}

// findGroupContact is findContact for a group address. If no member takes an alert, the postmaster
// gets the bounce.
func (n *Node) findGroupContact(ctx context.Context, g lookup.GroupAddress) (contact, error) {
	members, err := n.lookup.ListMembers(g)
	if err != nil {
		return contact{}, err
	}
	c := contact{address: g.Address}
	for _, m := range members {
		_, forwards, err := n.lookup.FindForwards(ctx, m.Address)
		if err != nil && !meansUnknown(err) {
			return contact{}, err
		}
		c.outside = append(c.outside, forwards...)
	}
	slices.Sort(c.outside)
	c.outside = slices.Compact(c.outside)
	return c, nil
}

// listContactNotes returns a note if a contact would get no alert during a lost majority.
func (n *Node) listContactNotes(ctx context.Context, address string) []condition.Condition {
	if address == "" {
		return nil
	}
	c, err := n.findContact(ctx, address)
	if err != nil {
		return []condition.Condition{contactUnresolved.New("",
			"provider.contact %s may get no alerts: %v; altmail config set provider.contact changes it", address, err)}
	}
	if len(c.outside) > 0 {
		return nil
	}
	return []condition.Condition{contactLocal.New("",
		"provider.contact %s is on this cluster, so it hears of a lost majority only afterwards; "+
			"choose an address at another provider, or forward its mail to one with altmail address forward", address)}
}

// isRestricted reports whether the contact's account would defer a mail or not forward it, as
// it does when it is full or unpaid.
func (n *Node) isRestricted(ctx context.Context, c contact, size int) (bool, error) {
	if c.account == 0 {
		return false, nil
	}
	a, err := n.lookup.Open(ctx, c.account)
	if err != nil {
		return false, err
	}
	step, err := a.ReadStep()
	if err != nil {
		return false, err
	}
	local, domain, _ := address.Split(c.address)
	// The queue adds a few header fields.
	_, err = smtp.NewDirectory(n.lookup, n.cfg.Host(), smtp.DirectoryHooks{}).Route(ctx, local, domain, int64(size)+4096)
	if errors.Is(err, cluster.ErrUnavailable) {
		return false, err
	}
	return err != nil || step >= lookup.StepReadOnly, nil
}

// queueAlert queues a mail outside the sending limits. If the contact's server refuses it, the
// postmaster gets the bounce. For a restricted account it is stored and forwarded at once, because
// a restriction never blocks its own notice (H28).
func (n *Node) queueAlert(ctx context.Context, to string, mail *alert.Mail) error {
	from, err := report.FindSender(ctx, n.lookup)
	if err != nil {
		return err
	}
	postmaster, err := n.lookup.Postmaster()
	if err != nil {
		return err
	}
	c, err := n.findContact(ctx, to)
	if err != nil {
		return err
	}

	raw, err := n.signAlert(address.FindDomain(from), c.address, mail)
	if err != nil {
		return err
	}
	m, err := ingest.Message(raw)
	if err != nil {
		return err
	}

	restricted, err := n.isRestricted(ctx, c, len(raw))
	if err != nil {
		return err
	}
	queued := []string{c.address}
	var stored []commit.Recipient
	if restricted {
		queued = c.outside
		stored = []commit.Recipient{{Account: c.account, Prefix: []byte("Return-Path: <>\r\n")}}
	}
	out := n.buildAlertOutgoing(postmaster.Account, from, queued, raw)
	_, failures, err := n.commit.Send(ctx, mail.Op(), &m, out, stored)
	if err != nil {
		return err
	}
	return errors.Join(failures...)
}

// buildAlertOutgoing returns the part of an alert that goes through the queue of the account sender,
// or nil if there are no recipients for it.
func (n *Node) buildAlertOutgoing(sender mailstore.AccountID, from string, to []string, raw []byte) *commit.Outgoing {
	if len(to) == 0 {
		return nil
	}
	e := mailstore.Envelope{From: from, Report: true, EightBit: sign.Inspect(raw).EightBit}
	for _, address := range to {
		e.To = append(e.To, mailstore.Addressee{Address: address})
	}
	return n.sender.runner.Outgoing(sender, e)
}

// sendAlert sends a mail without the queue. It succeeds if one of the contact's outside addresses
// takes the mail.
func (n *Node) sendAlert(ctx context.Context, to string, mail *alert.Mail) error {
	c, err := n.findContact(ctx, to)
	if err != nil {
		return err
	}
	if len(c.outside) == 0 {
		return errors.New("the contact is an address of this cluster, which cannot store mail now, and has no forwarding")
	}
	var failures []error
	for _, address := range c.outside {
		err := n.sendAlertTo(ctx, address, mail)
		if err != nil {
			failures = append(failures, err)
		}
	}
	if len(failures) == len(c.outside) {
		return errors.Join(failures...)
	}
	if len(failures) > 0 {
		n.log.Warn("an alert reached only some forwarding addresses of provider.contact", "err", errors.Join(failures...))
	}
	return nil
}

// sendAlertTo delivers a mail to one outside address, in one attempt.
func (n *Node) sendAlertTo(ctx context.Context, to string, mail *alert.Mail) error {
	raw, err := n.signAlert(strings.ToLower(n.cfg.Host()), to, mail)
	if err != nil {
		return err
	}
	client := n.sender.client.Load()
	destination, failure := client.Resolve(ctx, address.FindDomain(to))
	if failure != nil {
		return fmt.Errorf("direct delivery failed: %s %s", failure.Code, failure.Reply)
	}
	outcome := client.Send(ctx, destination, &smtpclient.Message{
		To:            []smtpclient.Recipient{{Address: to}},
		Size:          int64(len(raw)),
		EightBit:      sign.Inspect(raw).EightBit,
		Attempt:       1,
		Open:          func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(raw)), nil },
		RequestPermit: func(context.Context) error { return nil },
	})
	result := outcome.Results[0]
	if result.Status != smtpclient.Delivered {
		return fmt.Errorf("direct delivery failed: %s %s", result.Code, result.Reply)
	}
	return nil
}
