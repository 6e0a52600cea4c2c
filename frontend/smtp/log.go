package smtp

import (
	"errors"
	"fmt"
	"log/slog"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/frontend/trace/maillog"
)

// logRefused writes the mail log line for a negative reply. The id and the recipient
// may be empty. The text of the reply must not contain an address.
func (s *session) logRefused(id, from, to string, answer error) {
	log := s.srv.config().MailLog
	r := errLocal
	errors.As(answer, &r)
	var message, recipient slog.Attr
	if id != "" {
		message = slog.String("id", id)
	}
	if to != "" {
		recipient = log.Address("to", to)
	}
	service := s.srv.config().Role.String()
	log.Refusal("mail refused", service, s.link.remote, slog.String("service", service),
		message, s.logUser(), log.Address("from", from), recipient, slog.String("reply", replyText(r)))
}

func replyText(r *gosmtp.SMTPError) string {
	return fmt.Sprintf("%d %d.%d.%d %s", r.Code, r.EnhancedCode[0], r.EnhancedCode[1], r.EnhancedCode[2], r.Message)
}

func (s *session) logUser() slog.Attr {
	if s.user == nil {
		return slog.Attr{}
	}
	return s.srv.config().MailLog.Address("user", s.user.Address)
}

// logDelivery writes one line for a stored message and one for each recipient.
func (s *session) logDelivery(tx *transaction, id string, size int, stored bool, errs []error) {
	log := s.srv.config().MailLog
	if stored {
		var marked slog.Attr
		if tx.marked {
			marked = slog.String("marked", "unauthenticated-local-from")
		}
		log.Line("mail accepted", maillog.Remote(s.link.remote), slog.String("service", s.srv.config().Role.String()),
			slog.String("id", id), s.logUser(), log.Address("from", tx.from),
			slog.Int("size", size), tx.auth.Attr(), marked)
	}
	for i, err := range errs {
		r := &tx.to[i]
		_, rejected := err.(*delivery.Rejection)
		switch {
		case rejected:
			s.logRefused(id, tx.from, r.address, errRejected)
			s.traceRefusal(tx, id, r.address, err)
		case err != nil:
			s.logRefused(id, tx.from, r.address, deliverReply(err))
			s.traceRefusal(tx, id, r.address, deliverReply(err))
		case r.relay != nil:
			log.Line("mail relayed", slog.String("id", id), log.Address("to", r.address))
		case r.outside:
			log.Line("mail queued", slog.String("id", id), log.Address("to", r.address))
		default:
			log.Line("mail delivered", slog.String("id", id), log.Address("to", r.address),
				log.Account(r.Account), r.junkAttr())
		}
	}
}
