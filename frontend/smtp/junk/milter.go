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

	"altmail.se/altmail/cluster/host/boundary"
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
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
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
	dialer := connected{conn, io.LimitReader(conn, int64(2*len(m.Raw)+maxReply))}
	client := milter.NewClient("", "", milter.WithDialer(dialer), milter.WithReadTimeout(0), milter.WithWriteTimeout(0))
	s, err := client.Session(macros)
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

// endsDialogue reports whether the result of a step leaves nothing more to show to the milter.
func endsDialogue(act *milter.Action, err error) bool {
	return err != nil || act.Type != milter.ActionContinue
}

// replayTransaction shows the finished transaction to a milter and returns its last action.
func replayTransaction(s *milter.ClientSession, m *Message, f *finding) (*milter.Action, error) {
	if act, err := replayEnvelope(s, m, f); endsDialogue(act, err) {
		return act, err
	}
	body := m.Raw
	for field := range message.Fields(m.Raw) {
		body = body[len(field.Raw):]
		if len(field.Name) == 0 {
			continue
		}
		if act, err := replayField(s, field); endsDialogue(act, err) {
			return act, err
		}
	}
	if act, err := s.HeaderEnd(); endsDialogue(act, err) {
		return act, err
	}
	return replayBody(s, body, f)
}

// replayEnvelope shows the connection and the commands up to DATA.
func replayEnvelope(s *milter.ClientSession, m *Message, f *finding) (*milter.Action, error) {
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
	if act, err := s.Conn(name, family, m.Client.Port(), client.String()); endsDialogue(act, err) {
		return act, err
	}
	if act, err := s.Helo(sanitizeText(m.Helo)); endsDialogue(act, err) {
		return act, err
	}
	if act, err := s.Mail(m.From, ""); endsDialogue(act, err) {
		return act, err
	}
	for i, to := range m.To {
		act, err := s.Rcpt(to.Address, "")
		if err != nil {
			return nil, err
		}
		// It is too late to refuse one recipient, so that one gets the message as junk.
		othersRemain := len(f.unwanted)+1 < len(m.To)
		if act.SMTPCode/100 == 5 && othersRemain {
			f.unwanted = append(f.unwanted, i)
		} else if act.Type != milter.ActionContinue {
			return act, nil
		}
	}
	return s.DataStart()
}

// replayField shows one header field.
func replayField(s *milter.ClientSession, field message.Field) (*milter.Action, error) {
	// libmilter closes the connection on a larger packet, which would bypass the filter.
	const maxName, maxValue = 998, 60 << 10
	// Milters get folded lines as Sendmail stores them, with LF.
	text := strings.TrimSuffix(string(field.Raw), "\r\n")
	_, value, _ := strings.Cut(strings.ReplaceAll(text, "\r\n", "\n"), ":")
	if !s.ProtocolOption(milter.OptHeaderLeadingSpace) {
		value = strings.TrimPrefix(value, " ")
	}
	name := string(field.Name[:min(len(field.Name), maxName)])
	return s.HeaderField(name, value[:min(len(value), maxValue)], nil)
}

// replayBody shows what follows the header fields, and adds the milter's changes to f.
func replayBody(s *milter.ClientSession, body []byte, f *finding) (*milter.Action, error) {
	body = bytes.TrimPrefix(body, []byte("\r\n"))
	if len(body) == 0 {
		// The library cannot end a message without a chunk.
		body = []byte("\r\n")
	}
	changes, act, err := s.BodyReadFrom(bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	for _, c := range changes {
		switch c.Type {
		case milter.ActionQuarantine:
			f.raise(Outcome{Junk, ByMilter})
		case milter.ActionAddHeader, milter.ActionInsertHeader, milter.ActionChangeHeader:
			f.handleField(c.HeaderName, c.HeaderValue, c.Type != milter.ActionChangeHeader)
		}
	}
	return act, nil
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
