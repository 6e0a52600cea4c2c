// Package corpus provides mail for benchmarks. It generates an endless, seeded series
// of messages that are realistic from a mail store's point of view, or it reads an
// operator's mbox or Maildir.
//
// A message depends only on mix, seed and index, so every run and every server gets
// the same bytes. Messages share no text, except for quotations in mailing list posts.
package corpus

// Source gives messages by index. Implementations are safe for concurrent use.
type Source interface {
	// Message returns message i ≥ 0 with CRLF line ends and without dot-stuffing, or nil
	// if it cannot be read. The caller must not modify it. A finite source wraps around.
	Message(i int) []byte
	// Len is the number of different messages, 0 when there is no end.
	Len() int
}
