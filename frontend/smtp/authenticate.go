package smtp

import (
	"bytes"
	"errors"
	"net"
	"regexp"
	"slices"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/mailauth"
)

var (
	errAuthor  = newReply(550, 5, 7, 1, "message must have exactly one From field, with addresses of one domain")
	errDNSBusy = newReply(451, 4, 4, 3, "too many DNS queries are waiting for an answer, try again later")
)

// checkAuthentication sets tx.auth for a message from another server. It must precede every
// change to the header, because a signature may cover the fields that are removed.
func (s *session) checkAuthentication(tx *transaction, raw []byte) *gosmtp.SMTPError {
	cfg := tx.cfg
	client, ok := s.link.remote.(*net.TCPAddr)
	if cfg.Policy == nil || cfg.Role != MX || !ok {
		return nil
	}
	e := mailauth.Envelope{
		Client:       client.AddrPort().Addr(),
		Helo:         s.conn.Hostname(),
		From:         tx.from,
		ReceivedBody: tx.receivedBody,
	}
	tx.auth = cfg.Policy.Check(s.srv.ctx, e, raw)
	if tx.auth.BadFrom {
		return errAuthor
	}
	if !tx.auth.Ran() && !tx.auth.Deferred && cfg.Policy.IsUnconfirmed() {
		s.checkUnconfirmed(tx, e, raw)
	}
	if tx.auth.Deferred || (tx.unconfirmed != nil && tx.unconfirmed.Deferred) {
		return errDNSBusy
	}
	return nil
}

// keepIfSigned keeps a removed field for forwarded copies if a signature needs it.
func (tx *transaction) keepIfSigned(name string, field []byte) {
	if tx.auth.IsSigned(name) && len(tx.removed)+len(field) <= maxPrefix && bytes.HasSuffix(field, []byte("\n")) {
		tx.removed = append(tx.removed, field...)
	}
}

// maxSample is the largest message that is checked in the background, in bytes.
const maxSample = 256 << 10

// checkUnconfirmed checks mail from a client that is trusted only by default, and so may be a
// proxy for strangers. A forgery is stored as before, but not sent on. Of mail that stays here,
// samples are checked in the background, so that the operator gets a warning.
func (s *session) checkUnconfirmed(tx *transaction, e mailauth.Envelope, raw []byte) {
	srv := s.srv
	if slices.ContainsFunc(tx.to, func(r rcpt) bool { return r.maySendOn() }) {
		tx.unconfirmed = new(tx.cfg.Policy.CheckUnconfirmed(srv.ctx, e, raw))
		tx.impostor = tx.unconfirmed.IsDisowned()
	} else if len(raw) <= maxSample && e.ReceivedBody == nil && srv.samples.Allow() {
		raw = slices.Clone(raw)
		checkSample := func() { tx.cfg.Policy.CheckUnconfirmed(srv.ctx, e, raw) }
		srv.wg.Go(func() { boundary.Contain(boundary.SMTP, checkSample) })
	}
}

var redirectCommand = regexp.MustCompile(`(?i)redirect|include`)

// maySendOn returns false if the recipient neither forwards nor has a script that can redirect.
func (r *rcpt) maySendOn() bool {
	if r.owner == nil {
		return r.relay != nil
	}
	_, script, _, err := r.owner.ActiveScript()
	return len(r.forwards) > 0 || err != nil || redirectCommand.Match(script)
}

// authResultsField returns the Authentication-Results field of a message, or "". unproven is a
// local domain that the From field names without proof.
func (s *session) authResultsField(tx *transaction, unproven string) string {
	field := "Authentication-Results: " + unproven
	switch {
	case tx.auth.Ran():
		field = tx.auth.Field(tx.cfg.ServiceName)
	case unproven == "":
		return ""
	}
	if unproven != "" {
		field += "; auth=none\r\n\t(local From address on mail from outside) header.from=" + unproven
	}
	return field + "\r\n"
}

// recordForDMARC passes the fate of a checked message to the DMARC reports. A deferred message
// counts when it returns.
func (s *session) recordForDMARC(tx *transaction, errs []error, refusal error) {
	observe := tx.cfg.Observe
	if observe == nil || !tx.auth.WantsReport() {
		return
	}
	answer, refused := errors.AsType[*gosmtp.SMTPError](refusal)
	switch {
	case refused && answer.Code/100 == 5:
		observe(&tx.auth, mailauth.Reject)
	case !slices.Contains(errs, nil):
	case tx.quarantined:
		observe(&tx.auth, mailauth.Quarantine)
	default:
		observe(&tx.auth, mailauth.Deliver)
	}
}
