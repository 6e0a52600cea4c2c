package report

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// FindSender returns the postmaster address in the domain of the default postmaster. Reports
// and alerts come from it.
func FindSender(ctx context.Context, r *lookup.Reader) (string, error) {
	t, err := r.Postmaster()
	if errors.Is(err, mailstore.ErrNoAddress) {
		return "", errors.New("reports need a default postmaster; choose one with altmail domain postmaster")
	}
	if err != nil {
		return "", err
	}
	a, err := r.Open(ctx, t.Account)
	if err != nil {
		return "", err
	}
	return "postmaster@" + address.FindDomain(a.Address()), nil
}

// Outbox signs reports and puts them into the outbound queue. All fields are required.
type Outbox struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Keys   *sign.Keys
	Queue  *queue.Runner
}

// SendReport queues a report under the default postmaster's account. The null envelope
// sender spares the postmaster the bounces.
func (o Outbox) SendReport(ctx context.Context, op cluster.OpID, from, to string, raw []byte) error {
	t, err := o.Lookup.Postmaster()
	if err != nil {
		return err
	}
	domain := address.FindDomain(from)
	fields, err := o.Keys.Sign(domain, raw)
	if err != nil {
		return err
	}
	if fields == nil { // recipients ignore an unsigned report (RFC 8460 section 3)
		return fmt.Errorf("reports need a DKIM key for %s; see altmail domain dkim rotate", domain)
	}
	m, err := ingest.Message(slices.Concat(fields, raw))
	if err != nil {
		return err
	}
	e := mailstore.Envelope{
		Report:      true,
		TLSOptional: sign.Inspect(raw).TLSOptional,
		To:          []mailstore.Addressee{{Address: to}},
	}
	_, _, err = o.Commit.Send(ctx, op, &m, o.Queue.Outgoing(t.Account, e), nil)
	return err
}
