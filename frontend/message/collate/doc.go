// Package collate implements the comparator i;unicode-casemap (RFC 5051), which IMAP
// uses to search, sort and thread (RFC 5255 section 4.2). It ignores case and
// decomposes composed characters.
package collate
