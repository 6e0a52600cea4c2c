package smtp

import (
	"errors"
	"net"
	"slices"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/frontend/mailauth"
)

var errAuthor = newReply(550, 5, 7, 1, "message must have exactly one From field, with addresses of one domain")

// checkAuthentication sets tx.auth for a message from another server. It must precede every
// change to the header, because a signature may cover the fields that are removed.
func (s *session) checkAuthentication(tx *transaction, raw []byte) *gosmtp.SMTPError {
	cfg := &s.srv.cfg
	client, ok := s.link.remote.(*net.TCPAddr)
	if cfg.Policy == nil || cfg.Role != MX || !ok {
		return nil
	}
	e := mailauth.Envelope{Client: client.AddrPort().Addr(), Helo: s.conn.Hostname(), From: tx.from}
	if tx.auth = cfg.Policy.Check(s.srv.ctx, e, raw); tx.auth.BadFrom {
		return errAuthor
	}
	return nil
}

// authResultsField returns the Authentication-Results field of a message, or "". unproven is a
// local domain that the From field names without proof.
func (s *session) authResultsField(tx *transaction, unproven string) string {
	field := "Authentication-Results: " + unproven
	switch {
	case tx.auth.Ran():
		field = tx.auth.Field(s.srv.cfg.ServiceName)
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
	observe := s.srv.cfg.Observe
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
