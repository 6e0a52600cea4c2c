package dsn

import (
	"bytes"
	"cmp"
	"net/textproto"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/queue/refusal"
)

const dateForUsers = "Monday, 2 January 2006, 15:04 MST"

// refusals explains the causes of refusals.
var refusals = map[refusal.Cause]string{
	refusal.UnknownRecipient:  "The address does not exist or no longer receives mail. Check its spelling.",
	refusal.FullMailbox:       causes["2.2"],
	refusal.RateLimit:         "The receiving server limits how much mail it accepts from the sending server.",
	refusal.Blocklisted:       "The receiving server has blocked the sending server. Your message is not the reason. Show this notice to your mail provider.",
	refusal.Content:           "The receiving server refused the message as spam or as harmful.",
	refusal.Authentication:    causes["7.26"],
	refusal.Greylisting:       "The receiving server asked for another attempt later.",
	refusal.RecipientRate:     "The recipient is receiving too much mail at the moment.",
	refusal.TooManyRecipients: "The message has too many recipients for the receiving server.",
	refusal.Busy:              "The receiving server is busy.",
	refusal.Size:              causes["3.4"],
	refusal.Sender:            causes["1.7"],
	refusal.RelayDenied:       "The receiving server does not accept mail for the domain after the @ sign.",
	refusal.Encryption:        causes["7.5"],
	refusal.Policy:            causes["7"],
}

// causes explains status codes by subject and detail (RFC 3463, RFC 7372,
// RFC 7505, RFC 8689). An entry without a detail covers the rest of its
// subject.
var causes = map[string]string{
	"1.1":  "The address does not exist. Check its spelling.",
	"1.2":  "The domain after the @ sign does not exist or receives no mail. Check its spelling.",
	"1.3":  "The address is not valid. Check its spelling.",
	"1.6":  "The recipient no longer uses this address.",
	"1.7":  "The receiving server does not accept the sender's address.",
	"1.8":  "The receiving server does not accept the sender's domain.",
	"1.10": "The domain after the @ sign receives no mail. Check its spelling.",
	"2.1":  "The recipient's mailbox is disabled.",
	"2.2":  "The recipient's mailbox is full.",
	"2.3":  "The message is too large for the recipient. Try smaller attachments.",
	"3.4":  "The message is too large for the receiving server. Try smaller attachments.",
	"3":    "The receiving server has a technical problem.",
	"4.3":  "The recipient's mail server could not be looked up.",
	"4.4":  "No mail server was found for the domain after the @ sign. Check its spelling.",
	"4.6":  "The message was forwarded in a loop.",
	"4.7":  "The receiving server did not accept the message in time.",
	"4":    "The receiving server could not be reached.",
	"6.7":  "The receiving server does not support international characters in addresses.",
	"6":    "The receiving server cannot process the content of the message.",
	"7.5":  "No secure connection to the receiving server could be established.",
	"7.10": "No secure connection to the receiving server could be established.",
	"7.25": "The receiving server does not trust the sending server. Show this notice to your mail provider.",
	"7.26": "The receiving server could not verify the sender's domain. Show this notice to your mail provider.",
	"7.30": "The message requires encryption at every step, and the receiving server cannot guarantee it.",
	"7":    "A security or spam rule stopped the message.",
}

func (r *Report) hasAction(a Action) bool {
	return slices.ContainsFunc(r.Recipients, func(to Recipient) bool { return to.Action == a })
}

func (r *Report) subject() string {
	noun := "Your message"
	if r.Forwarded {
		noun = "A forwarded message"
	}
	switch {
	case r.hasAction(Failed):
		return noun + " could not be delivered"
	case r.hasAction(Delayed):
		return noun + " is delayed"
	case r.hasAction(Delivered):
		return noun + " was delivered"
	}
	return noun + " was passed on"
}

// explain returns the part for the user. subject is the Subject field of the
// original message.
func (r *Report) explain(subject string) []byte {
	var b bytes.Buffer
	paragraph := func(indent, text string) {
		if b.Len() > 0 {
			b.WriteString("\r\n")
		}
		wrapText(&b, indent, indent, text)
	}
	noun := "Your message"
	if r.Forwarded {
		paragraph("", "Mail for "+sanitizeLine(r.To)+" is forwarded to another address. "+
			"This notice concerns one forwarded message. Its author has not been notified.")
		noun = "The message"
	}
	until := ""
	if !r.Until.IsZero() {
		until = " until " + r.Until.Format(dateForUsers)
	}
	sections := []struct {
		action Action
		text   string
	}{
		{Failed, " could not be delivered to the following recipients. There will be no further attempts."},
		{Delayed, " has not reached the following recipients yet. " +
			"You do not need to send it again: attempts continue" + until + "."},
		{Relayed, " was passed on to the mail server of the following recipients. " +
			"That server will not confirm the delivery."},
		{Delivered, " was stored in the mailboxes of the following recipients."},
	}
	for _, section := range sections {
		if !r.hasAction(section.action) {
			continue
		}
		paragraph("", noun+section.text)
		for _, to := range r.Recipients {
			if to.Action == section.action {
				// The user knows the recipient by the address that they wrote.
				_, written := to.splitORCPT()
				paragraph("  ", cmp.Or(written, sanitizeLine(to.Address)))
				to.explain(&b)
			}
		}
	}
	b.WriteString("\r\n")
	subject = sanitizeLine(string(message.DecodeWords([]byte(subject))))
	if subject != "" {
		wrapText(&b, "Subject:  ", "          ", subject)
	}
	wrapText(&b, "Accepted: ", "", r.Arrived.Format(dateForUsers))
	wrapText(&b, "Queue ID: ", "          ", asciiLine(r.QueueID))
	b.WriteString(r.Provider.FormatFooter())
	return b.Bytes()
}

// describeCause returns the cause in plain words, or "". Our own codes are exact. Those of
// other servers often mislead, so the classified cause goes first.
func (to *Recipient) describeCause() string {
	detail := to.statusCode()[2:]
	subject, _, _ := strings.Cut(detail, ".")
	byCode := cmp.Or(causes[detail], causes[subject])
	if !to.FromRemote {
		return cmp.Or(byCode, refusals[to.Cause])
	}
	if subject == "4" && detail != "4.6" { // a server that replied was reached
		byCode = "The receiving server did not accept the message."
	}
	return cmp.Or(refusals[to.Cause], byCode)
}

// explain writes the cause in plain words, and the reply as a quotation so
// that a remote server cannot pass its text off as ours.
func (to *Recipient) explain(b *bytes.Buffer) {
	const indent = "    "
	if cause := to.describeCause(); cause != "" && (to.Action == Failed || to.Action == Delayed) {
		wrapText(b, indent, indent, cause)
	}
	reply := sanitizeLine(to.Reply)
	if reply == "" {
		return
	}
	if to.FromRemote {
		wrapText(b, indent, indent, "The server "+asciiLine(to.Remote)+" replied:")
	} else {
		wrapText(b, indent, indent, "Details:")
	}
	wrapText(b, indent+"> ", indent+"> ", reply)
}

// parseHeader returns the unfolded fields of header. Unlike net/textproto, it
// continues after a malformed line.
func parseHeader(header []byte) textproto.MIMEHeader {
	fields := textproto.MIMEHeader{}
	unfolded := strings.NewReplacer("\r\n ", " ", "\r\n\t", " ").Replace(string(header))
	for l := range strings.Lines(unfolded) {
		if name, value, ok := strings.Cut(l, ":"); ok {
			fields.Add(name, strings.TrimSpace(value))
		}
	}
	return fields
}
