package junk

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"

	"github.com/d--j/go-milter"

	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/frontend/message"
)

// maxFields bounds the header fields that one milter adds.
const maxFields = 4 << 10

// milterAt is a milter. Each message gets a connection of its own, so a failure cannot
// affect the next message.
type milterAt struct{ address, host string }

// connected hands an open connection to the library and bounds the bytes read from it.
type connected struct {
	net.Conn
	limited io.Reader
}

func (c connected) Dial(string, string) (net.Conn, error) { return c, nil }
func (c connected) Read(p []byte) (int, error)            { return c.limited.Read(p) }

// withSession runs fn on a new session that ends with ctx.
func (mi milterAt) withSession(ctx context.Context, m *Message, fn func(*milter.ClientSession) error) (err error) {
	conn, err := Dial(ctx, mi.address)
	if err != nil {
		return err
	}
	defer conn.Close()
	// The library's timeouts apply to each packet, and a milter can extend them forever.
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer func() {
		// go-milter 0.10.1 panics on an empty packet.
		if p := recover(); p != nil {
			err = fmt.Errorf("malformed milter packet: %s", boundary.Describe(p).Cause)
		} else if err != nil && ctx.Err() != nil {
			err = ctx.Err()
		}
	}()
	macros := milter.NewMacroBag()
	macros.Set(milter.MacroMTAFQDN, mi.host)
	macros.Set(milter.MacroDaemonName, "altmail")
	macros.Set(milter.MacroQueueId, m.ID)
	if m.User != "" { // milters recognise outgoing mail by these
		macros.Set(milter.MacroAuthAuthen, sanitizeText(m.User))
		macros.Set(milter.MacroAuthType, "SASL")
	}
	s, err := milter.NewClient("", "", milter.WithDialer(connected{conn, io.LimitReader(conn, int64(2*len(m.Raw)+maxReply))}),
		milter.WithReadTimeout(0), milter.WithWriteTimeout(0)).Session(macros)
	if err != nil {
		return err
	}
	defer s.Close()
	return fn(s)
}

func (mi milterAt) probe(ctx context.Context) error {
	return mi.withSession(ctx, &Message{}, func(*milter.ClientSession) error { return nil })
}

func (mi milterAt) scan(ctx context.Context, m *Message) (f finding, err error) {
	err = mi.withSession(ctx, m, func(s *milter.ClientSession) error {
		act, err := replayTransaction(s, m, &f)
		if err != nil {
			return err
		}
		f.applyFinalAction(act)
		return nil
	})
	return f, err
}

// replayTransaction shows the finished transaction to a milter and returns its last action.
func replayTransaction(s *milter.ClientSession, m *Message, f *finding) (act *milter.Action, err error) {
	over := func() bool { return err != nil || act.Type != milter.ActionContinue }
	client := m.Client.Addr()
	family := milter.FamilyUnknown
	if client.Is4() {
		family = milter.FamilyInet
	} else if client.Is6() {
		family = milter.FamilyInet6
	}
	name := m.Auth.ReverseDNS.Name
	if name == "" {
		name = "[" + client.String() + "]"
	}
	act, err = s.Conn(name, family, m.Client.Port(), client.String())
	if over() {
		return act, err
	}
	act, err = s.Helo(sanitizeText(m.Helo))
	if over() {
		return act, err
	}
	act, err = s.Mail(m.From, "")
	if over() {
		return act, err
	}
	for i, to := range m.To {
		// It is too late to refuse one recipient, so that one gets the message as junk.
		act, err = s.Rcpt(to.Address, "")
		if err == nil && act.SMTPCode/100 == 5 && len(f.unwanted)+1 < len(m.To) {
			f.unwanted = append(f.unwanted, i)
		} else if over() {
			return act, err
		}
	}
	act, err = s.DataStart()
	if over() {
		return act, err
	}
	body := m.Raw
	for field := range message.Fields(m.Raw) {
		body = body[len(field.Raw):]
		if len(field.Name) == 0 {
			continue
		}
		// Milters get folded lines as Sendmail stores them, with LF.
		_, value, _ := strings.Cut(strings.ReplaceAll(strings.TrimSuffix(string(field.Raw), "\r\n"), "\r\n", "\n"), ":")
		if !s.ProtocolOption(milter.OptHeaderLeadingSpace) {
			value = strings.TrimPrefix(value, " ")
		}
		// libmilter closes the connection on a larger packet, which would bypass the filter.
		value = value[:min(len(value), 60<<10)]
		act, err = s.HeaderField(string(field.Name[:min(len(field.Name), 998)]), value, nil)
		if over() {
			return act, err
		}
	}
	act, err = s.HeaderEnd()
	if over() {
		return act, err
	}
	body = bytes.TrimPrefix(body, []byte("\r\n"))
	if len(body) == 0 {
		// The library cannot end a message without a chunk.
		body = []byte("\r\n")
	}
	changes, act, err := s.BodyReadFrom(bytes.NewReader(body))
	for _, c := range changes {
		switch c.Type {
		case milter.ActionQuarantine:
			f.raise(Outcome{Junk, ByMilter})
		case milter.ActionAddHeader, milter.ActionInsertHeader, milter.ActionChangeHeader:
			f.handleField(c.HeaderName, c.HeaderValue, c.Type != milter.ActionChangeHeader)
		}
	}
	return act, err
}

var (
	// addable matches the fields that a milter may add. Others could contradict the index
	// of the message, which is already made.
	addable = regexp.MustCompile(`(?i)^(x-[!-9;-~]{1,70}|authentication-results|received-spf)$`)
	// folded matches a value that cannot end its field or the header.
	folded = regexp.MustCompile(`^[^\x00\r\n]{1,900}(\n[ \t]+[^\x00\s][^\x00\r\n]{0,900})*$`)
	// replyCodes matches the codes before the text of a reply.
	replyCodes = regexp.MustCompile(`^\d{3}[ -](\d\.\d+\.\d+ )?`)
)

// handleField handles a header field that a milter adds or changes.
func (f *finding) handleField(name, value string, add bool) {
	value = strings.TrimSpace(strings.ReplaceAll(value, "\r\n", "\n"))
	switch strings.ToLower(name) {
	case "x-spam", "x-spam-flag", "x-spam-status":
		if strings.HasPrefix(strings.ToLower(value), "yes") {
			f.raise(Outcome{Junk, ByMilter})
			add = add && !strings.EqualFold(name, "x-spam") // Field writes that one
		}
	}
	line := name + ": " + strings.ReplaceAll(value, "\n", "\r\n") + "\r\n"
	if add && len(f.fields)+len(line) <= maxFields && addable.MatchString(name) && folded.MatchString(value) {
		f.fields = append(f.fields, line...)
	}
}

// applyFinalAction applies a milter's last action.
func (f *finding) applyFinalAction(act *milter.Action) {
	switch {
	case act.Type == milter.ActionDiscard: // no mail is dropped silently
		f.raise(Outcome{Junk, ByMilter})
	case act.SMTPCode/100 == 4:
		f.raise(Outcome{Defer, ByMilter})
	case act.SMTPCode/100 == 5:
		f.raise(Outcome{Refuse, ByMilter})
	}
	text := ""
	if act.Type == milter.ActionRejectWithCode {
		text, _, _ = strings.Cut(replyCodes.ReplaceAllString(act.SMTPReply, ""), "\n")
	}
	f.text = replyText(f.Action, text)
}
