// Package ingest derives the metadata that the store keeps with a new message. Every
// path by which mail arrives uses it.
package ingest

import (
	"fmt"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/commit"
)

// Message indexes a message, even a malformed one. The result refers to raw, which
// must not change until the message is stored.
func Message(raw []byte) (m commit.Message, err error) {
	x := message.Parse(raw)
	m.Raw, m.HeaderLen = raw, x.HeaderLen
	m.Summary, err = x.AppendBinary(nil)
	if err != nil {
		return commit.Message{}, fmt.Errorf("encode summary: %w", err)
	}
	header := raw[:x.HeaderLen]
	t := message.HeaderThread(header)
	m.MessageID = string(t.ID)
	for _, ref := range t.References {
		m.References = append(m.References, string(ref))
	}
	base, _ := message.BaseSubject(message.Lookup(header, "Subject"))
	m.Subject = string(base)
	return m, nil
}
