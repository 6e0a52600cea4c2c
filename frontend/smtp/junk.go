package smtp

import (
	"context"
	"log/slog"
	"net"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore/commit"
)

// judgeJunk returns the reply that refuses or defers a message. If it returns nil, the local
// recipients for whom the message is junk have their Junk mailbox as target and forward
// nothing, and the queue holds it for the others.
func (s *session) judgeJunk(tx *transaction, m *commit.Message, id string) *gosmtp.SMTPError {
	cfg := tx.cfg
	if cfg.Junk == nil {
		return nil
	}
	in := junk.Message{
		ID:   id,
		Helo: s.conn.Hostname(),
		From: tx.from,
		Auth: &tx.auth,
		Raw:  m.Raw,
		To:   make([]junk.Recipient, len(tx.to)),
	}
	if s.user != nil {
		in.User = s.user.Address
	}
	if client, ok := s.link.remote.(*net.TCPAddr); ok {
		in.Client = client.AddrPort()
	}
	for i := range tx.to {
		r := &tx.to[i]
		in.To[i] = junk.Recipient{Address: r.address, Account: r.Account, Matched: r.Address, Returned: r.returned}
	}
	v, err := cfg.Junk.Judge(s.srv.ctx, &in)
	if err != nil {
		cfg.Log.Warn("smtp: could not judge a message", "id", id, "err", err)
		return errQuorum
	}
	if v.Action == junk.Junk {
		if err := s.quarantine(tx, id, v.Junk); err != nil {
			cfg.Log.Warn("smtp: could not judge a message", "id", id, "err", err)
			return errQuorum
		}
	}
	tx.filtered = v.Fields
	tx.vouched = v.Forwarder
	if v.Action < junk.Defer {
		return nil
	}
	cfg.MailLog.Line("mail judged", slog.String("id", id),
		slog.String("action", v.Action.String()), slog.String("junk", string(v.Reason)))
	answer := newReply(451, 4, 7, 1, v.Text)
	if v.Action != junk.Defer {
		s.recordSpam(tx, m, id)
		answer = newReply(550, 5, 7, 1, v.Text)
	}
	traced := *answer
	traced.Message = trace.HideSubject(v.Text, m.Raw)
	tx.verdict = replyText(&traced) + " (" + string(v.Reason) + ")"
	return answer
}

func (s *session) quarantine(tx *transaction, id string, reasons []junk.Reason) (err error) {
	cfg := tx.cfg
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	tx.quarantined = true
	for i := range tx.to {
		r := &tx.to[i]
		r.junk = reasons[i]
		if r.junk == "" || r.outside {
			continue
		}
		r.Mailbox, err = cfg.Junk.Mailbox(ctx, r.Account)
		if err != nil {
			return err
		}
		if len(r.forwards) > 0 {
			s.logNotForwarded(id, r.Account, "junk")
		}
	}
	return nil
}

// appendVerdict adds the fields of the junk checks to a recipient's prefix.
func (tx *transaction) appendVerdict(prefix []byte, r *rcpt) []byte {
	if r.junk != "" {
		prefix = append(prefix, junk.Field(r.junk)...)
	}
	return append(prefix, tx.filtered...)
}

// junkAttr returns the mail log attribute for a delivery as junk.
func (r *rcpt) junkAttr() slog.Attr {
	if r.junk == "" {
		return slog.Attr{}
	}
	return slog.String("junk", string(r.junk))
}
