package alert

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Courier gets mail to provider.contact, also if its account is restricted or the cluster has no
// majority. All fields are required. It is safe for concurrent use.
type Courier struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Domains *domain.Service
	Keys    *sign.Keys
	Queue   *queue.Runner
	Host    string // this node's name
	Log     *slog.Logger
}

// signMail returns a mail from the provider's domain, or else from the fallback.
func (r *Courier) signMail(fallback, to string, m *Mail) ([]byte, error) {
	domain := cmp.Or(r.Domains.DescribeProvider().Domain, fallback)
	raw := m.Format(domain, to)
	fields, err := r.Keys.Sign(domain, raw)
	return slices.Concat(fields, raw), err
}

// QueueMail queues a mail outside the sending limits. If the contact's server refuses it, the
// postmaster gets the bounce. For a restricted account it is stored and forwarded at once, because
// a restriction never blocks its own notice (H28).
func (r *Courier) QueueMail(ctx context.Context, to string, mail *Mail) error {
	from, err := report.FindSender(ctx, r.Lookup)
	if err != nil {
		return err
	}
	postmaster, err := r.Lookup.Postmaster()
	if err != nil {
		return err
	}
	c, err := r.findContact(ctx, to)
	if err != nil {
		return err
	}

	raw, err := r.signMail(address.FindDomain(from), c.address, mail)
	if err != nil {
		return err
	}
	m, err := ingest.Message(raw)
	if err != nil {
		return err
	}

	restricted, err := r.isRestricted(ctx, c, len(raw))
	if err != nil {
		return err
	}
	queued := []string{c.address}
	var stored []commit.Recipient
	if restricted {
		queued = c.forwards
		stored = []commit.Recipient{{
			Account: c.account,
			Prefix:  []byte("Return-Path: <>\r\n"),
			Filter:  delivery.NoticeFilter{Notice: &m},
		}}
	}
	out := r.buildOutgoing(postmaster.Account, from, queued, raw)
	_, failures, err := r.Commit.Send(ctx, mail.Op(), &m, out, stored)
	if err != nil {
		return err
	}
	return errors.Join(failures...)
}

// buildOutgoing returns the part of an alert that goes through the queue of the account sender,
// or nil if there are no recipients for it.
func (r *Courier) buildOutgoing(sender mailstore.AccountID, from string, to []string, raw []byte) *commit.Outgoing {
	if len(to) == 0 {
		return nil
	}
	e := mailstore.Envelope{From: from, Report: true, EightBit: sign.Inspect(raw).EightBit}
	for _, address := range to {
		e.To = append(e.To, mailstore.Addressee{Address: address})
	}
	return r.Queue.Outgoing(sender, e)
}

// SendDirectly sends a mail without the queue. It succeeds if one of the contact's outside addresses
// takes the mail.
func (r *Courier) SendDirectly(ctx context.Context, to string, mail *Mail) error {
	c, err := r.findContact(ctx, to)
	if err != nil {
		return err
	}
	if len(c.outside) == 0 {
		return errors.New("the contact is an address of this cluster, which cannot store mail now, and has no forwarding")
	}
	var failures []error
	for _, address := range c.outside {
		err := r.sendTo(ctx, address, mail)
		if err != nil {
			failures = append(failures, err)
		}
	}
	if len(failures) == len(c.outside) {
		return errors.Join(failures...)
	}
	if len(failures) > 0 {
		r.Log.Warn("an alert reached only some forwarding addresses of provider.contact", "err", errors.Join(failures...))
	}
	return nil
}

// sendTo delivers a mail to one outside address, in one attempt.
func (r *Courier) sendTo(ctx context.Context, to string, mail *Mail) error {
	raw, err := r.signMail(strings.ToLower(r.Host), to, mail)
	if err != nil {
		return err
	}
	client := r.Queue.Client()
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
