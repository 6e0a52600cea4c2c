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

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// outageFile, in the data directory, holds a sealed alert.Outage until the majority is back.
const outageFile = "outage"

// startAlerts mails the changes of a server's cluster status to the contact, and returns the server.
func (n *Node) startAlerts(s *admin.Server) *admin.Server {
	outage, err := n.loadOutage()
	if err != nil {
		n.log.Warn("could not read the note of an outage; it may be mailed again", "err", err)
	}
	m := alert.New(alert.Config{
		Lookup: n.lookup, Commit: n.commit, Leads: n.leadsDirectory, Log: n.log,
		Contact: func() string { return n.currentConfig().Provider.Contact },
		Status: func(ctx context.Context) (alert.Status, error) {
			r, err := s.ClusterStatus(ctx, nil)
			if err != nil {
				return alert.Status{}, err
			}
			return alert.NewStatus(r.Msg), nil
		},
		Queue: n.queueAlert, SendDirectly: n.sendAlert, Outage: outage, SaveOutage: n.saveOutage,
	})
	n.sender.running.Go(func() { m.Run(n.sender.ctx) })
	n.sender.running.Go(func() { n.beginBackupPeriod(n.sender.ctx) })
	return s
}

func (n *Node) loadOutage() (o *alert.Outage, err error) {
	b, err := os.ReadFile(filepath.Join(n.cfg.DataDir, outageFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		b, err = n.ring.OpenRoot(keyring.KindRecord, []byte(outageFile), b)
	}
	if err == nil {
		err = json.Unmarshal(b, &o)
	}
	return o, err
}

// saveOutage does not sync: a lost note only repeats a mail.
func (n *Node) saveOutage(o *alert.Outage) error {
	path := filepath.Join(n.cfg.DataDir, outageFile)
	if o == nil {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	b, err := json.Marshal(o)
	if err == nil {
		b, err = n.ring.SealRoot(keyring.KindRecord, []byte(outageFile), b)
	}
	if err != nil {
		return err
	}
	return os.WriteFile(path, b, 0o600)
}

// signAlert returns a mail from the provider's domain, or else from the fallback.
func (n *Node) signAlert(fallback, to string, m *alert.Mail) ([]byte, error) {
	domain := cmp.Or(n.currentConfig().Provider.Domain, fallback)
	raw := m.Format(domain, to)
	fields, err := n.sender.keys.Sign(domain, raw)
	return slices.Concat(fields, raw), err
}

// queueAlert queues a mail outside the sending limits. If the contact's server refuses it, the
// postmaster gets the bounce.
func (n *Node) queueAlert(ctx context.Context, to string, mail *alert.Mail) error {
	from, err := n.reportFrom()
	if err != nil {
		return err
	}
	t, err := n.lookup.Postmaster()
	if err != nil {
		return err
	}
	if n.isUnknown(ctx, to) { // its account was closed, or never made
		to = from
	}
	raw, err := n.signAlert(lookup.RecipientDomain(from), to, mail)
	if err != nil {
		return err
	}
	m, err := ingest.Message(raw)
	if err != nil {
		return err
	}
	e := mailstore.Envelope{From: from, Report: true, EightBit: sign.Inspect(raw).EightBit, To: []mailstore.Addressee{{Address: to}}}
	_, _, err = n.commit.Send(ctx, mail.Op(), &m, n.sender.runner.Outgoing(t.Account, e), nil)
	return err
}

// sendAlert sends a mail to an outside address without the queue.
func (n *Node) sendAlert(ctx context.Context, to string, mail *alert.Mail) error {
	domain := lookup.RecipientDomain(to)
	if local, err := n.lookup.LocalDomain(domain); err != nil || local {
		return errors.Join(err, errors.New("the contact is an address of this cluster, which cannot store mail now"))
	}
	raw, err := n.signAlert(strings.ToLower(n.cfg.Host()), to, mail)
	if err != nil {
		return err
	}
	destination, result := n.sender.client.Load().Resolve(ctx, domain)
	if result == nil {
		o := n.sender.client.Load().Send(ctx, destination, &smtpclient.Message{
			To: []smtpclient.Recipient{{Address: to}}, Size: int64(len(raw)), EightBit: sign.Inspect(raw).EightBit, Attempt: 1,
			Open:  func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(raw)), nil },
			Claim: func(context.Context) error { return nil },
		})
		if result = &o.Results[0]; result.Status == smtpclient.Delivered {
			return nil
		}
	}
	return fmt.Errorf("direct delivery failed: %s %s", result.Code, result.Reply)
}
