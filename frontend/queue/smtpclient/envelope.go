package smtpclient

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/mailstore/address"
)

// encodeXtext encodes a parameter value (RFC 3461 section 4).
func encodeXtext(s string) string {
	var out []byte
	for _, c := range []byte(s) {
		if c <= ' ' || c > '~' || c == '+' || c == '=' {
			out = fmt.Appendf(out, "+%02X", c)
		} else {
			out = append(out, c)
		}
	}
	return string(out)
}

// encodeORCPT encodes an original recipient. The form for other than ASCII is
// utf-8-addr-xtext (RFC 6533 section 3), which needs no SMTPUTF8.
func encodeORCPT(original string) string {
	kind, addr, ok := strings.Cut(original, ";")
	if ok && (strings.EqualFold(kind, "rfc822") || strings.EqualFold(kind, "utf-8")) {
		original = addr
	}
	if address.IsASCII(original) {
		return "rfc822;" + encodeXtext(original)
	}
	out := []byte("utf-8;")
	for _, r := range original {
		if r <= ' ' || r > '~' || r == '+' || r == '=' || r == '\\' {
			out = fmt.Appendf(out, `\x{%02X}`, r)
		} else {
			out = append(out, byte(r))
		}
	}
	return string(out)
}

func (a *attempt) mailCommand(e extensions) string {
	m := a.message
	b := append(make([]byte, 0, 128), "MAIL FROM:<"+a.from+">"...)
	if e.size && m.Size > 0 {
		b = strconv.AppendInt(append(b, " SIZE="...), m.Size, 10)
	}
	// A server without 8BITMIME gets the bytes unchanged: recoding would break signatures.
	if e.eightBit && (m.EightBit || m.UTF8) {
		b = append(b, " BODY=8BITMIME"...)
	}
	if e.utf8 && a.utf8 {
		b = append(b, " SMTPUTF8"...)
	}
	if m.RequireTLS {
		b = append(b, " REQUIRETLS"...)
	}
	if ret := strings.ToUpper(m.Ret); e.dsn && (ret == "FULL" || ret == "HDRS") {
		b = append(b, " RET="+ret...)
	}
	if e.dsn && m.EnvID != "" && len(m.EnvID) <= 100 {
		b = append(b, " ENVID="+encodeXtext(m.EnvID)...)
	}
	return string(b)
}

func (a *attempt) rcptCommand(e extensions, i int) string {
	command := "RCPT TO:<" + a.to[i] + ">"
	r := a.message.To[i]
	if !e.dsn {
		return command
	}
	separator := " NOTIFY="
	for _, event := range [...]string{"NEVER", "SUCCESS", "FAILURE", "DELAY"} {
		if slices.ContainsFunc(r.Notify, func(s string) bool { return strings.EqualFold(s, event) }) {
			command += separator + event
			separator = ","
			if event == "NEVER" {
				break
			}
		}
	}
	if r.Original != "" {
		if value := encodeORCPT(r.Original); len(value) <= 500 { // RFC 3461 section 4.2
			command += " ORCPT=" + value
		}
	}
	return command
}

// listEnvelope returns the sender's texts that a reply about some recipients may repeat.
func (a *attempt) listEnvelope(recipients ...int) []string {
	texts := []string{a.from, a.message.EnvID}
	for _, i := range recipients {
		texts = append(texts, a.to[i], a.message.To[i].Original)
	}
	return texts
}
