package smtp

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// A client waits five minutes for the reply to RCPT, and ten for that to a message (RFC 5321
	// section 4.5.3.2).
	verifyTimeout = 30 * time.Second
	relayTimeout  = 4 * time.Minute

	// maxRelayed is the number of recipients that every server takes at once (RFC 5321 section 4.5.3.1.8).
	maxRelayed = 100

	// relayField is added each time that a message is passed to a relay. A second time is no loop yet: a
	// user there may forward mail to a colleague, by way of the MX records.
	relayField     = "X-Altmail-Relayed"
	maxRelayPasses = 2
)

var (
	errMayBeAway    = newReply(450, 4, 4, 4, "the address is not on this server, and there is no route to the domain's other server")
	errRelayLater   = newReply(451, 4, 4, 1, "the server of a recipient takes no mail at present, try again later")
	errRelayRefuses = newReply(550, 5, 7, 1, "the server of a recipient refuses the message")
	errRelayForged  = newReply(550, 5, 7, 1, "mail with this From address must pass SPF or DKIM to reach the recipient's server")
)

// routeOutside sets r.outside if a recipient's mail goes to another server. Submitted mail goes there
// through the queue. Incoming mail only goes to the relay of a domain that is partly here.
func (s *session) routeOutside(ctx context.Context, tx *transaction, r *rcpt, local, domain string) (err error) {
	if tx.cfg.Role == Submission {
		r.outside, err = s.isRemote(ctx, tx, local, domain)
		return err
	}
	out := tx.cfg.Outbound
	if out == nil {
		return nil
	}
	clean := address.FindDomain(r.address)
	location, err := out.Lookup.LocateDomain(clean)
	if err != nil || location != lookup.Partly {
		return err
	}
	isHere, err := tx.isDeliveredHere(ctx, local+"@"+clean)
	if err != nil || isHere {
		return err
	}
	if s.conn == nil { // the queue has found no other way for a message for Inject
		return errMayBeAway
	}
	r.relay, err = out.Relays.FindRoute(clean)
	if err != nil {
		return err
	}
	if r.relay == nil {
		out.Relays.NoteMissingRoute(clean)
		return errMayBeAway
	}
	r.outside = true
	// The relay trusts this cluster, and may read such a local part as an address at a third server.
	if strings.ContainsAny(local, "%!@") {
		return errRelay
	}
	// A restore may have lost the address, and then the relay would refuse its mail for good.
	if err := s.verifyAtRelay(tx, r); err != nil {
		return cmp.Or(out.Lookup.CheckLoginsOpen(), err)
	}
	return nil
}

// deferIfElsewhere makes the refusal of an unknown or closed address temporary if its domain is
// elsewhere. This cluster may be the backup MX of a server that has the address.
func (tx *transaction) deferIfElsewhere(addr string, refused error) error {
	if tx.cfg.Role != MX || tx.cfg.Outbound == nil {
		return refused
	}
	if answer := routeReply(MX, refused); answer != errUnknown && answer != errClosed {
		return refused
	}
	settings, err := tx.cfg.Outbound.Lookup.ReadDomainSettings(address.FindDomain(addr))
	if err != nil {
		return err
	}
	if settings.Location == lookup.Elsewhere {
		return errMayBeAway
	}
	return refused
}

// verifyAtRelay returns nil if a recipient's relay accepts it, and otherwise the reply.
func (s *session) verifyAtRelay(tx *transaction, r *rcpt) error {
	hello := s.conn.Hostname()
	if tx.cfg.Role == MX && (strings.EqualFold(hello, tx.cfg.Hostname) || tx.cfg.isMemberHost(hello)) {
		return errRelay // the route leads back to this cluster
	}
	others := tx.listRelayed()
	if len(others) >= maxRelayed {
		return errTooMany
	}
	hasOtherRelay := len(others) > 0 && others[0].relay.Destination != r.relay.Destination
	if hasOtherRelay || (len(tx.to) > 0 && tx.to[0].probe) {
		return errProbeApart // one reply to the message could not serve both
	}
	ctx, cancel := context.WithTimeout(s.srv.ctx, verifyTimeout)
	defer cancel()
	return relayReply(tx.cfg.Outbound.Relays.Send(ctx, r.relay, smtpclient.Message{
		From:       tx.from,
		To:         []smtpclient.Recipient{{Address: r.address}},
		RequireTLS: tx.requireTLS,
		VerifyOnly: true,
	}))
}

func (tx *transaction) listRelayed() (relayed []*rcpt) {
	for i := range tx.to {
		if r := &tx.to[i]; r.relay != nil {
			relayed = append(relayed, r)
		}
	}
	return relayed
}

// relayMessage passes a message to the relay of those recipients that have one. Its error concerns
// all recipients.
func (s *session) relayMessage(tx *transaction, m *commit.Message) error {
	relayed := tx.listRelayed()
	if relayed == nil {
		return nil
	}
	if len(message.LookupAll(m.Raw, relayField)) >= maxRelayPasses {
		return errLoop
	}
	if err := tx.checkRelayedAuthor(); err != nil {
		return err
	}

	route := relayed[0].relay
	prefix := tx.appendVerdict([]byte(relayField+": "+route.Destination+"\r\n"), relayed[0])
	prefix = append(prefix, tx.removed...)
	out := smtpclient.Message{
		From:       tx.from,
		Size:       int64(len(prefix) + len(m.Raw)),
		EightBit:   !isASCII(m.Raw),
		UTF8:       tx.utf8 && hasUTF8LocalPart(m.Raw),
		RequireTLS: tx.requireTLS,
		Open: func() (io.ReadCloser, error) {
			return io.NopCloser(io.MultiReader(bytes.NewReader(prefix), bytes.NewReader(m.Raw))), nil
		},
	}
	for _, r := range relayed {
		out.To = append(out.To, smtpclient.Recipient(r.addressee()))
	}
	ctx, cancel := context.WithTimeout(s.srv.ctx, relayTimeout)
	defer cancel()
	return relayReply(tx.cfg.Outbound.Relays.Send(ctx, route, out))
}

// checkRelayedAuthor refuses a message whose unproven author would pass DMARC at the relay by this
// cluster's SPF record. Nobody may send as somebody else (P11). The envelope sender stays as it is, so a
// mailing list is not concerned.
func (tx *transaction) checkRelayedAuthor() error {
	if !tx.impostor || !tx.forward.Auth.Ran() { // a trusted client answers for its mail
		return nil
	}
	domain := address.FindDomain(tx.from)
	isOurs, err := tx.cfg.Outbound.Lookup.HasOrganization(address.FindOrganization(domain))
	if err != nil {
		return err
	}
	if isOurs || tx.from == "" {
		return errRelayForged
	}
	return nil
}

// relayReply returns the reply for a relay's result, or nil if the relay has accepted. It does not
// repeat the relay's text, which may name an address and would reach the mail log.
func relayReply(r smtpclient.Result) error {
	switch {
	case r.Status == smtpclient.Delivered:
		return nil
	case r.Status == smtpclient.Deferred:
		return errRelayLater
	case r.Cause == refusal.Size:
		return errTooBigFor
	case r.Stage == refusal.Rcpt && (r.Cause == refusal.UnknownRecipient || r.Cause == refusal.Other):
		return errUnknown
	}
	return errRelayRefuses
}
