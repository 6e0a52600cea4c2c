package pop3

import (
	"bytes"
	"errors"
	"slices"

	mime "altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/notice"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// lossText ends the header of a loss notice, and is its body.
const lossText = "Content-Type: text/plain; charset=utf-8\r\n" +
	"Content-Transfer-Encoding: 8bit\r\n" +
	"\r\n" +
	"This text is from your mail provider, not from the sender.\r\n" +
	"\r\n" +
	"The content of this message was lost on the server. Only its sender, date\r\n" +
	"and subject remain. Please ask the sender to send it again.\r\n"

// sendLossNotice sends a short text in place of a message whose body is recorded as lost. An error
// would never end, and mpop 1.4.18 fetches no later mail after one. A lost message must not keep a
// client from later mail (H28).
func (s *clientSession) sendLossNotice(w *dotWriter, c *lookup.Content) error {
	summary, err := mime.OpenSummary(c.Summary)
	if err != nil {
		return errors.Join(mailstore.ErrDamaged, err)
	}
	var header notice.Header
	for _, name := range []string{"Date", "From", "To", "Subject"} {
		// The summary lacks fields that are very long.
		fields, kept := summary.AppendFields(nil, []string{name})
		if kept {
			header.Fields += string(bytes.TrimSuffix(fields, []byte("\r\n")))
		}
	}
	raw := slices.Concat(c.Prefix, header.Format(), []byte(lossText))
	raw = append(raw, s.cfg.Logins.Brand.ReadProvider().FormatFooter()...)
	s.writeLine("+OK %d octets", len(raw))
	_, err = w.Write(raw)
	if err != nil && !errors.Is(err, errEnough) {
		return err
	}
	s.writeLine(".")
	return nil
}
