// Package message indexes a mail message without modifying it. It finds the header,
// the body and the MIME parts, and produces ENVELOPE and BODYSTRUCTURE (RFC 9051).
//
// Parse never fails: there are no invalid messages, only ones with less structure. It is
// linear in the size of the message, and bounded in depth and in number of parts; what
// lies beyond is opaque. A Summary is the compact binary form of an index
// (docs/formats/mailstore.md): it answers ENVELOPE, BODYSTRUCTURE and the header fields
// that mail clients list, without the message.
//
// Offsets count from the first parsed byte. Clients may see a per-account prefix of
// trace fields before it (Return-Path, Delivered-To); Section.Prefixed marks the
// sections that include it.
//
// Everything is safe for concurrent use except Envelope, which is scratch space for
// one goroutine at a time.
package message
