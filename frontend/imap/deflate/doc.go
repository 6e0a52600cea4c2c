// Package deflate compresses a connection in the format of RFC 1951, for
// COMPRESS=DEFLATE (RFC 4978). It can read all data that the peer has flushed, with
// any kind of flush.
//
// Inflater decodes the available input up to the last complete symbol. The readers in
// Go's libraries wait for the next block, so they never see the end of a command after
// a partial flush. Deflater makes each piece decodable at once and keeps little state
// between pieces. Conn applies both to a connection.
package deflate
