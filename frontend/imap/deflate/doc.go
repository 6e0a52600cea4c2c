// Package deflate compresses a connection in the format of RFC 1951, for
// COMPRESS=DEFLATE (RFC 4978). It can read all data that the peer has flushed, with
// any kind of flush.
//
// Inflater decodes the available input up to the last complete symbol. Deflater makes
// each piece decodable at once and keeps little state between pieces. Conn applies both to
// a connection.
//
// The reader of klauspost/compress 1.21.0 also reads partial flushes, with its option
// WithPartialBlock. But it cannot continue after a read deadline, which the IMAP reader
// relies on, and it holds 35 KB for a new connection, where Inflater holds 2.3 KB.
package deflate
